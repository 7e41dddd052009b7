//! Tests of the stored cursor format, including corrupt input.

use folio_sync::Arc;

use super::*;
use crate::managed::LedgerSpan;

/// Returns closed ledgers 3 and 5, with 100,000 entries each, and open ledger 9.
fn ledger_spans() -> LedgerSpans {
    let closed = |ledger, base| LedgerSpan::closed(ledger, base, 100_000, 1, 1);
    LedgerSpans::new([closed(3, 0), closed(5, 100_000), LedgerSpan::open(9, 200_000)].map(Arc::new))
}

const END: i64 = 300_000;

fn acks(first: i64, acked: impl IntoIterator<Item = i64>) -> Acks {
    let mut acks = Acks::new(first);
    let spans = ledger_spans();
    for offset in acked {
        acks.ack(offset, spans.span_at(offset));
    }
    acks
}

fn head() -> CursorHead {
    let properties = |name: &str| Properties::from([(name.to_owned(), "ä".repeat(100))]);
    CursorHead {
        epoch: 70_000,
        revision: 12,
        first_unacked: (3, 17),
        properties: properties("its"),
        mark_properties: properties("the mark's"),
        pieces: 0,
    }
}

/// Returns the decoded head and the reassembled acknowledgement bytes that `changes` store.
fn read(changes: &[Change]) -> (CursorHead, Vec<u8>) {
    let value = |change: &Change| change.value.clone().expect("the change has a value");
    let first = value(&changes[0]);
    let (head, inline) = CursorHead::decode(&first).expect("the head is valid");
    let pieces = changes[1..=head.pieces].iter().flat_map(value);
    (head.clone(), inline.iter().copied().chain(pieces).collect())
}

#[track_caller]
fn assert_round_trips(acks: &Acks, offsets: std::ops::Range<i64>) {
    let (encoded, omitted) = encode_acks(acks.clone(), usize::MAX);
    assert_eq!(omitted, 0);
    let mut head = head();
    let changes = head.build_changes((7, "c"), Expected::Absent, &encoded, 0);
    let (decoded, encoded) = read(&changes);
    assert_eq!(decoded, head);

    let mut restored = Acks::new(acks.first_unacked());
    assert!(restore_acks(&mut restored, &ledger_spans(), END, &encoded));
    assert_eq!(
        (restored.first_unacked(), restored.individual_count()),
        (acks.first_unacked(), acks.individual_count())
    );
    for offset in offsets {
        assert_eq!(restored.is_acked(offset), acks.is_acked(offset), "{offset}");
        assert_eq!(restored.ack_set(offset), acks.ack_set(offset), "{offset}");
    }
}

#[test]
#[ignore = "slow"]
fn cursor_record_round_trips() {
    assert_round_trips(&acks(0, []), 0..10);
    assert_round_trips(&acks(5, [7]), 0..10);
    assert_round_trips(&acks(17, (20..250_000).filter(|n| n % 3 != 0)), 0..250_100);
    assert_round_trips(&acks(17, 20..250_000), 0..250_100);
    let mut partial = acks(0, [100_001]);
    for (offset, ack_set) in [(100_000, vec![5]), (7, vec![0, 1 << 63]), (200_003, vec![1])] {
        assert!(!partial.ack_batch_indexes(offset, &ack_set, ledger_spans().span_at(offset)));
    }
    assert_round_trips(&partial, 0..200_010);
}

#[test]
fn cursor_keys_round_trip() {
    for name in ["c", "a/b", "ä/0001/"] {
        assert_eq!(parse_cursor_key(&cursor_key(0xabc, name, 17)), Some((0xabc, 17, name)));
        assert!(cursor_key(u64::MAX, name, MAX_PIECES).starts_with(&cursor_key_prefix(u64::MAX)));
    }
    assert_eq!(parse_cursor_key("ledgers/a"), None);
}

#[test]
fn large_state_is_split_into_pieces_and_obsolete_ones_are_deleted() {
    let every_second = acks(0, (1..299_999).step_by(2).filter(|n| n % 1_000 != 1));
    let (encoded, _) = encode_acks(every_second, usize::MAX);
    let long: Vec<u8> = encoded.iter().copied().cycle().take(200_000).collect();
    let mut head = head();
    let changes = head.build_changes((7, "c"), Expected::Version(3), &long.clone().into(), 9);

    assert_eq!((head.pieces, changes.len()), (3, 10));
    assert!(
        changes.iter().all(|change| change.value.as_ref().is_none_or(|value| value.len() <= MAX_VALUE_BYTES))
    );
    assert!(changes[4..].iter().all(|change| change.value.is_none()));
    assert_eq!(read(&changes).1, long);
    let keys: Vec<_> = changes.iter().map(|change| parse_cursor_key(&change.key)).collect();
    assert_eq!(keys, (0..10).map(|piece| Some((7, piece, "c"))).collect::<Vec<_>>());
}

#[test]
fn acks_over_the_size_limit_are_omitted_and_counted() {
    let all = acks(0, (1..250_000).step_by(2));
    for max_bytes in [0, 100, 5_000, 20_000] {
        let (encoded, omitted) = encode_acks(all.clone(), max_bytes);
        assert!(encoded.len() <= max_bytes.max(2), "{} bytes", encoded.len());
        let mut restored = Acks::new(0);
        assert!(restore_acks(&mut restored, &ledger_spans(), END, &encoded));
        assert_eq!(restored.individual_count() + omitted, all.individual_count());
        assert!(
            (0..250_000).all(|offset| all.is_acked(offset) || !restored.is_acked(offset)),
            "an unacknowledged entry was restored as acknowledged"
        );
    }
}

#[test]
fn decoding_a_truncated_or_corrupt_value_does_not_panic() {
    let mut sample = acks(0, (1..400).filter(|n| n % 7 != 0));
    sample.ack_batch_indexes(0, &[6], ledger_spans().span_at(0));
    let (encoded, _) = encode_acks(sample, usize::MAX);
    let changes = head().build_changes((7, "c"), Expected::Any, &encoded, 0);
    let value = changes[0].value.clone().expect("the change has a value").to_vec();

    let restores = |value: &[u8]| {
        let Some((_, encoded)) = CursorHead::decode(value) else { return false };
        restore_acks(&mut Acks::new(0), &ledger_spans(), END, encoded)
    };
    assert!(restores(&value));
    let head_len = value.len() - encoded.len();
    for end in 0..value.len() {
        assert!(!restores(&value[..end]) || end == head_len, "{end} bytes");
    }

    for bit in 0..value.len() * 8 {
        let mut flipped = value.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let _is_valid = restores(&flipped);
    }
}

#[test]
fn acks_of_a_trimmed_ledger_are_not_applied_to_the_next() {
    let (stored, _) = encode_acks(acks(0, [7, 100_009]), usize::MAX);
    let trimmed = LedgerSpans::new([Arc::new(LedgerSpan::open(5, 100_000))]);
    let mut restored = Acks::new(100_000);
    assert!(restore_acks(&mut restored, &trimmed, END, &stored));
    let acked: Vec<_> = (100_000..100_020).filter(|&offset| restored.is_acked(offset)).collect();
    assert_eq!(acked, [100_009]);
}
