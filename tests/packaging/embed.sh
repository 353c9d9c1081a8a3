#!/usr/bin/env bash
# Compiles the example programs in a new project, with the dependencies that maia/README.md names and the package of the library
# as it is published. `cargo package -p astromesh-maia` makes that package. Like any new project, it has no lock file, so it
# gets the newest version of each dependency.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

version=$(cargo pkgid -p astromesh-maia)
package=$PWD/target/package/astromesh-maia-${version##*[#@]}
project=$(mktemp -d)
trap 'rm -r "$project"' EXIT

{
    printf '[package]\nname = "embedder"\nedition = "2024"\n\n'
    # shellcheck disable=SC2016 # the fence of a block
    sed -n '/^```toml$/,/^```$/{/^```/d;p}' maia/README.md |
        sed -E "/^astromesh-maia /s#(path|version) = \"[^\"]*\"#path = \"$package\"#"
    printf 'serde_json = "1"\n' # for the agent
} >"$project/Cargo.toml"
mkdir -p "$project/src/bin"
cp examples/{hello,service,agent,own_rules,without_network}.rs "$project/src/bin"

export CARGO_TARGET_DIR=$PWD/target/embed RUSTFLAGS='-D warnings'
cargo check --manifest-path "$project/Cargo.toml"
cargo check --manifest-path "$project/Cargo.toml" --features astromesh-maia/http2,astromesh-maia/sim,astromesh-maia/tonic
