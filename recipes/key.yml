# A key for the mesh of mesh-3node.yml, mesh-gpu.yml or dev-full.yml in a file, instead of in the variable ASTROMESH_KEY:
#
#   docker run --rm astromesh:latest astromeshctl key new | sudo install -m 400 -o 65532 /dev/stdin recipes/mesh.key
#   docker compose -f recipes/mesh-3node.yml -f recipes/key.yml up -d
#
# 65532 is the user of the containers. Name this file in every later `up`, or Compose creates the containers again without the key.

x-node: &node
  environment:
    ASTROMESH_KEY: ""
    ASTROMESH_KEY_FILE: /run/secrets/mesh.key
  secrets: [mesh.key]

services:
  gateway: *node
  worker-main: *node
  worker: *node
  inference: *node
  # Only mesh-3node.yml has this node. With an image, this file is valid for the other recipes too.
  inference-ollama:
    <<: *node
    image: ${ASTROMESH_IMAGE:-astromesh:latest}
    profiles: [ollama]

secrets:
  mesh.key:
    file: ./mesh.key
