#!/usr/bin/env bash
# Recreates the containers of a Compose project one after the other, twice, and checks that a batch survives without volumes.
#
#   tests/containers/recreate.sh [REQUESTS]
#
# Needs Docker with Compose, and the image in ASTROMESH_IMAGE (astromesh:latest).
set -euo pipefail
tests=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
scratch=$(mktemp -d)
program=(docker compose)
docker compose version >/dev/null 2>&1 || program=(docker-compose)

compose() {
    "${program[@]}" --project-name "recreate$$" --file "$scratch/compose.yml" "$@"
}

clean_up() {
    local status=$?
    ((status == 0)) || compose logs --tail 40 >&2 || true
    compose down --timeout 1 >/dev/null 2>&1 || true
    rm -rf "$scratch"
}
trap clean_up EXIT

cat >"$scratch/compose.yml" <<YAML
x-node: &node
  image: ${ASTROMESH_IMAGE:-astromesh:latest}
  stop_grace_period: 70s
  read_only: true
  tmpfs: ["/run/astromesh:uid=65532,gid=65532"]
services:
  gateway:
    <<: *node
    environment:
      ASTROMESH_ROLE: gateway
      ASTROMESH_MESH_ENABLED: "true"
      # Without a volume, a new gateway remembers no members.
      ASTROMESH_SEEDS: "http://worker:8000,http://inference:8000"
    ports: ["127.0.0.1::8000"]
  worker:
    <<: *node
    environment: {ASTROMESH_ROLE: worker, ASTROMESH_MESH_ENABLED: "true", ASTROMESH_SEEDS: "http://gateway:8000"}
  inference:
    <<: *node
    environment: {ASTROMESH_ROLE: inference, ASTROMESH_MESH_ENABLED: "true", ASTROMESH_SEEDS: "http://gateway:8000"}
YAML

# Docker chooses another port for each container.
url() {
    echo "http://$(compose port gateway 8000)"
}

compose up --detach
batch=$("$tests/batch_survives.py" submit "$(url)" --requests "${1:-300}")
# The first round begins while the batch runs, and the second one when it is finished.
for services in 'gateway worker inference' 'inference worker gateway'; do
    for service in $services; do
        compose up --detach --no-deps --force-recreate "$service"
    done
    "$tests/batch_survives.py" verify "$(url)" "$batch"
done
