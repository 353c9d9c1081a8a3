# Tests of recipes/mesh-3node.yml and of the commands that the guide shows for it. Sourced by test.sh.

mesh_3node_part() {
    open mesh-3node
    gateway=$project-gateway worker=$project-worker inference=$project-inference
    local each
    for each in one_command_starts_a_mesh_of_three_nodes every_container_is_healthy \
        mesh_status_works_on_any_node mesh_nodes_lists_all_members the_generated_configuration_can_be_printed \
        the_gateway_forwards_a_request_to_the_worker a_worker_can_leave_and_join_again \
        additional_workers_receive_requests idempotent_requests_survive_a_killed_worker \
        a_killed_worker_fails_only_requests_in_flight failed_nodes_are_detected_in_time_and_recover \
        scaling_down_loses_no_request docker_stop_loses_no_request \
        up_after_down_starts_clean the_host_keeps_its_data_in_another_subnet nodes_form_a_mesh_in_any_start_order; do
        run_test "mesh-3node $each" "$each"
    done
    close
}

one_command_starts_a_mesh_of_three_nodes() {
    compose up -d
    within 15 state_lists 3
}

# Whether /v1/mesh/state shows this number of nodes, all alive.
state_lists() {
    local found
    found=$(curl -sf "$(url "$gateway")/v1/mesh/state" | grep -o '"status":"[a-z]*"' | tr -d '"' | sort | uniq -c | xargs)
    [[ $found == "$1 status:alive" ]]
}

every_container_is_healthy() {
    local each
    for each in "$gateway" "$worker" "$inference"; do
        within 30 is_healthy "$each"
    done
}

mesh_status_works_on_any_node() {
    local each
    for each in "$gateway" "$worker" "$inference"; do
        expect "$(ctl "$each" mesh status)" '3 nodes: 3 alive, 0 suspect, 0 dead' 'Leader    ' 'Load      0 requests running'
    done
    expect "$(ctl "$gateway" mesh status)" 'Here      gateway (role gateway, http://'
}

mesh_nodes_lists_all_members() {
    local table
    table=$(ctl "$gateway" mesh nodes 2>&1)
    expect "$table" NAME STATUS SINCE URL SERVICES AGENTS LOAD 'api,channels,observability' \
        'api,agents,memory,tools,rag,observability' 'api,inference,observability' 'As gateway sees it'
    local name
    for name in gateway worker inference; do
        equal "$(row "$gateway" "$name" status)" alive "$name"
    done
    [[ $(row "$gateway" worker agents) == *echo* ]] || fail "$table"
}

# row VIEWER NAME COLUMN: prints a cell of `mesh nodes`.
row() {
    local column
    case $3 in status) column=2 ;; agents) column=8 ;; esac
    ctl "$1" mesh nodes | awk -v name="$2" -v column="$column" '$1 == name { print $column }'
}

the_generated_configuration_can_be_printed() {
    expect "$(docker exec "$gateway" cat /etc/astromesh/runtime.yaml)" 'name: mesh-gateway' 'node_name: gateway' 'seeds: []'
    expect "$(docker exec "$worker" cat /etc/astromesh/runtime.yaml)" 'name: mesh-worker' '- http://gateway:8000'
}

# run_echo QUERY: runs the agent, and prints the name of the node that ran it.
run_echo() {
    curl -sf -o /dev/null -D - "$(url "$gateway")/v1/agents/echo/run" -d "{\"query\":\"$1\"}" |
        tr -d '\r' | sed -n 's/^x-astromesh-routed-to: //Ip'
}

the_gateway_forwards_a_request_to_the_worker() {
    equal "$(run_echo hello)" worker 'node that ran the agent'
    equal "$(docker exec "$gateway" astromeshctl run echo 'hello, mesh' 2>/dev/null)" 'hello, mesh' 'the answer'
}

a_worker_can_leave_and_join_again() {
    expect "$(ctl "$worker" mesh leave)" 'has left the mesh'
    within 5 state_lists 2
    equal "$(docker inspect --format '{{.State.Running}}' "$worker")" true 'container is running'
    expect "$(ctl "$worker" healthcheck)" 'healthy, not ready (left)'
    # Leaving twice is not an error.
    ctl "$worker" mesh leave
    ctl "$worker" mesh join
    within 10 state_lists 3
    within 5 run_echo hello
}

additional_workers_receive_requests() {
    local before each names=()
    before=$(docker inspect --format '{{.Id}} {{.State.StartedAt}}' "$gateway" "$worker" "$inference")
    compose up -d --scale worker=3
    within 15 state_lists 6
    equal "$(docker inspect --format '{{.Id}} {{.State.StartedAt}}' "$gateway" "$worker" "$inference")" "$before" \
        'unchanged containers'
    for each in $(compose ps -q worker); do
        names+=("$(docker inspect --format '{{.Config.Hostname}}' "$each")")
    done
    equal "$(printf '%s\n' "${names[@]}" | sort -u | wc -l)" 3 'unique names'
    for each in "${names[@]}"; do
        equal "$(row "$gateway" "$each" status)" alive "$each"
        within 15 echo_runs_on "$each"
    done
}

echo_runs_on() {
    [[ $(run_echo hello) == "$1" ]]
}

