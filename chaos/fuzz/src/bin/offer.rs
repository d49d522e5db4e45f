//! The libFuzzer entry point of [`mux_fuzz::offer`].

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mux_fuzz::offer::run(data));
