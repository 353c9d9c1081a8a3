#!/usr/bin/env bash
# Runs the tests that are ignored with one reason. `cargo test -- --ignored` would also start benchmarks, and tests that need root.
#
#   tests/checks/ignored.sh REASON [ARGUMENT...]    the arguments are for `cargo test`, such as `--test astromeshd sessions::`
#
# REASON is `slow`, or `huge` for the tests that need `--release`. The exit code is 3 if no test has that reason.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

reason=${1:-}
if [[ $reason != slow && $reason != huge ]]; then
    echo "ignored.sh: REASON must be slow or huge, not \"$reason\"; usage: tests/checks/ignored.sh REASON [ARGUMENT...]" >&2
    exit 2
fi
shift
(($# > 0)) || set -- --workspace --tests
log=$(mktemp)
trap 'rm -f "$log"' EXIT

# The list of tests has no reasons. A run of only the ignored tests prints them, and starts no test.
cargo test "$@" -- --list --ignored >"$log"
mapfile -t names < <(sed -n 's/: test$//p' "$log")
if ((${#names[@]} > 0)); then
    cargo test "$@" -- --exact "${names[@]}" >"$log" 2>&1
    mapfile -t names < <(sed -n "s/^test \([^ ]*\) \.\.\. ignored, $reason\$/\1/p" "$log")
fi
if ((${#names[@]} == 0)); then
    echo "ignored.sh: none of these tests is ignored as \"$reason\"" >&2
    exit 3
fi

cargo test "$@" -- --ignored --exact "${names[@]}" | tee "$log"
passed=$(awk '/^test result: ok/ { sum += $4 } END { print sum + 0 }' "$log")
if ((passed != ${#names[@]})); then
    echo "ignored.sh: expected ${#names[@]} tests, but $passed ran" >&2
    exit 1
fi
