# Tests of containers without a recipe, as the guide describes them: static peers, a mounted configuration, and troubleshooting.
# Sourced by test.sh.

trouble_part() {
    network=$mark-net
    docker network create --label "test=$mark" "$network" >/dev/null
    local each
    for each in the_gateway_profile_has_a_static_peer a_full_node_joins_a_mesh_with_a_mounted_file \
        mesh_status_explains_how_to_enable_the_mesh an_unreachable_seed_is_reported \
        a_missing_profile_is_logged; do
        run_test "trouble $each" "$each"
    done
}

# start_as NAME ARGUMENT...: starts a container with this host name on the network.
start_as() {
    start --network "$network" --network-alias "$1" --env "ASTROMESH_NODE_NAME=$1" "${@:2}"
}

# The gateway's profile has one peer, http://worker:8000.
the_gateway_profile_has_a_static_peer() {
    local worker_id
    start_as worker --env ASTROMESH_ROLE=worker "$image"
    worker_id=$id
    start_as gateway --env ASTROMESH_ROLE=gateway "$image"
    within 10 ctl "$id" healthcheck
    within 10 ctl "$worker_id" healthcheck
    expect "$(docker exec "$id" astromeshctl run echo hello 2>&1)" hello 'worker ran it'
    # If the peer is dead, the request fails instead of hanging.
    docker kill "$worker_id" >/dev/null
    local output code=0
    output=$(docker exec "$id" astromeshctl run echo hello 2>&1) || code=$?
    equal "$code" 1 'exit code'
    expect "$output" 'No available node provides agent'
    discard "$id"
    discard "$worker_id"
}

a_full_node_joins_a_mesh_with_a_mounted_file() {
    local seed
    start_as gateway --env ASTROMESH_ROLE=gateway --env ASTROMESH_MESH_ENABLED=true "$image"
    seed=$id
    start_as all -v "$recipes/../profiles/full.yaml:/etc/astromesh/runtime.yaml:ro" --env ASTROMESH_MESH_ENABLED=true \
        --env ASTROMESH_SEEDS=http://gateway:8000 "$image"
    within 15 ctl "$id" mesh status --wait 2
    expect "$(ctl "$seed" mesh nodes)" 'api,agents,inference,memory,tools,channels,rag,observability'
    discard "$id"
    discard "$seed"
}

mesh_status_explains_how_to_enable_the_mesh() {
    local output code=0
    start_as gateway --env ASTROMESH_ROLE=gateway "$image"
    within 10 ctl "$id" healthcheck
    output=$(docker exec "$id" astromeshctl mesh status 2>&1) || code=$?
    equal "$code" 5 'exit code'
    expect "$output" 'the mesh is off' 'ASTROMESH_MESH_ENABLED'
    discard "$id"
}

# On the default network of Docker, the names of other containers do not resolve.
an_unreachable_seed_is_reported() {
    start --env ASTROMESH_ROLE=worker --env ASTROMESH_MESH_ENABLED=true --env ASTROMESH_SEEDS=http://gateway:8000 "$image"
    within 15 reports_a_failing_seed "$id"
    expect "$(ctl "$id" healthcheck)" 'healthy, not ready (joining)' 'seed http://gateway:8000 fails'
    discard "$id"
}

reports_a_failing_seed() {
    [[ $(ctl "$1" mesh status) == *'! seed http://gateway:8000 failing: cannot be reached'* ]]
}

a_missing_profile_is_logged() {
    start --env ASTROMESH_ROLE=full --env ASTROMESH_MESH_ENABLED=true "$image"
    equal "$(docker wait "$id")" 2 'exit code'
    expect "$(logged "$id")" '[entrypoint] ERROR: Profile not found: /etc/astromesh/profiles/mesh-full.yaml' \
        'Available profiles:' '  mesh-gateway'
    discard "$id"
}
