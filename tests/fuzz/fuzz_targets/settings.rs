#![no_main]

#[allow(dead_code, reason = "each target runs one of them")]
#[path = "../decoders.rs"]
mod decoders;

libfuzzer_sys::fuzz_target!(|data: &[u8]| decoders::settings(data));
