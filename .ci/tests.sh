# shellcheck shell=bash
# The parts that run the library and the programs. Sourced by .ci/run.

declare scratch released # from .ci/steps.sh and .ci/tools.sh

source tests/real_model/install.sh

part_tests() {
    step 'tools for tests' test_tools
    step 'compilation of the tests' cargo test --locked --workspace --no-run
    background_step 'machines that sleep' 'machines that sleep and are woken: this needs root and iproute2' tests/sleep/run
    background_step 'the first minute' 'two machines that join by a code: this needs root, iproute2, iptables and curl' tests/first_minute/obstacles.py
    background_step 'strangers' 'strangers at each way to start: this needs root, iproute2, curl, nginx and HAProxy' tests/first_minute/strangers.py
    step 'tests' cargo_tests
    step 'slow tests' tests/checks/ignored.sh slow
    step 'tests that need other programs or root' ignored_tests
    step 'all scenes of the routing simulation' env EXHAUSTIVE=1 cargo test --locked --workspace --lib routing_simulation::scenes
    background_step 'a real model' 'a real model behind the mesh: it needs conda-forge, PyPI, huggingface.co and a network of its own' \
        tests/real_model/run
    step 'rules of the history checker' tests/history/test_rules.py
    step 'container entrypoint' tests/containers/entrypoint.sh
    step 'monitoring' tests/monitoring/run
    step 'documents' tests/manual/documents.sh
    step 'one installation through the guides' optional 'one installation through the guides: this needs namespaces, iproute2 and nginx' \
        tests/manual/run --journey
    step 'the commands of the examples' tests/manual/guide.sh
    step 'the outputs in the manual' optional 'the outputs in the manual: this needs namespaces, iproute2 and nginx' tests/manual/run
    step 'random runs' cargo run --locked --release -q -p soak -- --runs 20 --events 100000
    wait_for_background_steps
}

part_busy() {
    step 'compilation of the tests' cargo test --locked --workspace --no-run
    step 'the tests on a busy machine' tests/checks/busy.sh 2
}

part_fuzz() {
    if ! apt_tools g++; then
        not_run 'fuzzing: libFuzzer needs g++'
        return
    fi
    step 'fuzzing' env FUZZ_ARGS="-verbosity=0 ${FUZZ_ARGS:-}" tests/fuzz/run.sh
}

part_simulation() {
    local seed=${TEST_SEED:-$RANDOM}
    step "the tests with their whole searches, and TEST_SEED=$seed" env EXHAUSTIVE=1 TEST_SEED="$seed" cargo test --locked --workspace --tests
    step 'the slow tests, likewise' env EXHAUSTIVE=1 TEST_SEED="$seed" tests/checks/ignored.sh slow
    step '200 more random runs' cargo run --locked --release -q -p soak -- --from 20 --runs 200 --events 100000 --minutes 60
    step 'same random runs in debug and release builds' tests/checks/same-trace.sh
}

part_huge() {
    step 'the largest meshes and searches' env EXHAUSTIVE=1 tests/checks/ignored.sh huge --locked --release --workspace --test maia
}

part_mechanisms() {
    step 'each mechanism has a test that fails without it' tests/checks/mechanisms.py
    step 'likewise each rule about the health of model servers' tests/checks/health_rules.py
}

# The benchmarks and the other tools for developers run once, briefly. Their figures mean nothing here.
part_tools() {
    step 'compilation of the benchmarks' cargo build --locked --release --bin failover --bin peers --bin proxy --bin rollout --bin astromeshd --bin astromeshctl
    step 'the comparison with other libraries' target/release/peers --nodes 16 --comparison
    step 'the benchmark of rollouts' target/release/rollout --runs 1
    if conda_tool etcd=3.4.16; then
        step 'the benchmark of failover' target/release/failover --runs 1
    else
        not_run 'the benchmark of failover: it needs etcd from conda-forge'
    fi
    if apt_tools haproxy; then
        pip_tool smg==1.13.0 || not_run 'the processor time of SMG: it cannot be installed from PyPI'
        pip_tool vllm-router==0.2.0 pyzmq==27.3.0 msgpack==1.2.4 cbor2==6.4.1 || not_run 'the processor time of vllm-router: it cannot be installed from PyPI'
        step 'the benchmark of the gateway' target/release/proxy --chat-rounds 1
        apt_tools ip:iproute2 unshare:util-linux || true # the benchmark reports it
        step 'the benchmark of features' optional 'the benchmark of features: it needs namespaces and iproute2' benches/features/run.py --quick
    else
        not_run 'the benchmarks of the gateway and of features: they need haproxy'
    fi
    if apt_tools chromium; then
        step 'compilation of the programs' cargo build --locked --workspace --profile test --bin astromeshd --bin astromeshctl --test astromesh-node
        step 'the pictures of the web page' env LOAD_SECONDS=5 MANY=20 tests/dashboard/pictures.py "$scratch"
    else
        not_run 'the pictures of the web page: they need chromium'
    fi
}

