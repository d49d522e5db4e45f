//! The libFuzzer entry point of [`mux_fuzz::journal`].

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mux_fuzz::journal::run(data));
