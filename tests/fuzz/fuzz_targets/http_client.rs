//! Runs `fuzz::http_client::run` with libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::http_client::run(data));
