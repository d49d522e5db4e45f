//! The libFuzzer entry point of [`mux_fuzz::blinded_htlc`].

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mux_fuzz::blinded_htlc::run(data));
