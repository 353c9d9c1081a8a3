//! Runs `fuzz::event_stream::run` with libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::event_stream::run(data));
