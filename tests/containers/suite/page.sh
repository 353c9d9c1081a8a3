# shellcheck shell=bash
# Runs the manual's commands for Docker, as they are extracted from its pages. Sourced by test.sh.
#
# The commands run in a temporary folder with a copy of the recipes. Only the names, the image and the published addresses are
# replaced, by those of this run.

declare -g compose_program id image mark project recipes # from test.sh and docker.sh

page_part() {
    open mesh-3node
    gateway=$project-gateway
    # shellcheck disable=SC2034 # blocks.sh reads it
    pages=("$recipes"/../docs/guides/{containers,vllm}.md "$recipes"/../docs/operations/{keys,troubleshooting}.md)
    page_folder=$(mktemp -d)
    used_blocks=$page_folder/used
    touch "$used_blocks"
    cp -r "$recipes" "$page_folder/recipes"
    rm -f "$page_folder/recipes/.env"
    published=127.0.0.1:$(free_port)
    page_network=$mark-page
    docker network create --label "test=$mark" "$page_network" >/dev/null
    local each
    for each in the_quick_start_works the_generated_file_is_shown the_commands_work an_update_fails_no_request \
        scaling_gives_four_workers added_workers_are_replaced_one_at_a_time down_removes_the_mesh \
        an_own_agent_is_scaled_and_stops_last the_profile_ollama_adds_models an_update_of_the_gateways_fails_no_request \
        a_client_needs_a_token_with_a_key prometheus_gets_a_token a_custom_configuration_starts_a_full_node \
        nodes_join_through_published_ports static_peers_share_requests a_lonely_node_shows_the_listed_symptoms; do
        run_test "page $each" "$each"
    done
    run_test 'page every_command_block_is_tested' every_command_block_is_tested 'docker|curl'
    close
    rm -rf "$page_folder"
}

