#!/usr/bin/env bash
# Copies the files that decide what the compiler makes, so that Docker's cache outlasts a change of any other file.
#
#   recipes/container/build-inputs.sh MANIFESTS SOURCES
#
#   MANIFESTS   gets a workspace whose programs and libraries are empty. Building it compiles the dependencies
#   SOURCES     gets the files that turn this workspace into the real one
set -euo pipefail
if (($# != 2)); then
    echo 'usage: recipes/container/build-inputs.sh MANIFESTS SOURCES' >&2
    exit 2
fi
mkdir -p "$1" "$2"
manifests=$(realpath "$1") sources=$(realpath "$2")
cd -P "$(dirname "${BASH_SOURCE[0]}")/../.."

# workspace_paths KEY: the paths with this key in Cargo's description of the workspace.
workspace_paths() {
    cargo metadata --no-deps --offline --format-version 1 | grep -oP "\"$1\":\"\K[^\"]+" | xargs -d '\n' realpath --relative-to=.
}

workspace_paths manifest_path | xargs -d '\n' cp --parents --target-directory "$manifests" Cargo.toml Cargo.lock recipes/build.sh
workspace_paths src_path | while IFS= read -r file; do
    install -D -m 644 /dev/stdin "$manifests/$file" <<<'#![allow(warnings)] fn main() {}'
done

# The programs contain the profiles, the files of the system service and the OpenAPI document.
find maia astromesh-core astromeshd astromeshctl profiles recipes/package docs/openapi.json \
    -name tests -prune -o -type f ! -name '*.md' ! -name '*.png' -exec cp --parents --target-directory "$sources" {} +
# recipes/build.sh starts the nodes for a profile with it.
cp --parents --target-directory "$sources" tests/support/launch.sh
