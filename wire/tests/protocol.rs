//! Tests the frames and commands of the binary protocol.
#![cfg(feature = "protocol")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use std::borrow::Cow;

use folio_wire::protocol::{Command, Frame, FrameError, MAX_FRAME_BYTES, command, with_checksum};
use folio_wire::{Entry, Metadata, message};
use proptest::collection::vec;
use proptest::prelude::*;

fn encode(command: &Command, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode_frame(payload.len(), &mut bytes);
    [&bytes, payload].concat()
}

/// Decodes a frame whose command section is `command`.
fn decode(command: &[u8]) -> Result<Command, FrameError> {
    let size = u32::try_from(command.len()).unwrap();
    let bytes = [&(size + 4).to_be_bytes(), &size.to_be_bytes(), command].concat();
    Frame::split(&bytes, MAX_FRAME_BYTES)?.unwrap().0.decode()
}

/// Returns commands that have every kind of field.
fn commands(number: u64, text: &str) -> Vec<Command> {
    let id =
        message!(command::MessageId { ledger: number.cast_signed(), entry: -1, ack_set: vec![number, 0] });
    vec![
        Command::Ping(command::Empty::default()),
        Command::Connect(message!(command::Connect {
            client_version: text.to_owned(),
            protocol_version: Some(-1)
        })),
        Command::Subscribe(message!(command::Subscribe {
            topic: text.to_owned(),
            request_id: number,
            durable: Some(false),
            start_message_id: Some(id.clone()),
        })),
        Command::Send(message!(command::Send { producer_id: number, highest_sequence_id: Some(number) })),
        Command::Message(message!(command::Message { message_id: id.clone(), ack_set: vec![number] })),
        Command::Ack(message!(command::Ack { is_cumulative: true, message_ids: vec![id; 2] })),
        Command::GetTopicsResponse(message!(command::GetTopicsResponse { topics: vec![text.to_owned(); 2] })),
        Command::EndTxn(message!(command::Request { request_id: number })),
    ]
}

#[test]
fn a_frame_has_the_documented_layout() {
    let (flow, mut bytes) =
        (Command::Flow(message!(command::Flow { consumer_id: 1, permits: 100 })), vec![0xaa]);
    flow.encode_frame(256, &mut bytes);
    assert_eq!(bytes, [0xaa, 0, 0, 1, 12, 0, 0, 0, 8, 0x08, 11, 0x5a, 4, 0x08, 1, 0x10, 100]);
}

#[test]
fn every_type_is_either_a_command_with_that_number_or_unsupported() {
    let mut supported = 0;
    for kind in 2..128_u8 {
        // The field's tag as a varint of two bytes, followed by an empty body.
        match decode(&[0x08, kind, kind << 3 | 0x82, kind >> 4, 0]) {
            Ok(command) => {
                assert_eq!(command.kind(), i32::from(kind));
                assert_eq!(decode(&encode(&command, &[])[8..]), Ok(command));
                supported += 1;
            }
            Err(error) => assert_eq!(error, FrameError::Unsupported { kind: kind.into(), request_id: None }),
        }
    }
    assert_eq!(supported, 61);
}

#[test]
fn an_unsupported_command_has_a_request_id_if_its_first_field_is_a_number() {
    for (body, request_id) in [([0x08, 9], Some(9)), ([0x0a, 0], None), ([0x10, 9], None)] {
        let command = [&[0x08, 58, 0xd2, 0x03, 2][..], &body].concat();
        assert_eq!(decode(&command), Err(FrameError::Unsupported { kind: 58, request_id }));
    }
}

#[test]
fn only_ping_and_pong_may_omit_their_body() {
    assert!(matches!(decode(&[0x08, 18]), Ok(Command::Ping(_))));
    assert!(matches!(decode(&[0x08, 19]), Ok(Command::Pong(_))));
    // No type, no body, the body of another type, and a truncated body.
    for command in [&[][..], &[0x08, 11], &[0x08, 10, 0x5a, 0], &[0x08, 11, 0x5a, 4, 0x08]] {
        assert!(matches!(decode(command), Err(FrameError::Command(_))), "{command:?}");
    }
}

#[test]
fn a_frame_is_returned_only_when_it_is_complete() {
    for command in commands(u64::MAX, "topic") {
        let first = encode(&command, b"payload");
        let stream = first.repeat(2);
        for end in 0..=stream.len() {
            assert_eq!(Frame::size(&stream[..end], first.len()), Ok((end >= 4).then_some(first.len())));
            let split = Frame::split(&stream[..end], first.len()).unwrap();
            let parts = split.map(|(frame, rest)| (frame.decode().unwrap(), frame.payload, rest));
            assert_eq!(
                parts,
                stream.get(first.len()..end).map(|rest| (command.clone(), &b"payload"[..], rest))
            );
        }
    }
}

