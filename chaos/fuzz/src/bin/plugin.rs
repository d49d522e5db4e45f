//! The libFuzzer entry point of [`mux_fuzz::plugin`].

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mux_fuzz::plugin::run(data));
