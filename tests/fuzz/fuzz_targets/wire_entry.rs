//! Parses arbitrary bytes as an entry, as metadata and as a batch, using prost as a reference.
#![no_main]

#[path = "../../../wire/tests/support/mod.rs"]
mod support;

use folio_wire::{BatchMessage, Entry, Metadata};

/// Returns an entry, its metadata and its batch.
fn seeds() -> [Vec<u8>; 3] {
    let (mut metadata, mut batch) = (Metadata::new("producer", 1, 2), Vec::new());
    (metadata.messages_in_batch, metadata.partition_key) = (Some(2), Some("key".as_bytes()));
    for payload in [b"one", b"two"] {
        BatchMessage::new(payload).encode_into(&mut batch).expect("the message is valid");
    }
    let entry = Entry::new(metadata, &batch).encode().expect("the entry is valid");
    let metadata = entry[10..entry.len() - batch.len()].to_vec();
    [entry, metadata, batch]
}

libfuzzer_sys::fuzz_target!(init: folio_fuzz::write_seeds(seeds()), |data: &[u8]| support::read(data));
