# shellcheck shell=bash
# The nodes and servers that the pages of the manual take for granted. Sourced by the shell of each page, in its own network.

declare -g root # from tests/manual/run
source "$root/tests/support/blocks.sh"
source "$root/tests/manual/concept_scenes.sh"
used_blocks=/dev/null

# set_scene PAGE
set_scene() {
    set -e
    hostname desk
    ln -s "$root/target" target
    case ${1#docs/} in
        README.md | guides/install.md | MAIA_GUIDE.md | operations/keys.md) ;;
        ASTROMESH_MAIA.md) three_voters ;;
        reference/configuration.md) machine_that_invites ;;
        guides/containers.md) compose_recipe ;;
        guides/examples.md) local_cluster ;;
        guides/home.md) machine_at_home ;;
        guides/chat-services.md) node_with_a_channel ;;
        guides/models.md | guides/batches.md | guides/clients.md | guides/agent-with-tools.md) model_mesh ;;
        guides/sessions.md) model_mesh_with_an_agent ;;
        guides/agent-server.md) tutorial_mesh_with_an_agent ;;
        guides/vllm.md) two_vllm_machines ;;
        operations/load-balancers.md) nodes_behind_nginx ;;
        operations/tokens.md) tutorial_mesh_with_a_key ;;
        operations/monitoring.md) used_model_mesh ;;
        concepts/*) set_concept_scene "${1#docs/concepts/}" ;;
        *) tutorial_mesh ;;
    esac
    set +e
}

# A reader types the next command only when a killed process is gone, and what the page announces has happened.
kill() {
    builtin kill "$@" || return
    [[ $1 == -9 ]] || return 0
    wait "$2" 2>/dev/null
    eventually "${after_kill:-true}"
}

# Stands in for `cargo run --example NAME` and `cargo run -q --bin NAME -- ARGUMENT...`, with the programs that are already built.
cargo() {
    case $2 in
        --example) "target/debug/examples/$3" ;;
        *) "target/debug/$4" "${@:6}" ;;
    esac
}

# node NAME ROLE ADDRESS:PORT [VARIABLE=VALUE]...: starts a member whose seed is the first node of the scene.
node() {
    : "${first_node:=$3}"
    env ASTROMESH_NODE_NAME="$1" ASTROMESH_ROLE="$2" ASTROMESH_MESH_ENABLED=true ASTROMESH_SEEDS="$first_node" "${@:4}" \
        astromeshd --host "${3%:*}" --port "${3#*:}" &>"$1.log" &
}

# eventually COMMAND...: repeats the command until it succeeds. The timeout of the terminal ends a scene that never gets there.
eventually() {
    until "$@" &>/dev/null; do sleep 0.2; done
}

# lists COUNT PATTERN URL: whether the response has the pattern at least so often.
lists() {
    (($(curl -s "$3" | grep -o "$2" | wc -l) >= $1))
}

wait_for_nodes() {
    eventually astromeshctl mesh status --wait "$1" --check
}

# ollama PORT MODEL
ollama() {
    python3 "$root/tests/lab/model_server.py" --kind ollama --answer 'The capital of Portugal is Lisbon.' "$1" "$2" &>/dev/null &
    eventually curl -sf "http://127.0.0.1:$1/api/tags"
}

# add_addresses ADDRESS...: gives this machine the addresses of several.
add_addresses() {
    local address
    for address; do ip address add "$address/32" dev lo; done
}

local_cluster() {
    cargo run --example local_cluster &>cluster.log &
    eventually grep -q 'Running until' cluster.log
    wait_for_nodes 5
}

tutorial_mesh() {
    node gateway gateway 127.0.0.1:8000
    eventually astromeshctl healthcheck
    node worker-1 worker 127.0.0.1:8001
    node worker-2 worker 127.0.0.1:8002
    wait_for_nodes 3
    # Before it knows the second worker, the first one takes its replicas for the last ones.
    ASTROMESH_URL=http://127.0.0.1:8001 wait_for_nodes 3
}

tutorial_mesh_with_a_key() {
    astromeshctl key new >mesh.key
    chmod 600 mesh.key
    export ASTROMESH_KEY_FILE=mesh.key
    tutorial_mesh
}

tutorial_mesh_with_an_agent() {
    pages=("$root/docs/MAIA_GUIDE.md")
    mkdir agents
    block yaml 'kind: Agent' >agents/coder.agent.yaml
    block python ThreadingHTTPServer | python3 - &>/dev/null &
    eventually curl -sf http://127.0.0.1:9000/healthz
    tutorial_mesh
    eventually astromeshctl run coder hello
}

model_mesh() {
    ollama 11434 qwen3:8b
    ollama 11435 qwen3:8b
    node gateway gateway 127.0.0.1:8000
    eventually astromeshctl healthcheck
    node desk full 127.0.0.1:8001 OLLAMA_HOST=127.0.0.1:11434
    node mini full 127.0.0.1:8002 OLLAMA_HOST=127.0.0.1:11435
    wait_for_nodes 3
    eventually lists 1 qwen3:8b http://127.0.0.1:8000/v1/models
}

model_mesh_with_an_agent() {
    pages=("$root/docs/guides/agent-with-tools.md")
    mkdir agents
    block yaml 'kind: Agent' >agents/helper.agent.yaml
    model_mesh
    eventually lists 1 helper http://127.0.0.1:8000/v1/agents
}

used_model_mesh() {
    astromeshctl key new >mesh.key
    chmod 600 mesh.key
    export ASTROMESH_KEY_FILE=mesh.key
    ollama 11434 qwen3:8b
    node desk full 127.0.0.1:8000 OLLAMA_HOST=127.0.0.1:11434
    wait_for_nodes 1
    local client
    for client in ana ana ana ben; do
        eventually curl -sf -H "Authorization: Bearer $(astromeshctl key client $client --can models)" \
            http://127.0.0.1:8000/v1/chat/completions -d '{"model":"qwen3:8b","messages":[{"role":"user","content":"hello"}]}'
    done
}

node_with_a_channel() {
    export WEBHOOK_SECRET=an-invented-secret-for-the-manual
    echo '{apiVersion: astromesh/v1, kind: RuntimeConfig, spec: {channels: {webhook: {agent: echo, secret_env: WEBHOOK_SECRET}}}}' \
        >runtime.yaml
    astromeshd &>node.log &
    eventually curl -sf http://127.0.0.1:8000/readyz
}

machine_at_home() {
    ip link add eth0 type veth peer name router
    ip address add 192.168.1.20/24 dev eth0
    ip link set eth0 up
    ip link set router up
    ip route add default via 192.168.1.1
    ln -s target/debug/astromeshd .
    ollama 11434 qwen3:8b
}

machine_that_invites() {
    machine_at_home
    astromeshd --invite &>node.log &
    wait_for_nodes 1
}

# The machines share their loopback, so one stand-in for vLLM serves both nodes.
two_vllm_machines() {
    pages=("$root/docs/guides/vllm.md")
    python3 "$root/tests/lab/model_server.py" --kind vllm --answer 'The capital of Portugal is Lisbon.' 9000 qwen3-8b &>/dev/null &
    eventually curl -sf http://127.0.0.1:9000/v1/models
    mkdir maia
    cd maia || return
    block sh 'key new' | bash
    block yaml 'kind: RuntimeConfig' | sed "s#/home/<user>#$HOME#" >runtime.yaml
    add_addresses 10.0.0.{1,2}
    local number
    for number in 1 2; do
        ASTROMESH_NODE_NAME=gpu-$number astromeshd --host "10.0.0.$number" &>"$number.log" &
    done
    export ASTROMESH_URL=http://10.0.0.1:8000
    wait_for_nodes 2
}

nodes_behind_nginx() {
    pages=("$root/docs/operations/load-balancers.md")
    add_addresses 10.0.0.{1,2}
    node worker-1 worker 10.0.0.1:8000
    node worker-2 worker 10.0.0.2:8000
    ASTROMESH_URL=http://10.0.0.1:8000 wait_for_nodes 2
    mount -t tmpfs none /var/lib/nginx
    mount -t tmpfs none /var/log/nginx
    # The namespace has no other user for the workers of nginx.
    printf 'user root; pid %s/nginx.pid; events {} http { %s\n}\n' "$PWD" "$(block nginx upstream)" >nginx.conf
    nginx -c "$PWD/nginx.conf" -g 'master_process off;'
}

# The nodes of recipes/mesh-3node.yml, without containers. `.ci/run containers` runs the same commands with Docker.
compose_recipe() {
    node gateway gateway 127.0.0.1:8000
    eventually astromeshctl healthcheck
    node worker worker 127.0.0.1:8001
    node inference inference 127.0.0.1:8002
    wait_for_nodes 3
}

# Stands in for `docker exec astromesh-gateway COMMAND...`.
docker() {
    "${@:3}"
}
