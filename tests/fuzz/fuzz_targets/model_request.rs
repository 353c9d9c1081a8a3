//! Runs `fuzz::model_request::run` with libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::model_request::run(data));
