//! Sends arbitrary bytes and frames to two connections of an in-memory server.
#![no_main]

use folio::fuzzing::{connection, connection_seed};

libfuzzer_sys::fuzz_target!(
    init: folio_fuzz::write_seeds((0..64).map(connection_seed)),
    |data: &[u8]| connection(data)
);
