#!/usr/bin/env bash
# Makes the Python package, installs it into a fresh virtual environment, and runs both programs from there.
#
#   tests/packaging/wheel.sh [FOLDER]    FOLDER has the programs; by default they are compiled
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
[ $# -gt 0 ] || recipes/build.sh --static >&2
python3 -m venv "$scratch"
"$scratch/bin/pip" install -q --no-index "$(recipes/wheel.py "$@")"
tests/support/launch.sh "$scratch/bin/astromeshd" --check | grep -F 'is valid'
tests/support/launch.sh "$scratch/bin/astromeshctl" --version
