//! The libFuzzer entry point of [`mux_fuzz::backup`].

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mux_fuzz::backup::run(data));
