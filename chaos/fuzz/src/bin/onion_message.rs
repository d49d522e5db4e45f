//! The libFuzzer entry point of [`mux_fuzz::onion_message`].

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mux_fuzz::onion_message::run(data));
