//! See `aft_parsers`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| aft_parsers::parse("link", bytes));
