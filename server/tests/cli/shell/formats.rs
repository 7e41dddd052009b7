//! `folio consume` on the entries that other clients write: batched, compressed, chunked and encrypted.

use std::io::Write;

use folio_wire::protocol::with_checksum;
use folio_wire::{BatchMessage, Entry, Metadata};
use ruzstd::encoding::{CompressionLevel, compress_to_vec};
use serde_json::json;

use super::support::Shell;

fn metadata() -> Metadata<'static> {
    Metadata::new("other", 0, 1_790_000_000_000)
}

fn compress(codec: i32, plain: &[u8]) -> Vec<u8> {
    match codec {
        1 => lz4_flex::block::compress(plain),
        2 => {
            // Like the Java client, flush the stream without ending it.
            let mut encoder = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::default());
            encoder.write_all(plain).and_then(|()| encoder.flush()).unwrap();
            encoder.get_ref().clone()
        }
        3 => compress_to_vec(plain, CompressionLevel::Fastest),
        4 => snap::raw::Encoder::new().compress_vec(plain).unwrap(),
        _ => plain.to_vec(),
    }
}

fn batch(codec: i32, messages: &[BatchMessage<'_>]) -> Vec<u8> {
    let mut plain = Vec::new();
    for message in messages {
        message.encode_into(&mut plain).unwrap();
    }
    let mut metadata = metadata();
    metadata.messages_in_batch = Some(messages.len().try_into().unwrap());
    (metadata.compression, metadata.uncompressed_bytes) = (codec, plain.len().try_into().unwrap());
    Entry::new(metadata, &compress(codec, &plain)).encode().unwrap()
}

/// Compresses a message with LZ4 and splits it into three entries.
fn chunks(uuid: &str, plain: &[u8]) -> [Vec<u8>; 3] {
    let whole = compress(1, plain);
    let mut pieces = whole.chunks(whole.len().div_ceil(3));
    [0, 1, 2].map(|index| {
        let mut metadata = metadata();
        (metadata.compression, metadata.uncompressed_bytes) = (1, plain.len().try_into().unwrap());
        (metadata.chunk_uuid, metadata.chunk_id, metadata.chunks) = (Some(uuid), Some(index), Some(3));
        metadata.chunked_bytes = Some(whole.len().try_into().unwrap());
        Entry::new(metadata, pieces.next().unwrap()).encode().unwrap()
    })
}

fn plain(payload: &[u8]) -> Vec<u8> {
    Entry::new(metadata(), payload).encode().unwrap()
}

#[test]
fn batches_are_split_with_every_codec() {
    let shell = Shell::new();
    let long = "compressible ".repeat(100);
    let messages = [BatchMessage::new(long.as_bytes()), BatchMessage::new(b"short")];
    shell.publish(&[0, 1, 2, 3, 4].map(|codec| batch(codec, &messages)));
    assert_eq!(shell.consume("-n 10"), format!("{long}\nshort\n").repeat(5).as_bytes());
}

#[test]
fn batched_messages_have_their_own_metadata() {
    let shell = Shell::new();
    let [mut keyed, mut compacted, mut null] = [&b"a"[..], b"", b""].map(BatchMessage::new);
    (keyed.partition_key, keyed.partition_key_is_base64, keyed.event_time_ms) =
        (Some(&b"/w=="[..]), true, Some(5));
    keyed.properties = (&[("colour", "red")]).into();
    (compacted.compacted_out, null.null_value) = (true, true);
    shell.publish(&[batch(0, &[keyed, compacted, null])]);
    let records = shell.consume_json("-n 2");
    let expected = json!({
        "topic": "persistent://public/default/t", "id": records[1]["id"], "batch_index": 0,
        "producer": "other", "publish_time_ms": 1_790_000_000_000_u64, "event_time_ms": 5,
        "redelivery_count": 0, "key_base64": "/w==", "properties": {"colour": "red"}, "payload": "a",
    });
    assert_eq!(records[0], expected);
    assert_eq!((&records[1]["batch_index"], records[1].get("payload")), (&json!(2), Some(&json!(null))));
}

#[test]
fn properties_that_are_not_text_are_also_in_base64() {
    let shell = Shell::new();
    let mut message = BatchMessage::new(b"a");
    message.properties = (&[("raw", "?"), ("text", "b")]).into();
    let mut payload = Vec::new();
    message.encode_into(&mut payload).unwrap();
    *payload.iter_mut().find(|byte| **byte == b'?').unwrap() = 0xff;

    let mut metadata = metadata();
    metadata.messages_in_batch = Some(1);
    shell.publish(&[Entry::new(metadata, &payload).encode().unwrap()]);
    assert_eq!(shell.consume_json("-n 1")[0]["properties_base64"], json!({ "cmF3": "/w==" }));
}

#[test]
fn count_within_a_batch_acknowledges_only_the_printed_messages() {
    let shell = Shell::new();
    let lines: Vec<_> = (0..70).map(|number| format!("{number}\n")).collect();
    let messages: Vec<_> = lines.iter().map(|line| BatchMessage::new(line.trim_end().as_bytes())).collect();
    shell.publish(&[batch(0, &messages), plain(b"next")]);
    for range in [0..2, 2..66, 66..70] {
        assert_eq!(shell.consume(&format!("-s keep -n {}", range.len())), lines[range].concat().as_bytes());
    }
    assert_eq!(shell.consume("-s keep -n 1"), b"next\n");
}

#[test]
fn interleaved_and_repeated_chunks_are_joined_and_all_acknowledged() {
    let shell = Shell::new();
    let ([a0, a1, a2], [b0, b1, b2]) =
        (chunks("a", b"the first message"), chunks("b", b"the second message"));
    shell.publish(&[a0.clone(), b0, a0, a1.clone(), b1, a1, a2, b2, plain(b"next")]);
    assert_eq!(shell.consume("-s keep -n 2"), b"the first message\nthe second message\n");
    assert_eq!(shell.consume("-s keep -n 1"), b"next\n");
    let topic = shell.runtime.block_on(shell.server.broker().existing_topic("t")).unwrap();
    folio_test_support::wait_until("the backlog is empty", || topic.subscriptions()[0].backlog == 0);
}

#[test]
fn message_without_its_first_chunk_is_skipped_with_a_warning() {
    let shell = Shell::new();
    let [_, second, third] = chunks("a", b"an incomplete message");
    shell.publish(&[second, third, plain(b"next")]);
    let (code, output, error) = shell.run("consume t -s keep -n 1", b"");
    assert_eq!((code, &output[..]), (0, &b"next\n"[..]));
    assert!(error.contains("chunked message \"a\"") && error.ends_with("chunk 0 is missing\n"), "{error}");
}

#[test]
fn undecodable_message_is_reported_and_not_acknowledged() {
    // The required metadata, followed by an empty element of field 13, `encryption_keys`.
    let encrypted = with_checksum(b"\0\0\0\x09\x0a\x01p\x10\0\x18\x01\x6a\0ciphertext").into_owned();
    let compressed = |codec, stated, payload: &[u8]| {
        let mut metadata = metadata();
        (metadata.compression, metadata.uncompressed_bytes) = (codec, stated);
        Entry::new(metadata, payload).encode().unwrap()
    };
    for (entry, cause) in [
        (encrypted, "is encrypted"),
        (compressed(3, 4, b"junk"), "invalid ZSTD data"),
        (compressed(2, 4, &compress(2, b"longer")), "does not have the stated 4 bytes"),
        (compressed(1, u32::MAX, b"bomb"), "above the limit"),
        (compressed(9, 4, b"what"), "unknown compression type 9"),
    ] {
        let shell = Shell::new();
        shell.publish(&[plain(b"before"), entry, plain(b"after")]);
        for expected in [&b"before\n"[..], b""] {
            let (code, output, error) = shell.run("consume t -s keep --idle-timeout 60", b"");
            assert_eq!((code, &output[..]), (1, expected), "{error}");
            assert!(error.contains(cause) && error.ends_with("it was not acknowledged\n"), "{error}");
        }
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: reads /proc")]
fn json_is_written_without_being_held_in_memory() {
    use std::io::Read;

    const BYTES: usize = 32 << 20;
    let shell = Shell::new();
    shell.publish(&[batch(1, &[BatchMessage::new(&vec![0; BYTES])])]);
    let mut child = shell.command("consume t --from earliest --json -n 1").spawn().unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0; 1_000]).unwrap();
    let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
    child.kill().and_then(|()| child.wait()).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
    // Each byte takes six in JSON.
    assert!(peak.unwrap().parse::<usize>().unwrap() << 10 < 5 * BYTES, "{status}");
}