# expect_of_block TEXT PART...: runs the block of commands that contains this text. Fails unless all of them succeed, and their
# output contains all parts. $replacements may have further commands for sed.
expect_of_block() {
    local commands output as_root='sudo '
    ((EUID != 0)) || as_root=''
    commands=$(block sh "$1" | sed -E "${replacements:-}
        s#docker compose#${compose_program[*]} -p $project#
        s#docker run#& --label test=$mark --network $page_network#
        s#astromesh-(gateway|worker|ollama)#$project-\\1#
        s#(--name|exec) my-#\\1 $mark-my-#
        s#astromesh:latest#$image#
        s#(localhost|127\\.0\\.0\\.1):8000#$published#
        s#sudo #$as_root#")
    output=$(cd "$page_folder" && ASTROMESH_PUBLISH=$published bash -eo pipefail -c "$commands" 2>&1) ||
        fail "these commands failed: $commands"$'\n'"$output"
    expect "$output" "${@:2}"
}

the_quick_start_works() {
    expect_of_block 'mesh-3node.yml up -d'
    expect_of_block 'mesh status --wait 3' '3 nodes: 3 alive'
    expect_of_block /v1/mesh/state '"status":"alive"' '"name":"worker"' '"name":"inference"'
    expect_of_block 'hello, mesh' 'x-astromesh-routed-to: worker' '"answer":"hello, mesh"'
}

the_generated_file_is_shown() {
    expect_of_block 'cat /etc/astromesh' 'from /etc/astromesh/profiles/mesh-worker.yaml' 'node_name: worker'
}

the_commands_work() {
    expect_of_block 'mesh leave' $'\nLeader ' '(the leader is ' 'joined at http://' 'worker ran it' 'has left the mesh' 'is in the mesh'
    within 15 state_lists 3
    expect_of_block 'docker logs' '[entrypoint] Made' 'Here      worker'
}

# Sends requests to the gateway while the file exists, and prints the status of each.
send_requests_while() {
    while [ -e "$1" ]; do
        curl -s -o /dev/null -w '%{http_code}\n' "http://$published/v1/agents/echo/run" -d '{"query":"hello"}' || true
        sleep 0.05
    done
}

# stops_only SERVICES COMMAND...: the command must stop exactly one container for each of these names, in this order.
stops_only() (
    docker events --since "${EPOCHREALTIME/,/.}" --filter event=die --filter "label=com.docker.compose.project=$project" \
        --format '{{index .Actor.Attributes "com.docker.compose.service"}}' >"$page_folder/stopped" &
    listener=$!
    trap 'kill "$listener"' EXIT
    "${@:2}"
    equal "$(xargs <"$page_folder/stopped")" "$1" 'stopped containers'
)

an_update_fails_no_request() {
    local load
    touch "$page_folder/updating"
    send_requests_while "$page_folder/updating" >"$page_folder/statuses" &
    load=$!
    trap 'rm -f "$page_folder/updating"' EXIT
    docker exec "$project-worker" touch /run/astromesh/kept
    stops_only 'worker-main worker' expect_of_block --force-recreate '4 nodes: 4 alive'
    rm "$page_folder/updating"
    wait "$load"
    equal "$(sort -u "$page_folder/statuses")" 200 'statuses during the update'
    docker exec "$project-worker" test -e /run/astromesh/kept
}

scaling_gives_four_workers() {
    expect_of_block 'up -d --scale worker=3' '6 nodes: 6 alive'
    equal "$(ctl "$gateway" mesh nodes | grep -c 'api,agents,')" 4 'number of workers'
}

added_workers() {
    docker ps --quiet --filter "label=com.docker.compose.project=$project" --filter label=com.docker.compose.service=worker | sort
}

added_workers_are_replaced_one_at_a_time() {
    local load before
    before=$(added_workers)
    touch "$page_folder/updating"
    send_requests_while "$page_folder/updating" >"$page_folder/statuses" &
    load=$!
    trap 'rm -f "$page_folder/updating"' EXIT
    stops_only 'worker worker worker' expect_of_block 'for old in' '6 alive'
    rm "$page_folder/updating"
    wait "$load"
    equal "$(sort -u "$page_folder/statuses")" 200 'statuses during the update'
    equal "$(added_workers | grep -cvxF "$before")" 3 'number of new containers'
}

down_removes_the_mesh() {
    reserve_subnet_after expect_of_block 'yml down'
    equal "$(docker ps --all --quiet --filter "label=com.docker.compose.project=$project")" '' 'containers left'
}

# balance_requests_while FILE ADDRESS...: as send_requests_while, but each request goes to the first address that is ready.
balance_requests_while() {
    local address
    while [ -e "$1" ]; do
        for address in "${@:2}"; do
            if curl -sf -m 2 -o /dev/null "http://$address/readyz"; then break; fi
        done
        curl -s -m 30 -o /dev/null -w '%{http_code}\n' "http://$address/v1/agents/echo/run" -d '{"query":"hello"}' || true
        sleep 0.05
    done
}

an_update_of_the_gateways_fails_no_request() {
    local load second files=(-p "$project" -f "$page_folder/recipes/mesh-3node.yml")
    second=127.0.0.1:$(free_port)
    sed "s#127\.0\.0\.1:8001#$second#" "$recipes/pairs.yml" >"$page_folder/recipes/pairs.yml"
    # shellcheck disable=SC2064 # `files` is gone when the test ends
    trap "rm -f $page_folder/updating; ${compose_program[*]} ${files[*]} -f $page_folder/recipes/pairs.yml down --volumes" EXIT
    ASTROMESH_PUBLISH=$published "${compose_program[@]}" "${files[@]}" up -d --scale worker=1
    expect_of_block 'up -d gateway-2' '6 nodes: 6 alive'
    touch "$page_folder/updating"
    balance_requests_while "$page_folder/updating" "$published" "$second" >"$page_folder/statuses" &
    load=$!
    stops_only 'inference inference-2 gateway gateway-2' expect_of_block 'recreate gateway-2' '6 alive'
    rm "$page_folder/updating"
    wait "$load"
    equal "$(sort -u "$page_folder/statuses")" 200 'statuses during the update'
}

a_client_needs_a_token_with_a_key() {
    expect_of_block 'ASTROMESH_KEY=%s' '3 nodes: 3 alive' '"answer":"hello, key"'
    # A pasted command keeps the key, and gives it to the new workers.
    expect_of_block 'up -d --scale worker=3' '6 nodes: 6 alive'
    equal "$(curl -s -o /dev/null -w '%{http_code}' "http://$published/v1/agents/echo/run" -d '{"query":"hello"}')" 401 \
        'status without a token'
    reserve_subnet_after expect_of_block 'yml down'
}

prometheus_gets_a_token() {
    if ! command -v prometheus >/dev/null; then
        block sh PROMETHEUS_TOKEN_FILE >/dev/null
        not_run 'Prometheus with a token, because it is not installed (apt-get install --no-install-recommends prometheus)'
        return
    fi
    local files=(-p "$project" -f "$page_folder/recipes/dev-full.yml")
    export PROMETHEUS_IMAGE=$mark-prometheus PROMETHEUS_PUBLISH=127.0.0.1: OTEL_EXPORTER_OTLP_ENDPOINT=''
    # shellcheck disable=SC2064 # `files` is gone when the test ends
    trap "${compose_program[*]} ${files[*]} down --volumes; docker rmi $PROMETHEUS_IMAGE" EXIT
    make_prometheus_image
    "${compose_program[@]}" "${files[@]}" up -d gateway worker-main inference
    expect_of_block PROMETHEUS_TOKEN_FILE
    within 120 has_series 'up{job="astromesh"} == 1' 3
}

a_custom_configuration_starts_a_full_node() {
    block yaml my-node >"$page_folder/runtime.yaml"
    chmod a+r "$page_folder/runtime.yaml"
    expect_of_block AUTO_CONFIG=false 'Here      my-node (role full'
    expect "$(ctl "$mark-my-node" mesh nodes)" 'api,agents,inference,memory,tools,channels,rag,observability'
    discard "$mark-my-node"
}

# Two ports at the address of this host in the network of the test stand for the two hosts.
nodes_join_through_published_ports() {
    local host first second replacements
    host=$(docker network inspect --format '{{(index .IPAM.Config 0).Gateway}}' "$page_network")
    first=$host:$(free_port) second=$host:$(free_port)
    replacements="s#10\\.0\\.0\\.1:8000#$first#; s#10\\.0\\.0\\.2:8000#$second#"
    expect_of_block ASTROMESH_ADVERTISE '2 nodes: 2 alive' "http://$second"
    within 15 curl -sf "http://$first/v1/agents/echo/run" -d '{"query":"hello"}'
    discard "$mark-my-gateway"
    discard "$mark-my-worker"
}

static_peers_share_requests() {
    local network=$page_network peers=() each
    for each in worker-1 worker-2; do
        start_as "$each" "$image"
        peers+=("$id")
    done
    block yaml peers: >"$page_folder/peers.yaml"
    chmod a+r "$page_folder/peers.yaml"
    start_as gateway -v "$page_folder/peers.yaml:/etc/astromesh/runtime.yaml:ro" "$image"
    for each in worker-1 worker-2; do
        within 15 prints "$each ran it" ctl "$id" run echo hello
    done
    docker rm --force "$id" "${peers[@]}" >/dev/null
}

# prints TEXT COMMAND...: whether the output of the command contains the text.
prints() {
    [[ $("${@:2}" 2>&1) == *"$1"* ]]
}

# The symptoms of "My node is alone". The part `trouble` has a seed that cannot be reached.
a_lonely_node_shows_the_listed_symptoms() {
    # shellcheck disable=SC2034 # start_as in trouble.sh reads `network`
    local network=$page_network name symptom key
    local -A containers
    key=$(docker run --rm "$image" astromeshctl key new)
    start_in_mesh seed --env ASTROMESH_ROLE=gateway --env ASTROMESH_SEEDS=
    start_in_mesh off --env ASTROMESH_MESH_ENABLED=false
    start_in_mesh seed-is-off --env ASTROMESH_SEEDS=http://off:8000
    start_in_mesh other-name --env ASTROMESH_MESH_NAME=other
    start_in_mesh with-key --env "ASTROMESH_KEY=$key"
    start_in_mesh without-key --env ASTROMESH_SEEDS=http://with-key:8000
    start_in_mesh twin-seed --env ASTROMESH_ROLE=gateway --env ASTROMESH_SEEDS= --env ASTROMESH_ADVERTISE=http://twin-seed:8001
    start_in_mesh twin --env ASTROMESH_SEEDS=http://twin-seed:8000 --env ASTROMESH_ADVERTISE=http://twin-seed:8001
    start_in_mesh wrong-port --env ASTROMESH_ADVERTISE=http://wrong-port:8001
    while read -r name symptom; do
        grep -qF "\`$symptom\`" "$recipes/../docs/operations/troubleshooting.md" || fail "the page does not list: $symptom"
        within 40 prints "$symptom" ctl "${containers[$name]}" mesh status
    done <<'END'
off the mesh is off
seed-is-off Mesh not enabled on this node
other-name it belongs to the mesh default, and this node to
with-key it has no key, and this node has one
without-key this mesh has a key
twin as this node does, which happens to containers on different hosts
wrong-port ! no other node reaches this one
seed joined, but this node cannot reach it
END
    docker rm --force "${containers[@]}" >/dev/null
}

# start_in_mesh NAME ARGUMENT...: starts a worker with the seed `seed`, unless the arguments say otherwise. Adds it to $containers.
start_in_mesh() {
    start_as "$1" --env ASTROMESH_ROLE=worker --env ASTROMESH_MESH_ENABLED=true --env ASTROMESH_SEEDS=http://seed:8000 \
        "${@:2}" "$image"
    containers[$1]=$id
}
