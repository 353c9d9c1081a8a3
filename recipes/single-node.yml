# One node with all services, for development or a single machine.
#
#   docker compose -f recipes/single-node.yml up -d
#   curl http://localhost:8000/v1/agents/echo/run -d '{"query":"hello"}'
#   docker exec astromesh astromeshctl agents list
#   docker compose -f recipes/single-node.yml down
#
# Compose builds the image astromesh:latest if it does not exist. Without access to a registry, build it first with
# recipes/container/offline.sh. You can set these variables in the shell or in the file recipes/.env:
#
#   ASTROMESH_IMAGE      another image
#   ASTROMESH_PUBLISH    address:port of this machine instead of 127.0.0.1:8000; see "ports" below. A port without an
#                        address is open to other machines
#   ASTROMESH_CONTAINER  name of the container instead of astromesh
#   ASTROMESH_KEY        a key from `astromeshctl key new`. Clients then need a token
#   ASTROMESH_REVOKED    names of clients whose tokens are revoked, separated by commas
#   ASTROMESH_HOSTS, ASTROMESH_ORIGINS, ASTROMESH_OPEN, ASTROMESH_PLAIN, ASTROMESH_MESH_NAME, ASTROMESH_LOG, ASTROMESH_LOG_FORMAT
#                        as in docs/reference/variables.md
#   OPENAI_API_KEY, OPENAI_BASE_URL, ANTHROPIC_API_KEY, ANTHROPIC_BASE_URL, OLLAMA_URL
#                        the model servers, such as OLLAMA_URL=http://host.docker.internal:11434 on this machine
#
# To add agents, put files NAME.agent.yaml into a folder recipes/agents, and mount it; see "volumes" below. Compose treats all
# recipes as one project, because they are in one folder: stop one before you start another, or name each with -p.

services:
  astromesh:
    image: ${ASTROMESH_IMAGE:-astromesh:latest}
    build: {context: .., dockerfile: recipes/container/Dockerfile}
    container_name: ${ASTROMESH_CONTAINER:-astromesh}
    environment:
      ASTROMESH_ROLE: full
      ASTROMESH_NODE_NAME: astromesh
      # A key goes to the service of its URL, so the two are passed together.
      OPENAI_API_KEY: ${OPENAI_API_KEY:-}
      OPENAI_BASE_URL: ${OPENAI_BASE_URL:-}
      ANTHROPIC_API_KEY: ${ANTHROPIC_API_KEY:-}
      ANTHROPIC_BASE_URL: ${ANTHROPIC_BASE_URL:-}
      OLLAMA_HOST: ${OLLAMA_URL:-}
      # MESH_KEY is another name for the key. A node accepts several keys with spaces between them.
      ASTROMESH_KEY: ${MESH_KEY:-} ${ASTROMESH_KEY:-}
      ASTROMESH_HOSTS: ${ASTROMESH_HOSTS:-}
      ASTROMESH_ORIGINS: ${ASTROMESH_ORIGINS:-}
      ASTROMESH_OPEN: ${ASTROMESH_OPEN:-}
      ASTROMESH_PLAIN: ${ASTROMESH_PLAIN:-}
      ASTROMESH_MESH_NAME: ${ASTROMESH_MESH_NAME:-}
      ASTROMESH_LOG: ${ASTROMESH_LOG:-}
      ASTROMESH_LOG_FORMAT: ${ASTROMESH_LOG_FORMAT:-}
      ASTROMESH_REVOKED: ${ASTROMESH_REVOKED:-}
    # For this machine only. ASTROMESH_PUBLISH=0.0.0.0:8000 opens the port to every host that can reach this machine: each of
    # them can then read prompts, answer as a model, and call the tools of your agents. A firewall such as ufw does not stop
    # them, because Docker adds its own rules.
    ports: ["${ASTROMESH_PUBLISH:-127.0.0.1:8000}:8000"]
    volumes:
      - astromesh:/run/astromesh
      # - ./agents:/etc/astromesh/agents:ro
    restart: unless-stopped
    # A node takes up to ASTROMESH_STOP_TIMEOUT (60 s) to finish its requests and stop. The default of Docker is 10 s.
    stop_grace_period: 70s
    # More than a node needs with the default limits. Other programs of the machine keep the rest.
    mem_limit: 1g
    pids_limit: 1024
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    # The name of this machine, for model servers and agents that run on it. Docker Engine on Linux does not define it by itself.
    extra_hosts: ["host.docker.internal:host-gateway"]

volumes:
  # The batches and sessions of the node: down keeps them, and down --volumes deletes them.
  astromesh:
