//! The libFuzzer entry point of [`mux_fuzz::macaroon`].

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mux_fuzz::macaroon::run(data));
