#!/usr/bin/env bash
# Runs `cargo test --workspace` and the slow tests beside two busy loops, and stops at the first run that fails.
#
#   tests/checks/busy.sh [RUNS [ARGUMENT...]]    the arguments are for `cargo test`, such as `--test astromeshd sessions::`
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

runs=${1:-1} loops=()
if [[ ! $runs =~ ^[1-9][0-9]*$ ]]; then
    echo "busy.sh: RUNS must be a number from 1, not \"$runs\"; usage: tests/checks/busy.sh [RUNS [ARGUMENT...]]" >&2
    exit 2
fi
trap 'kill "${loops[@]}"' EXIT
for _ in 1 2; do
    while :; do :; done &
    loops+=($!)
done
for ((run = 1; run <= runs; run++)); do
    start=$SECONDS
    cargo test --workspace "${@:2}"
    # The arguments may select no slow test.
    tests/checks/ignored.sh slow --workspace "${@:2}" || (($? == 3 && $# > 1))
    echo "run $run of $runs has passed in $((SECONDS - start)) s"
done
