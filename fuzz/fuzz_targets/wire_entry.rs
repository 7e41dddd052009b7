//! Parses arbitrary bytes as an entry, as metadata and as a batch, using prost as a reference.
#![no_main]

#[path = "../../wire/tests/support/mod.rs"]
mod support;

libfuzzer_sys::fuzz_target!(|data: &[u8]| support::read(data));
