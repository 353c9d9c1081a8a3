#!/usr/bin/env bash
# Runs a command in a network that has only loopback. All ports are free there, and a program that calls home reaches nobody.
# The command finds no real node of this machine: see launch.sh.
# Exit code 3: this machine cannot make such a network. Otherwise it is the exit code of the command.
#
#   tests/support/isolated.sh [OPTION...] COMMAND...
#
# Options go to unshare, for more namespaces. With `--pid --mount-proc --kill-child`, all programs of the command end with it.
set -euo pipefail

unshare=(unshare --map-root-user --net)
while [[ ${1:-} == --* ]]; do
    unshare+=("$1")
    shift
done

if ! "${unshare[@]}" ip link set lo up; then
    echo 'cannot create namespaces: install unshare and ip, and allow user namespaces or run this as root' >&2
    exit 3
fi
exec "${unshare[@]}" sh -c 'ip link set lo up && exec "$@"' sh "$(dirname "${BASH_SOURCE[0]}")/launch.sh" --script "$@"
