//! The libFuzzer entry point of [`mux_fuzz::rest`].

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mux_fuzz::rest::run(data));