# The benchmark fails if a request through Maia fails or runs twice. The figures of such short trials mean little.
part_scheduling() {
    local run=(benches/scheduling/run.py --program target/debug/astromeshd --gateways 4) products=(Maia)
    apt_tools ip:iproute2 unshare:util-linux || true # the benchmark reports it
    if apt_tools haproxy && pip_tool smg==1.13.0; then
        products+=(HAProxy SMG)
    else
        not_run 'the comparison with HAProxy and SMG: they cannot be installed from Debian and PyPI'
    fi
    step 'compilation of the programs' cargo build --locked --workspace --profile test --bin astromeshd --bin astromeshctl --test astromesh-node
    step 'scheduling with mock servers' optional 'the benchmark of scheduling: it needs namespaces and iproute2' \
        "${run[@]}" --products "${products[@]}" --seconds 4
    if pip_tool vllm-router==0.2.0 pyzmq==27.3.0 msgpack==1.2.4 cbor2==6.4.1; then
        step 'scheduling with vllm-router' optional 'the comparison with vllm-router: it needs namespaces and iproute2' \
            "${run[@]}" --products vllm-router --workloads system-prompts gpu-agents --seconds 4
    else
        not_run 'the comparison with vllm-router: it cannot be installed from PyPI'
    fi
    step 'many waiting users' optional 'the benchmark with many users: it needs namespaces and iproute2' \
        benches/scheduling/many_users.py --program target/debug/astromeshd
    if install_llama && install_ollama && pip_tool gguf==0.19.0; then
        step 'a tiny model' benches/scheduling/tiny_model.py "$scratch/tiny.gguf"
        step 'scheduling with real servers' optional 'the benchmark with real servers: it needs namespaces and iproute2' \
            "${run[@]}" --products Maia --model "$scratch/tiny.gguf" --workloads ollama-4 llama-agents --conversations 2
    else
        not_run 'the benchmark with real servers: it needs conda-forge and PyPI'
    fi
    if install_llama && install_gguf; then
        step 'a stalled llama.cpp' optional 'the benchmark of stalls: it needs namespaces and iproute2' \
            benches/scheduling/stall.py --program target/debug/astromeshd --rounds 1 --model target/smollm2.gguf
    else
        not_run 'the benchmark of stalls: it needs conda-forge, PyPI, huggingface.co and a network of its own'
    fi
}

part_upgrade() {
    step 'upgrade from the last release' upgrade
}

# The program names each case that it cannot run.
part_faults() {
    apt_tools faketime ip:iproute2 iptables unshare:util-linux || not_run 'some faults: they need faketime, iproute2 and iptables'
    apt_tools serf || not_run 'the comparison with serf: it cannot be installed'
    step 'compilation for fault injection' cargo build --locked --release --bin faults --bin astromeshd --bin astromeshctl
    step 'fault injection' cargo run --locked --release -q --bin faults -- --times 1
    step 'the history of clients under faults' optional 'the history checker: it needs root, iproute2 and util-linux' \
        tests/history/run --programs target/release --seeds 1,2
}

part_openapi() {
    if ! pip_tool openapi-spec-validator==0.9.0 || ! pip_tool check-jsonschema==0.40.0 \
        || ! pip_tool openapi-python-client==0.29.1 || ! pip_tool schemathesis==4.32.5; then
        not_run 'the OpenAPI document and the schemas: their tools cannot be installed from PyPI'
        return
    fi
    apt_tools ip:iproute2 unshare:util-linux || true # the test reports it
    step 'the document is valid OpenAPI' openapi-spec-validator docs/openapi.json
    step 'configuration files match their schemas' tests/openapi/config_files.sh
    # With a test among the targets, the programs share their compiled dependencies with `cargo test`.
    step 'compilation of the programs' cargo build --locked --workspace --profile test --bin astromeshd --bin astromeshctl --test astromesh-node
    step 'Schemathesis and a generated client' optional 'nodes against their OpenAPI document: this needs a network namespace and iproute2' \
        tests/openapi/run
}

