//! Random messages and random bytes are read and written as prost reads and writes them.
#![allow(clippy::unwrap_used, reason = "the helpers of tests unwrap as they do")]

mod support;

use folio_wire::{BatchMessage, Entry, Metadata, Properties};
use proptest::prelude::*;
use protox::prost::Message;
use protox::prost_reflect::{DynamicMessage, Kind, Value};

/// What a field is set to: the one of these that it can hold.
type Choice = (prop::sample::Index, u64, Vec<u8>, String);

fn choices() -> impl Strategy<Value = Vec<Choice>> {
    let number = prop_oneof![4 => 0..300_u64, 1 => any::<u64>()];
    let choice = (any::<prop::sample::Index>(), number, prop::collection::vec(any::<u8>(), 0..200), ".{0,9}");
    prop::collection::vec(choice, 0..24)
}

/// A message of prost's, with some fields set, some of them unknown to us.
fn message(name: &str, choices: Vec<Choice>) -> Vec<u8> {
    let kind = support::message(name);
    let fields: Vec<_> = kind.fields().collect();
    let mut message = DynamicMessage::new(kind);
    let mut unknown = Vec::new();
    for (field, number, bytes, text) in choices {
        let Some(field) = fields.get(field.index(fields.len() + 1)) else {
            prost::encoding::bytes::encode(1_000, &bytes, &mut unknown);
            prost::encoding::fixed64::encode(30, &number, &mut unknown);
            continue;
        };
        let low = u32::try_from(number & u64::from(u32::MAX)).unwrap();
        let value = match field.kind() {
            Kind::Uint64 => Value::U64(number),
            Kind::Int64 => Value::I64(number.cast_signed()),
            Kind::Uint32 => Value::U32(low),
            Kind::Int32 => Value::I32(low.cast_signed()),
            Kind::Bool => Value::Bool(number % 2 == 1),
            Kind::String => Value::String(text),
            Kind::Bytes => Value::Bytes(bytes.into()),
            Kind::Message(property) => {
                let mut property = DynamicMessage::new(property);
                property.set_field_by_name("name", Value::Bytes(text.into_bytes().into()));
                property.set_field_by_name("value", Value::Bytes(bytes.into()));
                Value::Message(property)
            }
            other => panic!("no field is a {other:?}"),
        };
        if field.is_list() {
            message.get_field_mut(field).as_list_mut().unwrap().push(value);
        } else {
            message.set_field(field, value);
        }
    }
    let mut bytes = message.encode_to_vec();
    bytes.append(&mut unknown);
    bytes
}

/// What every entry has, before the rest of its metadata.
fn required() -> Vec<u8> {
    let entry = Entry::new(Metadata::new("p", 1, 2), b"").encode().unwrap();
    entry[10..].to_vec()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    /// 13.1: what a broker needs of the metadata is read and written as prost does it, and nothing else is lost.
    #[test]
    fn metadata_is_what_prost_says(choices in choices()) {
        let bytes = [required(), message("Metadata", choices)].concat();
        if let Err(error) = support::read_metadata(&bytes) {
            prop_assert!(matches!(error, folio_wire::EntryError::Number { .. }), "{error}");
        }
    }

    /// 13.1: so are the messages of a batch.
    #[test]
    fn messages_of_a_batch_are_what_prost_says(choices in choices()) {
        let _is_the_same_if_it_is_read = support::read_message(&message("BatchMessage", choices));
    }

    #[test]
    fn edited_messages_are_refused_by_both_or_read_the_same(
        choices in choices(),
        edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        cut in any::<prop::sample::Index>(),
    ) {
        for name in ["Metadata", "BatchMessage"] {
            let mut bytes = [required(), message(name, choices.clone())].concat();
            for (at, byte) in &edits {
                *at.get_mut(&mut bytes) = *byte;
            }
            support::read(&bytes);
            support::read(&bytes[..cut.index(bytes.len())]);
        }
    }

    #[test]
    fn any_bytes_are_refused_by_both_or_read_the_same(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
        support::read(&bytes);
        support::read(&support::around(&bytes));
    }

    /// 13.1: an entry is read as it was written, its batch too.
    #[test]
    fn what_is_written_is_read_again(payloads in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 1..9)) {
        let given = [("colour", "red"), ("", "")];
        let mut batch = Vec::new();
        for (payload, number) in payloads.iter().zip(7..) {
            let mut message = BatchMessage::new(payload);
            message.sequence_id = Some(number);
            message.properties = Properties::from(&given);
            message.encode_into(&mut batch).unwrap();
        }
        let mut metadata = Metadata::new("p", 7, 1);
        metadata.messages_in_batch = Some(u32::try_from(payloads.len()).unwrap());
        metadata.properties = Properties::from(&given);
        let bytes = Entry::new(metadata, &batch).encode().unwrap();
        support::read(&bytes);

        let entry = Entry::parse(&bytes).unwrap();
        let messages = folio_wire::Batch::new(entry.metadata.messages(), entry.payload);
        let messages = messages.collect::<Result<Vec<_>, _>>().unwrap();
        prop_assert!(messages.iter().map(|message| message.payload).eq(&payloads));
        prop_assert!(messages.iter().filter_map(|message| message.sequence_id).eq(7..7 + payloads.len() as u64));
        prop_assert!(messages[0].properties.iter().eq(entry.metadata.properties.iter()));
        prop_assert_eq!(entry.metadata.properties.get("colour"), Some(&b"red"[..]));
    }
}
