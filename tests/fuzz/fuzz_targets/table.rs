//! Runs `fuzz::table::run` with libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::table::run(data));
