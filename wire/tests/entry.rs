//! Entries and batches made by hand: whole, damaged, cut off, and such as nobody writes.
#![allow(clippy::unwrap_used, reason = "the helpers of tests unwrap as they do")]

use folio_wire::{Batch, BatchMessage, Entry, EntryError, Metadata, Properties, ReplicaBuffer};

/// Producer `p`, number 300, time 5; payload `hi`.
const WRITTEN: &[u8] = &[
    0x0e, 0x01, // magic
    0xef, 0xb2, 0xa8, 0xbd, // checksum
    0, 0, 0, 8, // size of the metadata
    0x0a, 1, b'p', 0x10, 0xac, 0x02, 0x18, 5, //
    b'h', b'i',
];

/// What each entry has to say: `WRITTEN`'s metadata.
const REQUIRED: &[u8] = &[0x0a, 1, b'p', 0x10, 0xac, 0x02, 0x18, 5];

fn with_metadata(metadata: &[u8]) -> Vec<u8> {
    let size = u32::try_from(metadata.len()).unwrap().to_be_bytes();
    let covered = [&size, metadata, b"payload"].concat();
    [&[0x0e, 0x01][..], &crc32c::crc32c(&covered).to_be_bytes(), &covered].concat()
}

fn refused(bytes: &[u8]) -> EntryError {
    Entry::parse(bytes).unwrap_err()
}

/// 13.1: magic, CRC-32C of all that follows, size of the metadata, metadata, payload.
#[test]
fn an_entry_is_these_bytes() {
    let entry = Entry::parse(WRITTEN).unwrap();
    let metadata = entry.metadata;
    assert_eq!((metadata.producer_name, metadata.sequence_id, metadata.publish_time_ms), ("p", 300, 5));
    assert_eq!(entry.payload, b"hi");
    assert_eq!((metadata.messages(), metadata.last_sequence_id()), (1, 300));
    assert_eq!(Entry::new(Metadata::new("p", 300, 5), b"hi").encode().unwrap(), WRITTEN);
}

/// 13.1: whatever bit of an entry is flipped, it is refused.
#[test]
fn a_flipped_bit_is_found() {
    let mut metadata = Metadata::new("orders-1", 7, 1_790_000_000_000);
    metadata.ordering_key = Some(b"customer 4");
    metadata.properties = Properties::from(&[("colour", "red")]);
    let whole = Entry::new(metadata, &[7; 100]).encode().unwrap();
    Entry::parse(&whole).unwrap();
    for bit in 0..whole.len() * 8 {
        let mut bytes = whole.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        match refused(&bytes) {
            EntryError::Magic { .. } => assert!(bit < 16),
            EntryError::Checksum { .. } => assert!(bit >= 16),
            other => panic!("bit {bit}: {other}"),
        }
        // Where the checksum is not looked at, damage may be read: as an entry, or as none.
        let _either_way = Entry::parse_trusted(&bytes);
    }
}

#[test]
fn an_entry_that_is_cut_off_is_refused_wherever_that_is() {
    for length in 0..WRITTEN.len() {
        let cut = &WRITTEN[..length];
        match (length, refused(cut)) {
            (..6, error) => assert_eq!(error, EntryError::CutOff { bytes: length, needed: 10 }),
            (_, error) => assert!(matches!(error, EntryError::Checksum { .. }), "{error}"),
        }
        let trusted = Entry::parse_trusted(cut);
        match length {
            ..10 => {
                assert_eq!(trusted.unwrap_err(), EntryError::CutOff { bytes: length, needed: 10 });
            }
            10..18 => {
                assert_eq!(trusted.unwrap_err(), EntryError::Length { bytes: 8, left: length - 10 });
            }
            _ => assert_eq!(trusted.unwrap().payload, &b"hi"[..length - 18]),
        }
    }
}

