# Tests of recipes/single-node.yml. Sourced by test.sh.

single_node_part() {
    open single-node
    local each
    for each in one_command_starts_a_working_node the_node_has_every_service the_host_has_a_name down_removes_the_container; do
        run_test "single-node $each" "$each"
    done
}

one_command_starts_a_working_node() {
    compose up -d
    within 15 ctl "$project" healthcheck
    expect "$(curl -sf "$(url "$project")/v1/agents/echo/run" -d '{"query":"hello"}')" '"answer":"hello"'
    expect "$(ctl "$project" agents list)" echo
    within 30 is_healthy "$project"
}

the_node_has_every_service() {
    expect "$(docker exec "$project" cat /etc/astromesh/runtime.yaml)" 'name: full' 'agents: true' 'api: true' \
        'channels: true' 'inference: true' 'memory: true' 'observability: true' 'rag: true' 'tools: true'
    local code=0
    ctl "$project" mesh status || code=$?
    equal "$code" 5 'exit code without a mesh'
}

the_host_has_a_name() {
    docker exec "$project" grep -w host.docker.internal /etc/hosts
}

down_removes_the_container() {
    compose down
    equal "$(docker ps --all --quiet --filter "name=^$project\$")" '' 'containers left'
}
