#!/bin/sh
# A wrapper of rustc. No variable of Cargo overrides the levels that Cargo.toml gives to single packages, but the last flag does.
exec "$@" -C opt-level=0 -C codegen-units=16
