# A second gateway and a second inference node for mesh-3node.yml, so that no request fails while one of a pair is replaced:
#
#   docker compose -f recipes/mesh-3node.yml -f recipes/pairs.yml up -d gateway-2 inference-2
#
# Name this file in every later `up` and `down`. docs/guides/containers.md has the steps of an update.

services:
  gateway:
    environment:
      # Without a seed, a new gateway would be ready before it knows the other nodes.
      ASTROMESH_SEEDS: http://gateway-2:8000

  gateway-2:
    # This service does not extend `gateway`, because it would inherit the published port.
    image: ${ASTROMESH_IMAGE:-astromesh:latest}
    restart: unless-stopped
    stop_grace_period: 70s
    mem_limit: 1g
    pids_limit: 1024
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    volumes: ["gateway-2:/run/astromesh"]
    environment:
      ASTROMESH_ROLE: gateway
      ASTROMESH_MESH_ENABLED: "true"
      ASTROMESH_KEY: ${MESH_KEY:-} ${ASTROMESH_KEY:-}
      ASTROMESH_MESH_NAME: ${ASTROMESH_MESH_NAME:-}
      ASTROMESH_HOSTS: ${ASTROMESH_HOSTS:-}
      ASTROMESH_ORIGINS: ${ASTROMESH_ORIGINS:-}
      ASTROMESH_OPEN: ${ASTROMESH_OPEN:-}
      ASTROMESH_PLAIN: ${ASTROMESH_PLAIN:-}
      ASTROMESH_LOG: ${ASTROMESH_LOG:-}
      ASTROMESH_LOG_FORMAT: ${ASTROMESH_LOG_FORMAT:-}
      ASTROMESH_REVOKED: ${ASTROMESH_REVOKED:-}
      ASTROMESH_NODE_NAME: gateway-2
      ASTROMESH_SEEDS: http://gateway:8000
    ports: ["127.0.0.1:8001:8000"]

  inference-2:
    extends: {file: mesh-3node.yml, service: inference}
    container_name: ${ASTROMESH_CONTAINER:-astromesh}-inference-2
    volumes: ["inference-2:/run/astromesh"]
    environment:
      ASTROMESH_NODE_NAME: inference-2

volumes:
  gateway-2:
  inference-2:
