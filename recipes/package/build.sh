#!/usr/bin/env bash
# Builds the Debian package as described in astromeshd/Cargo.toml, and prints its path.
#
#   recipes/package/build.sh [TARGET]
#
# With TARGET, such as aarch64-unknown-linux-musl, the programs in target/TARGET/dist are packed instead of compiled.
# It needs cargo-deb. If that is not installed, it is compiled into target/cargo-deb, which takes three minutes.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
target=${CARGO_TARGET_DIR:-target}

cargo_deb() {
    if ! cargo deb --version >/dev/null 2>&1; then
        cargo install -q --locked cargo-deb --version 3.8.0 --root target/cargo-deb >&2
        PATH=$PWD/target/cargo-deb/bin:$PATH
    fi
    cargo deb "$@"
}

# describe PROGRAM COMMAND...: prints what it says with --help, and the same for each of its commands, as parts of a manual page.
describe() {
    local help command
    help=$("$target/dist/$1" "${@:2}" --help)
    printf '.SH %s\n.nf\n' "$*"
    sed 's/\\/\\e/g; s/-/\\-/g; s/^[.'"'"']/\\\&&/' <<<"$help"
    printf '.fi\n'
    for command in $(sed -n '/^Commands:/,/^$/s/^  \([a-z-]*\) .*/\1/p' <<<"$help"); do
        describe "$@" "$command"
    done
}

# manual PROGRAM SECTION SUMMARY: makes its manual page.
manual() {
    printf '.TH %s %s\n.SH NAME\n%s \\- %s\n' "${1^^}" "$2" "$1" "$3"
    describe "$1"
    printf '.SH SEE ALSO\n%s\n' /usr/share/doc/astromesh/
}

[ $# -gt 0 ] || recipes/build.sh >&2
mkdir -p target/package
manual astromeshd 8 'one node of an Astromesh' >target/package/astromeshd.8
manual astromeshctl 1 'show and manage a mesh, and run its agents' >target/package/astromeshctl.1
for shell in bash zsh fish; do
    "$target/dist/astromeshctl" completion "$shell" >"target/package/astromeshctl.$shell"
done
cargo_deb -q --locked -p astromeshd --no-build ${1:+--target "$1"} --output target/package/