#[test]
fn the_size_limit_is_checked_from_the_prefix() {
    assert!(Frame::split(&[0, 0, 0, 96], 100).unwrap().is_none());
    for (prefix, bytes) in [([0, 0, 0, 97], 101), ([0xff; 4], (1 << 32) + 3)] {
        assert_eq!(Frame::split(&prefix, 100).unwrap_err(), FrameError::TooLarge { bytes, max: 100 });
    }
}

#[test]
fn the_command_must_fit_in_its_frame() {
    for frame in [
        &[0, 0, 0, 0][..],
        &[0, 0, 0, 3, 0, 0, 0],
        &[0, 0, 0, 5, 0, 0, 0, 2, 0],
        &[0, 0, 0, 4, 255, 255, 255, 255],
    ] {
        let followed = [frame, &[0; 8]].concat();
        assert_eq!(Frame::split(&followed, 100).unwrap_err(), FrameError::CommandSize, "{frame:?}");
    }
}

#[test]
fn a_checksum_is_added_only_if_there_is_none() {
    let mut entry = Entry::new(Metadata::new("producer", 1, 2), b"hello").encode().unwrap();
    assert_eq!(with_checksum(&entry[6..]), entry);
    entry[2] ^= 1;
    assert!(matches!(with_checksum(&entry), Cow::Borrowed(same) if same == entry));
}

/// Reads `bytes` as a server does. Frames must lie within the input, and commands must survive a round trip.
fn read_all(mut bytes: &[u8]) {
    while let Ok(Some((frame, rest))) = Frame::split(bytes, MAX_FRAME_BYTES) {
        assert_eq!([frame.command, frame.payload, rest].concat(), bytes[8..]);
        assert!(with_checksum(frame.payload).ends_with(frame.payload));
        if let Ok(command) = frame.decode() {
            assert_eq!(decode(&encode(&command, &[])[8..]), Ok(command));
        }
        bytes = rest;
    }
}

proptest! {
    #[test]
    fn commands_round_trip(number: u64, text in ".{0,200}", payload in vec(any::<u8>(), 0..50)) {
        for command in commands(number, &text) {
            let bytes = encode(&command, &payload);
            let (frame, rest) = Frame::split(&bytes, bytes.len()).unwrap().unwrap();
            prop_assert_eq!((frame.decode(), frame.payload, rest.len()), (Ok(command), &payload[..], 0));
        }
    }

    #[test]
    fn arbitrary_bytes_are_read_safely(body in vec(any::<u8>(), 0..60), command_bytes in 0..64_u32) {
        read_all(&body);
        let size = u32::try_from(body.len()).unwrap() + 4;
        read_all(&[&size.to_be_bytes(), &command_bytes.to_be_bytes(), &body[..]].concat());
    }

    #[test]
    fn mutated_frames_are_read_safely(number: u64, changes in vec(any::<(prop::sample::Index, u8)>(), 1..4)) {
        for command in commands(number, "topic") {
            let mut bytes = encode(&command, b"payload").repeat(2);
            for (index, byte) in &changes {
                *index.get_mut(&mut bytes) = *byte;
            }
            read_all(&bytes);
        }
    }
}

/// The generated code is checked in, so that users do not have to build the generator.
#[test]
fn the_generated_code_is_current() {
    let (root, folder) = (std::path::Path::new(env!("CARGO_MANIFEST_DIR")), tempfile::tempdir().unwrap());
    let mut config = prost_build::Config::new();
    config.type_attribute(".", "#[non_exhaustive]").skip_debug([".folio.Connect", ".folio.AuthData"]);
    // prost omits these traits for messages that contain a list of messages.
    for message in [".folio.Producer", ".folio.Schema", ".folio.SchemaResponse"] {
        config.message_attribute(message, "#[derive(Eq, Hash)]");
    }
    let descriptors = protox::compile(["commands.proto"], [root.join("proto")]).unwrap();
    config.out_dir(folder.path()).compile_fds(descriptors).unwrap();
    let generated = std::fs::read_to_string(folder.path().join("folio.rs")).unwrap();
    let path = root.join("src/protocol/generated.rs");
    if std::env::var_os("FOLIO_GENERATE").is_some() {
        std::fs::write(&path, &generated).unwrap();
    }
    assert!(std::fs::read_to_string(path).unwrap() == generated, "set FOLIO_GENERATE=1 to update the code");
}