# Prints the id of the nth scaled worker.
scaled() {
    docker ps --all --quiet --filter "label=com.docker.compose.project=$project" \
        --filter label=com.docker.compose.service=worker --filter "label=com.docker.compose.container-number=$1"
}

# Sends requests to the gateway, three at a time, until the file $load is removed. Records the status and error of each.
begin_load() {
    load=$(mktemp -d)
    local target each
    target=$(url "$gateway")/v1/agents/echo/run
    touch "$load/go"
    for each in 1 2 3; do
        while [[ -e $load/go ]]; do
            curl -s -w ' %{http_code}\n' "$@" "$target?[1-20]" -d '{"query":"load"}' || true
            sleep 0.02
        done >"$load/$each" &
    done
}

# end_load: sets $sent to the number of requests, and $lost to the responses that were not 200.
end_load() {
    rm "$load/go"
    wait
    sent=$(cat "$load"/[123] | wc -l)
    lost=$(grep -hv ' 200$' "$load"/[123] || true)
    rm -r "$load"
    ((sent > 20)) || fail "only $sent requests were sent"
}

# Requests of the killed worker run on another one.
idempotent_requests_survive_a_killed_worker() {
    kill_under_load 2 --header 'Idempotency-Key: load'
    [[ -z $lost ]] || fail "of $sent requests, these failed: $lost"
}

# Requests that a killed worker was running may have finished, so they are not retried and return 502. No others may fail.
a_killed_worker_fails_only_requests_in_flight() {
    kill_under_load 3
    local codes
    codes=$(sed -n 's/.* \([0-9]*\)$/\1/p' <<<"$lost" | sort -u | xargs)
    [[ -z $codes || $codes == 502 ]] || fail "of $sent requests, these failed: $lost"
    (($(grep -c . <<<"$lost") <= 3)) || fail "more failures than requests in flight: $lost"
}

# kill_under_load NUMBER ARGUMENT...: kills this worker under load, with these arguments for curl, and restarts it at the same
# address. With another address, its old record would stay in the member list until the dead timeout.
kill_under_load() {
    begin_load "${@:2}"
    sleep 1
    docker kill "$(scaled "$1")" >/dev/null
    sleep 3
    end_load
    docker start "$(scaled "$1")" >/dev/null
    within 10 worker_is_back "$1"
}

worker_is_back() {
    [[ $(row "$gateway" "$(docker inspect --format '{{.Config.Hostname}}' "$(scaled "$1")")" status) == alive ]]
}

scaling_down_loses_no_request() {
    begin_load
    sleep 1
    compose up -d --scale worker=1
    sleep 1
    end_load
    [[ -z $lost ]] || fail "of $sent requests, these failed: $lost"
    within 10 state_lists 4
}

docker_stop_loses_no_request() {
    begin_load
    sleep 1
    docker stop --time 30 "$worker" >/dev/null
    sleep 1
    end_load
    [[ -z $lost ]] || fail "of $sent requests, these failed: $lost"
    equal "$(docker inspect --format '{{.State.ExitCode}}' "$worker")" 0 'exit code'
    within 5 state_lists 3
}

# Another network takes the subnet, as another project may. Data of earlier releases has the address of the host as its owner.
the_host_keeps_its_data_in_another_subnet() {
    local run runs=() host each
    host=$(docker network inspect --format '{{range .IPAM.Config}}{{.Gateway}}{{end}}' "${project}_default")
    for each in earlier present; do
        run=$(curl -sf "$(url "$gateway")/v1/agents/echo/run" -d "{\"query\":\"$each\",\"background\":true}" | grep -o 'run_[0-9a-f]*' | head -n 1)
        runs+=("$run")
    done
    reserve_subnet_after compose down
    for each in gateway worker inference; do
        docker run --rm -v "${project}_$each:/run/astromesh" "$image" sh -c "
            echo '[\"$host\"]' >\$(echo .astromesh/node-$each)/host.json
            sed -i 's/\"(host)\"/\"$host\"/' .astromesh/*/batches/${runs[0]#run_}/head.json 2>/dev/null && echo changed" || true
    done | grep changed
    compose up -d
    within 15 state_lists 3
    for run in "${runs[@]}"; do
        within 30 curl -sf "$(url "$gateway")/v1/runs/$run"
        expect "$(docker exec "$worker" wget -qO- "http://gateway:8000/v1/runs/$run" 2>&1 || true)" 404
    done
}

up_after_down_starts_clean() {
    reserve_subnet_after compose down
    equal "$(docker ps --all --quiet --filter "label=com.docker.compose.project=$project")" '' 'containers left'
    compose up -d
    within 15 state_lists 3
    equal "$(ctl "$gateway" mesh nodes | grep -c alive)" 3 'rows'
}

nodes_form_a_mesh_in_any_start_order() {
    local order each
    for order in "$gateway $worker $inference" "$gateway $inference $worker" "$worker $gateway $inference" \
        "$worker $inference $gateway" "$inference $gateway $worker" "$inference $worker $gateway"; do
        docker kill "$gateway" "$worker" "$inference" >/dev/null
        for each in $order; do
            docker start "$each" >/dev/null
            # The next request is sent when this one has tried all nodes.
            within 10 ctl "$each" healthcheck
        done
        within 15 state_lists 3
        for each in $order; do
            within 15 ctl "$each" mesh status --check
        done
    done
}