#[test]
fn metadata_that_cannot_be_is_refused_for_what_is_wrong() {
    let cases: &[(&str, &[u8], EntryError)] = &[
        ("a number without an end", &[0x10, 0x80], EntryError::Varint),
        (
            "a number of eleven bytes",
            &[0x10, 128, 128, 128, 128, 128, 128, 128, 128, 128, 128, 0],
            EntryError::Varint,
        ),
        ("a number of 65 bits", &[0x10, 255, 255, 255, 255, 255, 255, 255, 255, 255, 2], EntryError::Varint),
        ("field 0", &[0x00, 1], EntryError::Key { key: 0 }),
        ("a field beyond all", &[0x80, 128, 128, 128, 16, 1], EntryError::Key { key: 1 << 32 }),
        ("a group", &[0x0b, 0x0c], EntryError::WireType { field: 1, wire_type: 3 }),
        ("an end of a group", &[0xf4, 0x03], EntryError::WireType { field: 62, wire_type: 4 }),
        ("an unknown type", &[0x0e, 1], EntryError::WireType { field: 1, wire_type: 6 }),
        ("the other unknown type", &[0x0f, 1], EntryError::WireType { field: 1, wire_type: 7 }),
        ("a producer who is a number", &[0x08, 1], EntryError::FieldType { field: 1 }),
        ("a number that is text", &[0x12, 1, b'7'], EntryError::FieldType { field: 2 }),
        ("a number of fixed size", &[0x15, 1, 2, 3, 4], EntryError::FieldType { field: 2 }),
        ("a name beyond the metadata", &[0x0a, 9, b'p'], EntryError::Length { bytes: 9, left: 1 }),
        (
            "a name beyond all memory",
            &[0x0a, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1, b'p'],
            EntryError::Length { bytes: u64::MAX, left: 1 },
        ),
        ("an unknown field beyond it", &[0xfa, 0x3e, 2, 0], EntryError::Length { bytes: 2, left: 1 }),
        ("4 bytes of which 3 are there", &[0xfd, 0x3e, 0, 0, 0], EntryError::Length { bytes: 4, left: 3 }),
        ("8 bytes of which none is there", &[0xf9, 0x3e], EntryError::Length { bytes: 8, left: 0 }),
        ("a name that is no text", &[0x0a, 1, 0xff], EntryError::Text { field: 1 }),
        ("a property that is cut off", &[0x22, 2, 0x0a, 1], EntryError::Length { bytes: 1, left: 0 }),
        ("a batch of no messages", &[0x58, 0], EntryError::Number { field: 11 }),
        (
            "a batch of fewer",
            &[0x58, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1],
            EntryError::Number { field: 11 },
        ),
        ("a part before the first", &[0xe8, 1, 255, 255, 255, 255, 15], EntryError::Number { field: 29 }),
    ];
    for (what, field, error) in cases {
        let bytes = with_metadata(&[REQUIRED, field].concat());
        assert_eq!(refused(&bytes), *error, "{what}");
        assert_eq!(Entry::parse_trusted(&bytes).unwrap_err(), *error, "{what}");
    }
    assert_eq!(refused(&with_metadata(&[])), EntryError::Missing { field: 1 });
    assert_eq!(refused(&with_metadata(&REQUIRED[..3])), EntryError::Missing { field: 2 });
    assert_eq!(refused(&with_metadata(&REQUIRED[..6])), EntryError::Missing { field: 3 });
    assert_eq!(refused(b"hello"), EntryError::Magic { found: *b"he" });
}

/// 13.1: an entry is not written anew, and if it is, what is not looked at here is still there.
#[test]
fn fields_that_are_not_looked_at_are_skipped_and_written_as_they_were() {
    // Fields 16, 21, 30 and 1007, of each type that an unknown one may have but the longest.
    let others = [0x82, 1, 2, 0, 9, 0xa8, 1, 7, 0xf5, 1, 1, 2, 3, 4, 0xfa, 0x3e, 1, 5];
    // An encryption key, and a cluster to replicate to.
    let looked_at = [0x6a, 1, b'k', 0x3a, 2, b'e', b'u'];
    let bytes = with_metadata(&[&looked_at, REQUIRED, &others].concat());
    let mut entry = Entry::parse(&bytes).unwrap();
    assert!(entry.metadata.is_encrypted());
    entry.metadata.replicated_from = Some("us");
    entry.metadata.properties = Properties::from(&[("from", "1:2")]);

    let bytes = entry.encode().unwrap();
    let entry = Entry::parse(&bytes).unwrap();
    assert!(entry.metadata.replicate_to().eq(["eu"]));
    assert!(entry.metadata.is_encrypted());
    assert_eq!(entry.metadata.replicated_from, Some("us"));
    assert_eq!(entry.metadata.properties.get("from"), Some(&b"1:2"[..]));
    assert!(bytes.windows(others.len()).any(|window| window == others));
}

#[test]
fn what_could_not_be_read_again_is_not_written() {
    let write = |field, number| {
        let mut metadata = Metadata::new("p", 1, 2);
        match field {
            11 => metadata.messages_in_batch = Some(number),
            27 => metadata.chunks = Some(number),
            28 => metadata.chunked_bytes = Some(number),
            _ => metadata.chunk_id = Some(number),
        }
        Entry::new(metadata, b"").encode()
    };
    for field in [11, 27, 28, 29] {
        assert!(Entry::parse(&write(field, (1 << 31) - 1).unwrap()).is_ok());
        assert_eq!(write(field, 1 << 31), Err(EntryError::Number { field }));
    }
    assert_eq!(write(11, 0), Err(EntryError::Number { field: 11 }));
}

