//! The libFuzzer entry point of [`mux_fuzz::wrapper`].

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mux_fuzz::wrapper::run(data));
