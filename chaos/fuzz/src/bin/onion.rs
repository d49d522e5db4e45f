//! The libFuzzer entry point of [`mux_fuzz::onion`].

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mux_fuzz::onion::run(data));
