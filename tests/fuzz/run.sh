#!/usr/bin/env bash
# Runs the fuzz targets with libFuzzer, which needs a C++ compiler: tests/fuzz/run.sh [TARGET...]. Without a target it runs all.
#
#   SECONDS_EACH=36     run time of each target
#   OPT_LEVEL=3         1 compiles sooner, and tries fewer inputs in a second
#   FUZZ_ARGS=          more arguments for libFuzzer, such as -runs=100000000 or -verbosity=0
#
# A target is a function in src/ that panics if an input breaks a rule. `cargo test` runs it with many inputs, the
# same ones each time. libFuzzer searches for new ones, and keeps those that reach new code in corpus/. An input that fails is
# written to artifacts/. To run it again, and to make it smaller:
#
#   target/*/release/decode tests/fuzz/artifacts/decode/crash-...
#   target/*/release/decode -minimize_crash=1 -max_total_time=60 tests/fuzz/artifacts/decode/crash-...
#
# Then fix the fault, and add the small input to src/seeds.rs.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
folder=tests/fuzz
targets=("$@")
if ((${#targets[@]} == 0)); then
    targets=(decode merge operations settings address http_client event_stream form table model_request)
fi

cargo run --locked -q --example seeds

# With this instrumentation, libFuzzer knows which code an input reached. The explicit target triple excludes build scripts and
# macros.
coverage='-Ccodegen-units=1 -Cpasses=sancov-module'
for setting in level=4 inline-8bit-counters pc-table trace-compares; do
    coverage+=" -Cllvm-args=-sanitizer-coverage-$setting"
done
triple=$(rustc -vV | sed -n 's/^host: //p')
# Debug assertions report overflows.
CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS=true CARGO_PROFILE_RELEASE_DEBUG=line-tables-only \
    CARGO_PROFILE_RELEASE_OPT_LEVEL=${OPT_LEVEL:-3} RUSTFLAGS=$coverage \
    cargo build --locked --release --target "$triple" -p fuzz --features libfuzzer

for target in "${targets[@]}"; do
    printf '\n== %s\n' "$target"
    mkdir -p "$folder/artifacts/$target"
    # FUZZ_ARGS can contain several arguments.
    # shellcheck disable=SC2086
    "${CARGO_TARGET_DIR:-target}/$triple/release/$target" "$folder/corpus/$target" -artifact_prefix="$folder/artifacts/$target/" \
        -max_total_time="${SECONDS_EACH:-36}" -print_final_stats=1 ${FUZZ_ARGS:-}
done
