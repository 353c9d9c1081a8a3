#!/usr/bin/env bash
# Compiles astromeshd and astromeshctl for distribution, into target/dist.
#
#   recipes/build.sh [--static] [--quick]
#
#   --static   for the container image: one file for both programs, which runs on any Linux
#   --quick    compiles once, as `cargo build --release` does: without a profile, and without link-time optimization
#
# The compiler uses a profile of running nodes: the programs are compiled twice, and in between a small mesh answers requests for
# some seconds. This takes twice the time. A gateway then needs less processor time for each request: see
# benches/README.md. It needs curl, and llvm-profdata of the version that `rustc -vV` names: `rustup component add llvm-tools`.
# Without llvm-profdata, the programs are compiled once, without a profile. So they are if this machine has a node and forbids namespaces.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

flags='' packages=(-p astromeshd -p astromeshctl) profile=dist
for option; do
    case $option in
        # The second flag packs the addresses that are adjusted at the start: half a megabyte less.
        --static) flags='-C target-feature=+crt-static -C link-arg=-Wl,-z,pack-relative-relocs' packages=(-p astromeshd --features ctl) ;;
        --quick) profile=release ;;
        *) echo 'usage: recipes/build.sh [--static] [--quick]' >&2; exit 2 ;;
    esac
done
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
host=$(rustc -vV | sed -n 's/^host: //p')
programs=$target/$host/$profile
scratch=$(mktemp -d)
nodes=()
stop_nodes() {
    ((${#nodes[@]} == 0)) || kill "${nodes[@]}" 2>/dev/null || true
    wait
    nodes=()
}
trap 'stop_nodes; rm -rf "$scratch"' EXIT

# Many packages contain the same generic functions. lld keeps one of each; GNU's linker does not know the option.
merge_copies='-Clink-arg=-Wl,--icf=all'
if rustc "$merge_copies" -o "$scratch/probe" - <<<'fn main() {}' 2>/dev/null; then
    flags+=" $merge_copies"
fi

# The target is named because the flags would otherwise also apply to build scripts and macros.
compile() {
    RUSTFLAGS="$flags $1" cargo build --locked --profile "$profile" --target "$host" "${packages[@]}"
    # It acts as the program by whose name it is started.
    [[ ${packages[*]} != *'--features ctl' ]] || ln -sf astromeshd "$programs/astromeshctl"
}

find_profdata() {
    local version tools
    version=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    tools=$(rustc --print sysroot)/lib/rustlib/$host/bin
    PATH=$tools:$PATH command -v llvm-profdata-"$version" || PATH=$tools command -v llvm-profdata
}

free_port() {
    local port
    for port in $(shuf -i 20000-30000 -n 100); do
        (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null || break
    done
    echo "$port"
}

# Runs a program in the process of this shell, and hides the real node of this machine from it.
launch() {
    exec bash tests/support/launch.sh HOME="$scratch" LLVM_PROFILE_FILE="$scratch/%m.profraw" "$@"
}

# start_node ROLE PORT [NAME=VALUE]...: starts a node of the mesh.
start_node() {
    launch ASTROMESH_ROLE="$1" ASTROMESH_NODE_NAME="$1" ASTROMESH_MESH_ENABLED=true ASTROMESH_SEEDS="$gateway" "${@:3}" \
        "$programs/astromeshd" --host 127.0.0.1 --port "$2" 2>"$scratch/$1.log" &
    nodes+=($!)
}

# start_model_server PORT: starts a node outside of the mesh, whose built-in model stands in for a model server.
start_model_server() {
    launch ASTROMESH_ROLE=full "$programs/astromeshd" --host 127.0.0.1 --port "$1" 2>"$scratch/server.log" &
    nodes+=($!)
    curl -sSf -o /dev/null --retry 20 --retry-connrefused --retry-delay 1 "http://127.0.0.1:$1/readyz" 2>/dev/null
}

# send COUNT PATH BODY: sends 4 × COUNT requests through the gateway.
send() {
    local clients=()
    for _ in {1..4}; do
        curl -sSf -H 'content-type: application/json' -d "$3" "$gateway$2?[1-$1]" >/dev/null &
        clients+=($!)
    done
    for client in "${clients[@]}"; do
        wait "$client"
    done
}

# Runs a mesh like that of the guide. The programs write their profiles to $LLVM_PROFILE_FILE when they end. Code that does not run here
# is optimized for size, so there are requests of each common kind.
run_mesh() {
    local port gateway server text turns question='{"role":"user","content":"hello"}'
    server=$(free_port)
    start_model_server "$server" || { cat "$scratch"/*.log; return 1; }
    port=$(free_port)
    gateway=http://127.0.0.1:$port
    start_node gateway "$port"
    start_node worker "$(free_port)"
    start_node inference "$(free_port)" OPENAI_BASE_URL="http://127.0.0.1:$server/v1"
    (launch "$programs/astromeshctl" mesh status --wait 3 --url "$gateway") || { cat "$scratch"/*.log; return 1; }
    send 2000 /v1/agents/echo/run '{"query":"hello, mesh"}'
    send 2000 /v1/chat/completions '{"model":"echo","messages":['"$question"']}'
    text=$(printf 'a \\"word\\"\\n%.0s' {1..100})
    send 100 /v1/chat/completions '{"model":"echo","stream":true,"messages":[{"role":"user","content":"'"$text"'"}]}'
    turns=$(for _ in {1..20}; do printf '{"role":"%s","content":"%s"},' user "$text" assistant "$text"; done)
    send 100 /v1/chat/completions '{"model":"echo","messages":['"$turns$question"']}'
    stop_nodes
}

if [[ $profile == release ]]; then
    compile '-C strip=symbols'
elif ! profdata=$(find_profdata); then
    echo 'build.sh: llvm-profdata is not installed, so the programs are compiled without a profile' >&2
    compile ''
elif ! (launch true); then
    echo 'build.sh: a mesh for the profile would find the node of this machine, so the programs are compiled without a profile' >&2
    compile ''
else
    compile '-C profile-generate'
    run_mesh
    "$profdata" merge -o "$target/dist.profdata" "$scratch"/*.profraw
    # The messages of panics need not name the folder of the dependencies.
    short_paths=()
    for registry in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*; do
        [[ $registry == *' '* ]] || short_paths+=("--remap-path-prefix=$registry/=")
    done
    compile "-C profile-use=$target/dist.profdata ${short_paths[*]}"
fi
mkdir -p "$target/dist"
cp --remove-destination --no-dereference "$programs/astromeshd" "$programs/astromeshctl" "$target/dist/"
