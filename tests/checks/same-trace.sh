#!/usr/bin/env bash
# Checks that a seed gives the same simulation in debug and release builds.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

hashes() {
    cargo run --locked -q "$@" -p soak -- --print-hashes --runs 3 --from 100 --events 20000
}

debug=$(hashes)
release=$(hashes --release)
if [ "$(printf '%s\n' "$debug" | wc -l)" -ne 3 ]; then
    printf 'expected three hashes, found:\n%s\n' "$debug" >&2
    exit 1
fi
if [ "$debug" != "$release" ]; then
    printf 'debug:\n%s\nrelease:\n%s\n' "$debug" "$release" >&2
    echo 'the same seeds give different simulations in debug and release builds' >&2
    exit 1
fi
printf '%s\n' "$debug"
