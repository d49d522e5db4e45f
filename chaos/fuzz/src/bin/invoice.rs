//! The libFuzzer entry point of [`mux_fuzz::invoice`].

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mux_fuzz::invoice::run(data));