/// 13.1: a batch is a size, what is said of a message, and the message, again and again.
#[test]
fn a_batch_is_these_bytes() {
    let written = [0, 0, 0, 4, 0x18, 2, 0x40, 7, b'h', b'i', 0, 0, 0, 4, 0x18, 0, 0x20, 1];
    let messages = Batch::new(2, &written).collect::<Result<Vec<_>, _>>().unwrap();
    assert_eq!((messages[0].payload, messages[0].sequence_id), (&b"hi"[..], Some(7)));
    assert!(messages[1].payload.is_empty() && messages[1].compacted_out);

    let mut again = Vec::new();
    let mut message = BatchMessage::new(b"hi");
    message.sequence_id = Some(7);
    message.encode_into(&mut again).unwrap();
    message = BatchMessage::new(b"");
    message.compacted_out = true;
    message.encode_into(&mut again).unwrap();
    assert_eq!(again, written);
}

#[test]
fn a_batch_ends_with_its_first_error() {
    let two = [0, 0, 0, 2, 0x18, 1, b'a', 0, 0, 0, 2, 0x18, 1, b'b'];
    let read = |messages, bytes| {
        let mut batch = Batch::new(messages, bytes);
        let whole = batch.by_ref().take_while(Result::is_ok).count();
        assert!(batch.next().is_none(), "nothing comes after an error or the end");
        (whole, Batch::new(messages, bytes).find_map(Result::err))
    };
    assert_eq!(read(2, &two), (2, None));
    assert_eq!(read(1, &two), (1, Some(EntryError::Leftover { bytes: 7 })));
    assert_eq!(read(3, &two), (2, Some(EntryError::CutOff { bytes: 0, needed: 4 })));
    assert_eq!(read(2, &two[..13]), (1, Some(EntryError::Length { bytes: 1, left: 0 })));
    assert_eq!(read(2, &two[..12]), (1, Some(EntryError::Length { bytes: 2, left: 1 })));
    assert_eq!(read(2, &two[..10]), (1, Some(EntryError::CutOff { bytes: 3, needed: 4 })));
    assert_eq!(read(1, &[0, 0, 0, 0]), (0, Some(EntryError::Missing { field: 3 })));
    assert_eq!(read(1, &[0, 0, 0, 2, 0x18, 0x80]), (0, Some(EntryError::Varint)));
    let negative = [0, 0, 0, 6, 0x18, 255, 255, 255, 255, 15];
    assert_eq!(read(1, &negative), (0, Some(EntryError::Number { field: 3 })));
}

#[test]
fn replicate_to_is_written_and_replaces_the_parsed_list() {
    let mut metadata = Metadata::new("p", 1, 0);
    metadata.set_replicate_to(&["eu", "asia"]);
    let bytes = Entry::new(metadata, b"").encode().unwrap();
    let mut entry = Entry::parse(&bytes).unwrap();
    assert_eq!(entry.encode().unwrap(), bytes);
    assert!(metadata.replicate_to().eq(["eu", "asia"]) && entry.metadata.replicate_to().eq(["eu", "asia"]));
    for clusters in [&["us"][..], &[]] {
        entry.metadata.set_replicate_to(clusters);
        assert!(entry.metadata.replicate_to().eq(clusters.iter().copied()));
        let changed = entry.encode().unwrap();
        assert!(Entry::parse(&changed).unwrap().metadata.replicate_to().eq(clusters.iter().copied()));
    }
}

#[test]
fn replica_replaces_the_origin_and_appends_properties() {
    let long = "v".repeat(300);
    let mut metadata = Metadata::new("p", 1, 0);
    (metadata.replicated_from, metadata.properties) = (Some("eu"), Properties::from(&[("own", "1")]));
    let original = Entry::new(metadata, b"payload").encode().unwrap();
    let mut buffer = ReplicaBuffer::default();
    let first = buffer.push(&original, "us", &[("added", &long)]).unwrap();
    assert!(matches!(buffer.push(&original[..12], "us", &[]), Err(EntryError::Length { .. })));
    let second = buffer.push(WRITTEN, "asia", &[]).unwrap();
    let bytes = buffer.finish();
    assert_eq!(bytes.len(), first + second);
    let [first, second] = [&bytes[..first], &bytes[first..]].map(|copy| Entry::parse(copy).unwrap());
    assert_eq!((first.metadata.replicated_from, first.payload), (Some("us"), &b"payload"[..]));
    assert!(first.metadata.properties.iter().eq([(&b"own"[..], &b"1"[..]), (b"added", long.as_bytes())]));
    assert_eq!((second.metadata.replicated_from, second.metadata.sequence_id), (Some("asia"), 300));
}
