#!/usr/bin/env bash
# Compiles the programs for Windows, and starts them under Wine: the tests of the command line, a node that serves a model to a
# gateway on Linux, and a node that stores sessions. Exits with 3 if this machine cannot do that.
#
#   tests/packaging/windows.sh [FOLDER]     FOLDER has astromeshd.exe; by default it is compiled
#
# As root, it installs Wine and a compiler with apt-get.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/support/runner.sh
system=x86_64-pc-windows-gnu gcc=x86_64-w64-mingw32-gcc-posix
scratch=$(mktemp -d)
children=()
clean_up() {
    ((${#children[@]} == 0)) || kill "${children[@]}" 2>/dev/null || true
    wineserver -k 2>/dev/null || true
    wait
    rm -rf "$scratch"
}
trap clean_up EXIT
# The programs for Windows find their folders in this prefix, but would read the key and the seeds of a real node from variables.
unset "${!ASTROMESH_@}"
export WINEPREFIX=$scratch/wine WINEDEBUG=-all XDG_RUNTIME_DIR=$scratch
export CARGO_TARGET_X86_64_PC_WINDOWS_GNU_LINKER=$gcc CC_x86_64_pc_windows_gnu=$gcc AR_x86_64_pc_windows_gnu=x86_64-w64-mingw32-ar
export CARGO_TARGET_X86_64_PC_WINDOWS_GNU_RUNNER=wine

rustup target add "$system" || exit 3
if ! type wine "$gcc" >/dev/null 2>&1; then
    apt-get install -qq -y --no-install-recommends gcc-mingw-w64-x86-64-posix wine wine64 >/dev/null || exit 3
fi
wine wineboot --init
# Rust asks this library of Windows for random numbers, and Wine has it since release 9.
if [ ! -e "$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll" ]; then
    printf '#include <windows.h>\n#include <ntsecapi.h>\nBOOL ProcessPrng(PBYTE bytes, SIZE_T size) { return RtlGenRandom(bytes, size); }\n' \
        | "$gcc" -shared -o "$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll" -x c - -ladvapi32
fi

start_model() {
    python3 tests/lab/model_server.py --answer 'hello from home' "$1" qwen3 >/dev/null &
    children+=($!)
}

the_command_line_works() {
    cargo test --locked --workspace --target "$system" --test astromeshctl -- arguments:: exits:: key:: output::
}

a_windows_node_serves_a_model_to_a_linux_gateway() {
    local gateway model port folder="$scratch/a folder"
    gateway=$(free_port) model=$(free_port) port=$(free_port)
    start_model "$model"
    tests/support/launch.sh ASTROMESH_MESH_ENABLED=true ASTROMESH_ROLE=gateway ASTROMESH_NODE_NAME=linux \
        "$PWD/target/debug/astromeshd" --host 127.0.0.1 --port "$gateway" 2>"$scratch/linux.log" &
    children+=($!)
    # As Notepad saves it, beside the program, which is not in the working folder.
    mkdir "$folder"
    cp "$programs/astromeshd.exe" "$folder/"
    printf '\xef\xbb\xbf%s\r\n' 'apiVersion: astromesh/v1' >"$folder/runtime.yaml"
    printf '%s\r\n' 'kind: RuntimeConfig' 'metadata: {name: home}' 'spec:' "  api: {host: 127.0.0.1, port: $port}" \
        "  mesh: {enabled: true, seeds: ['http://127.0.0.1:$gateway']}" \
        "  providers: [{name: home, base_url: 'http://127.0.0.1:$model/v1'}]" >>"$folder/runtime.yaml"
    ASTROMESH_NODE_NAME=windows wine "$folder/astromeshd.exe" 2>"$scratch/windows.log" &
    local node=$!
    children+=("$node")
    tests/support/launch.sh "$PWD/target/debug/astromeshctl" --url "http://127.0.0.1:$gateway" mesh status --wait 2 --timeout 60 \
        || fail "$(cat "$scratch"/*.log)"
    within 20 answers "$gateway"
    wine "$programs/astromeshctl.exe" --url "http://127.0.0.1:$port" mesh nodes | grep -F linux
    # The port is taken, and the message says by which program.
    ! ASTROMESH_PORT=$port wine "$folder/astromeshd.exe" 2>"$scratch/second.log" || fail 'two nodes have one port'
    grep -F "127.0.0.1:$port" "$scratch/second.log"
    # Wine makes a Ctrl-C of it.
    kill -INT "$node"
    within 20 grep -F 'windows left' "$scratch/linux.log"
    grep -F 'Ctrl-C: finishing the requests in flight' "$scratch/windows.log"
}

# Windows may refuse to replace a file that is open, as the file of sessions is.
a_windows_node_compacts_its_sessions_and_keeps_them_through_a_kill() {
    local model port node folder=$scratch/sessions
    model=$(free_port) port=$(free_port)
    python3 tests/lab/model_server.py "$model" qwen3 >/dev/null &
    children+=($!)
    mkdir -p "$folder/agents"
    printf '%s\n' 'apiVersion: astromesh/v1' 'kind: RuntimeConfig' 'metadata: {name: desk}' 'spec:' "  api: {port: $port}" \
        '  limits: {sessions: 4}' "  providers: [{name: home, base_url: 'http://127.0.0.1:$model/v1'}]" >"$folder/runtime.yaml"
    printf '%s\n' 'apiVersion: astromesh/v1' 'kind: Agent' 'metadata: {name: helper}' 'spec: {model: {primary: {model: qwen3}}}' \
        >"$folder/agents/helper.agent.yaml"
    start() {
        ASTROMESH_NODE_NAME=desk wine "$programs/astromeshd.exe" --config "Z:$folder" 2>>"$folder/log" &
        node=$!
        children+=("$node")
        within 60 curl -sSf "http://127.0.0.1:$port/v1/models/qwen3"
    }
    run() {
        curl -sSf -H 'content-type: application/json' --data-binary @- "http://127.0.0.1:$port/v1/agents/helper/run"
    }
    is_compacted() {
        (($(stat -c %s "$WINEPREFIX"/drive_c/users/*/.astromesh/node-desk/sessions.jsonl) < 1500000))
    }
    start
    run <<<'{"query":"hi","session_id":"trip"}' >/dev/null
    for _ in {1..30}; do
        printf '{"query":"%0100000d"}' 0 | run >/dev/null
    done
    within 20 is_compacted
    run <<<'{"query":"hi","session_id":"trip"}' >/dev/null
    kill -KILL "$node"
    wait "$node" || true
    start
    # The model counts the messages.
    run <<<'{"query":"hi","session_id":"trip"}' | grep -E '"answer":"5\b'
    ! grep -E 'cannot (store|read)' "$folder/log" || fail 'the node has trouble with its file'
}

answers() {
    curl -sSf -H 'content-type: application/json' -d '{"model":"qwen3","messages":[{"role":"user","content":"hi"}]}' \
        "http://127.0.0.1:$1/v1/chat/completions" | grep -F 'hello from home'
}

# With a test among the targets, the programs share their compiled dependencies with `cargo test`.
build=(cargo build --locked --workspace --profile test --bin astromeshd --bin astromeshctl --test astromeshctl)
"${build[@]}"
programs=${1:-target/$system/debug}
if [ $# -eq 0 ]; then
    "${build[@]}" --target "$system"
    the_command_line_works
fi
a_windows_node_serves_a_model_to_a_linux_gateway
a_windows_node_compacts_its_sessions_and_keeps_them_through_a_kill
echo 'The programs work under Wine.'
