#!/usr/bin/env bash
# Runs the commands of docs/guides/examples.md and the first change of CONTRIBUTING.md, as they are extracted from the pages. Each test has an
# empty folder, and a free port replaces that of the pages.
# Needs the debug builds of `cargo test --workspace --no-run`, and compiles nothing.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/support/runner.sh
source tests/support/blocks.sh
root=$PWD
if [[ ${1:-} != --launched ]]; then
    # A manager of Python versions finds them in the home folder.
    python=$(python3 -c 'import os, sys; print(os.path.dirname(sys.executable))')
    exec tests/support/launch.sh PATH="$python:$PATH" "$root/tests/manual/guide.sh" --launched
fi

scratch=$(mktemp -d)
trap 'rm -r "$scratch"' EXIT
used_blocks=$scratch/used
touch "$used_blocks"

# Stands in for `cargo build` and `cargo run`, with the programs that are already built.
mkdir "$scratch/bin"
cat >"$scratch/bin/cargo" <<'END'
#!/usr/bin/env bash
command=$1
shift
[[ $1 != -q ]] || shift
case $1 in
    --bin) program=target/debug/$2 ;;
    --example) program=target/debug/examples/$2 ;;
esac
shift 2
[[ ${1:-} != -- ]] || shift
case $command in
    build) test -x "$program" ;;
    run) exec "$program" "$@" ;;
    *) exit 2 ;;
esac
END
chmod +x "$scratch/bin/cargo"
export PATH=$scratch/bin:$root/target/debug:$PATH

# in_empty_folder TEST: runs a test with its own folder and port, and stops the programs that it leaves running.
in_empty_folder() {
    cd "$(mktemp -d -p "$scratch")"
    export HOME=$PWD
    ln -s "$root/target" target
    port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
    trap stop EXIT
    "$1"
}

stop() {
    mapfile -t children < <(jobs -p)
    kill "${children[@]}" 2>/dev/null || true
    wait
    # run_test shows this only if the test has failed.
    [[ ! -e log ]] || cat log
}

# extract LANGUAGE TEXT: prints a block of the page, with the free port.
extract() {
    block "$@" | sed "s/\b8000\b/$port/g"
}

# expect FILE TEXT...: fails unless the file contains all texts.
expect() {
    local text
    for text in "${@:2}"; do
        grep -qF -- "$text" "$1" || fail "expected: $text"$'\n'"in: $(cat "$1")"
    done
}

the_local_cluster_answers() {
    local start
    start=$(extract sh 'cargo run --example local_cluster')
    bash -c "exec $start -- --port $port" &>log &
    within 60 grep -q 'Running until Ctrl-C' log
    expect log 'They have elected ' 'A long run keeps worker-' '"hello 3" was answered by worker-'
    if grep -q "answered by $(sed -n 's/^A long run keeps \([^ ]*\) .*/\1/p' log)" log; then
        fail "the busy worker got a request: $(cat log)"
    fi
    extract sh 'hello, mesh' >ask.sh
    bash -e ask.sh &>answer || fail "$(cat answer)"
    expect answer inference-2 'x-astromesh-routed-to: worker-' '"answer":"hello, mesh"'
}

# The page shows the output of an earlier run with this seed.
the_simulator_replays_the_seed_of_the_page() {
    local shown
    extract sh '--nodes 200' >simulate.sh
    bash -e simulate.sh >output
    block text '200 nodes' >shown
    mapfile -t shown <shown
    expect output "${shown[@]}"
}

the_simulator_partitions_a_mesh() {
    extract sh '--partition' >simulate.sh
    bash -e simulate.sh >output
    expect output '3 killed, 17 left' 'separated for 20s'
}

# The change is not compiled: the test checks that it fits the source, and runs the command with the unchanged agent.
the_first_change_fits_the_source() {
    local pages=("$root/CONTRIBUTING.md")
    block diff 'echo.rs' | git -C "$root" apply --check
    local start
    start=$(extract sh '--for 1s')
    bash -c "$start --port $port" &>log
    expect log '"hello 1" was answered by worker-'
}

pages=("$root/docs/guides/examples.md")
for each in the_local_cluster_answers the_simulator_replays_the_seed_of_the_page \
    the_simulator_partitions_a_mesh the_first_change_fits_the_source every_command_block_is_tested; do
    run_test "examples $each" in_empty_folder "$each"
done
conclude
