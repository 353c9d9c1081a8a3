# shellcheck shell=bash
# The nodes and servers for the examples of docs/concepts and docs/ASTROMESH_MAIA.md. Sourced by scenes.sh.

declare -g root # from tests/manual/run

# set_concept_scene FILE
set_concept_scene() {
    case $1 in
        overview.md | load-balancing.md) two_ollama_machines ;;
        failures.md) two_ollama_machines --fault error ;;
        mid-stream-failover.md) two_ollama_machines --fault break ;;
        cache-aware-routing.md) two_machines_with_caches ;;
        shutdown.md) one_ollama_machine ;;
        *) tutorial_mesh ;;
    esac
}

# example_servers KIND MODEL [OPTION]...: starts a server at port 9001, and one at 9002.
example_servers() {
    python3 -B "$root/tests/manual/concept_servers.py" "$1" "$2" 9001 9002 "${@:3}" &>servers.log &
    eventually curl -sf http://127.0.0.1:9002/v1/models
}

example_gateway() {
    node gateway gateway 127.0.0.1:8000
    eventually astromeshctl healthcheck
}

# model_node NAME PORT PROVIDER: starts a node with one provider, which is given in YAML.
model_node() {
    mkdir "$1"
    echo "{apiVersion: astromesh/v1, kind: RuntimeConfig, spec: {providers: [$3]}}" >"$1/runtime.yaml"
    cd "$1" || return
    node "$1" inference "127.0.0.1:$2"
    echo $! >"../$1.pid"
    cd ..
}

# has_replicas COUNT: whether the gateway knows so many servers of the model.
has_replicas() {
    astromeshctl models | grep "^qwen3.* $1/$1 "
}

two_ollama_machines() {
    example_servers ollama qwen3:8b "$@"
    example_gateway
    model_node desk 8001 '{name: ollama, type: ollama, base_url: "http://127.0.0.1:9001", parallel: 1}'
    model_node mini 8002 '{name: ollama, type: ollama, base_url: "http://127.0.0.1:9002", parallel: 1}'
    wait_for_nodes 3
    eventually has_replicas 2
}

one_ollama_machine() {
    example_servers ollama qwen3:8b
    example_gateway
    model_node desk 8001 '{name: ollama, type: ollama, base_url: "http://127.0.0.1:9001"}'
    wait_for_nodes 2
    eventually has_replicas 1
}

two_machines_with_caches() {
    cp "$root/LICENSE" .
    example_servers vllm qwen3-8b
    example_gateway
    model_node gpu-1 8001 '{name: vllm, base_url: "http://127.0.0.1:9001/v1"}'
    model_node gpu-2 8002 '{name: vllm, base_url: "http://127.0.0.1:9002/v1"}'
    wait_for_nodes 3
    eventually has_replicas 2
}

# The ids are random, so any node may become the leader. The commands of the page call another one.
three_voters() {
    # shellcheck disable=SC2034 # for `block`
    pages=("$root/docs/ASTROMESH_MAIA.md")
    printf 'apiVersion: astromesh/v1\nkind: RuntimeConfig\nspec:\n%s\n' "$(block yaml expected_nodes)" >runtime.yaml
    local number
    for number in 0 1 2; do
        node "node-$number" full "127.0.0.1:800$number"
        echo $! >"node-$number.pid"
    done
    wait_for_nodes 3
    eventually python3 "$root/tests/manual/settled_election.py" 8000 8001 8002
    until leader=$(leader_name); do sleep 0.2; done
    cp "$leader.pid" leader.pid
    export ASTROMESH_URL=http://127.0.0.1:800$(((${leader#node-} + 1) % 3))
    # shellcheck disable=SC2034 # for `kill`
    after_kill=has_another_leader
}

leader_name() {
    astromeshctl mesh status | grep -oP '^Leader +\Knode-\d'
}

has_another_leader() {
    leader_name | grep -vx "$leader"
}
