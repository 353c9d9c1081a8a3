# shellcheck shell=bash
# Tests who can reach the nodes of a recipe. Sourced by test.sh; the part `compose` runs it.

declare -g project recipes image mark # from test.sh and docker.sh

# The stranger is a container in a network of its own. It calls the host at the host's address in that network.
only_a_published_port_admits_a_stranger() {
    local network=$mark-stranger-$1 services=() host default node
    open "$1"
    export OTEL_EXPORTER_OTLP_ENDPOINT=''
    trap close EXIT
    node=$project
    if [[ $1 != single-node ]]; then
        node=$project-gateway services=(gateway worker-main inference)
    fi
    docker network create --label "test=$mark" "$network"
    host=$(docker network inspect --format '{{(index .IPAM.Config 0).Gateway}}' "$network")

    # The address of the recipe, with a free port.
    default=$(grep -oP 'ASTROMESH_PUBLISH:-\K[^}]*:(?=8000})' "$recipes/$1.yml")
    ASTROMESH_PUBLISH=$default compose up -d --no-deps "${services[@]}"
    within 30 curl -sf "$(url "$node")/healthz"
    equal "$(docker ps --filter "network=${project}_default" --format '{{.Ports}}' | grep -c -- '->')" 1 'containers with a published port'
    ! stranger_reaches "$network" "$host" "$node" || fail 'a stranger reaches the recipe as it comes'

    ASTROMESH_PUBLISH=$host: compose up -d --no-deps "${services[@]}"
    within 30 stranger_reaches "$network" "$host" "$node"
}

# stranger_reaches NETWORK HOST CONTAINER
stranger_reaches() {
    local published
    published=$(url "$3")
    docker run --rm --label "test=$mark" --network "$1" "$image" astromeshctl --url "http://$2:${published##*:}" healthcheck
}
