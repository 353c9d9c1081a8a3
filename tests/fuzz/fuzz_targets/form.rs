//! Runs `fuzz::form::run` with libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::form::run(data));