part_clients() {
    apt_tools faketime ip:iproute2 || true # the test reports it
    step 'compilation of the programs' cargo test --locked --workspace --no-run
    step 'Codex and Claude Code' optional 'Codex and Claude Code as in the guide: this needs root, faketime, iproute2 and packages from PyPI' \
        tests/clients/programs.py
    step 'agents of Pydantic AI and LangGraph' \
        optional 'Pydantic AI and LangGraph as in the guide: this needs a network namespace, iproute2 and packages from PyPI' \
        tests/clients/frameworks.py "${CI_TOOLS:-target/tools}/frameworks"
    step 'official clients with models and agents' \
        optional 'the SDKs of OpenAI, Anthropic and others: this needs a network namespace, iproute2, PyPI, conda-forge and huggingface.co' \
        tests/clients/run "${CI_TOOLS:-target/tools}/clients"
}

part_differential() {
    apt_tools ip:iproute2 || true # the test reports it
    step 'real servers with and without a node' \
        optional 'Ollama and llama.cpp with and without a node: they need conda-forge, PyPI, huggingface.co and a network of their own' \
        tests/real_model/run differential
}

part_ollama() {
    apt_tools ip:iproute2 || true # the test reports it
    step 'a real Ollama' optional 'Ollama behind the mesh: it needs conda-forge, PyPI, huggingface.co and a network of its own' tests/real_model/run ollama
}

part_vllm() {
    apt_tools ip:iproute2 || true # the test reports it
    step 'real vLLM servers' optional 'a mesh with vLLM: it needs PyPI, huggingface.co and a network of its own' tests/real_model/run vllm
}

test_tools() {
    apt_tools chromium curl fish haproxy ip:iproute2 iptables nginx:nginx-light promtool:prometheus redis-server strace unshare:util-linux zsh \
        || echo 'some tools cannot be installed; the summary names the tests that need them'
    # For tests/monitoring/run, which reports it if the module is missing.
    python3 -c 'import yaml' 2>/dev/null || pip_tool PyYAML==6.0.5 || true
}

cargo_tests() {
    local beside_nodes=(tests/checks/own_node.py)
    if ! "${beside_nodes[@]}" true; then
        not_run 'that the tests leave a real node alone: this needs root'
        beside_nodes=()
    fi
    "${beside_nodes[@]}" cargo test --workspace | tee "$scratch/tests.log" # as in the README
}

# Runs the tests that were ignored with a reason such as "needs root, ip and iptables", if this machine has all that it names.
ignored_tests() {
    local name needs names=() in_browser=()
    while read -r name needs; do
        if ! machine_has "$needs"; then
            not_run "the test $name: it needs $needs"
        elif [[ $needs == *chromium* ]]; then
            in_browser+=("$name")
        else
            names+=("$name")
        fi
    done < <(sed -n 's/^test \([^ ]*\) \.\.\. ignored, needs /\1 /p' "$scratch/tests.log")
    if ! grep -q ' ignored, needs ' "$scratch/tests.log"; then
        echo 'no test was ignored with a reason "needs ...": has the output of cargo test changed?' >&2
        return 1
    fi
    run_ignored "${names[@]}"
    # Chromium aborts its requests when the machine gets or loses an address, as it does in the tests with networks of their own.
    run_ignored "${in_browser[@]}"
}

# run_ignored NAME...: runs these tests, and fails unless each of them passes.
run_ignored() {
    local passed
    (($# > 0)) || return 0
    cargo test --workspace --tests -- --ignored --exact "$@" | tee "$scratch/ignored.log"
    passed=$(awk '/^test result: ok/ { sum += $4 } END { print sum + 0 }' "$scratch/ignored.log")
    if ((passed != $#)); then
        echo "expected $# tests, but $passed ran" >&2
        return 1
    fi
}

# machine_has LIST: the list names programs, and `root` for the right to create namespaces.
machine_has() {
    local need
    for need in ${1//,/}; do
        case $need in
            and) ;;
            root) unshare --net --mount true 2>/dev/null || return 1 ;;
            *) command -v "$need" >/dev/null || return 1 ;;
        esac
    done
}

# The last release is compiled from its commit, and its nodes and those of this one are in one mesh under load.
upgrade() {
    if ! released_source "$LAST_RELEASE"; then
        not_run "an upgrade from the last release: this clone has no commit $LAST_RELEASE"
        return
    fi
    cargo build --locked --manifest-path "$released/Cargo.toml" --target-dir "$released/target" --bin astromeshd
    RELEASED_ASTROMESHD=$released/target/debug/astromeshd \
        cargo test --locked --workspace --test astromeshd -- --ignored upgrade_from_the_last_release
}
