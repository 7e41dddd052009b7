//! Tests of `Acks` against a reference model.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

/// Returns the span that contains `offset`, out of nine closed ledgers of 100 entries and an open one.
fn span_of(offset: i64) -> LedgerSpan {
    let index = offset / 100;
    if index < 9 {
        LedgerSpan::closed(3 + 2 * index, index * 100, 100, 0, 1)
    } else {
        LedgerSpan::open(21, 900)
    }
}

fn ack_all(acks: &mut Acks, offsets: &[i64]) -> u64 {
    let positions: Vec<_> = offsets.iter().map(|&offset| span_of(offset).position(offset)).collect();
    AckGroup::split(&positions)
        .map(|group| acks.ack_group(&group, &span_of((group.min.ledger - 3) * 50)))
        .sum()
}

/// The reference model: a set of all acknowledged offsets.
#[derive(Default)]
struct ReferenceSet {
    acked: BTreeSet<i64>,
}

impl ReferenceSet {
    fn first_unacked(&self) -> i64 {
        (0..i64::MAX).find(|offset| !self.acked.contains(offset)).expect("the set is finite")
    }
}

#[derive(Clone, Debug)]
enum Step {
    One(i64),
    Before(i64),
    Many(Vec<i64>),
    BatchIndexes(i64, u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let offset = 0..1_200_i64;
    let step = prop_oneof![
        8 => offset.clone().prop_map(Step::One),
        1 => offset.clone().prop_map(Step::Before),
        2 => (offset.clone(), 1..150_i64).prop_map(|(first, count)| Step::Many((first..first + count).collect())),
        4 => (prop_oneof![0..20_i64, offset.clone()], proptest::collection::vec(0..12_i64, 0..20))
            .prop_map(|(base, near)| Step::Many(near.iter().map(|near| base + near).collect())),
        2 => (offset, any::<u64>()).prop_map(|(offset, unacked)| Step::BatchIndexes(offset, unacked & 0b111)),
    ];
    proptest::collection::vec(step, 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(folio_test_support::quick_or_long(16, 64)))]

    /// After any sequence of acknowledgements, the set, its first unacknowledged entry
    /// and its count match the model.
    #[test]
    fn acks_match_a_reference_set(steps in steps()) {
        let mut acks = Acks::new(0);
        let mut model = ReferenceSet::default();
        for step in steps {
            let previous = model.first_unacked();
            match step {
                Step::One(offset) => {
                    prop_assert_eq!(acks.ack(offset, &span_of(offset)), model.acked.insert(offset));
                }
                Step::Many(offsets) => {
                    let added = offsets.iter().filter(|offset| model.acked.insert(**offset)).count();
                    prop_assert_eq!(ack_all(&mut acks, &offsets), added as u64);
                }
                Step::Before(end) => {
                    let added = (0..end).filter(|&offset| model.acked.insert(offset)).count();
                    prop_assert_eq!(acks.ack_before(end), added as u64);
                }
                Step::BatchIndexes(offset, unacked) => {
                    let old_ack_set = acks.ack_set(offset).map_or(u64::MAX, |unacked| unacked[0]);
                    let is_last = old_ack_set & unacked == 0 && !model.acked.contains(&offset);
                    prop_assert_eq!(acks.ack_batch_indexes(offset, &[unacked], &span_of(offset)), is_last);
                    if is_last {
                        model.acked.insert(offset);
                    }
                }
            }

            let first_unacked = model.first_unacked();
            prop_assert_eq!(acks.first_unacked(), first_unacked);
            prop_assert!(previous <= first_unacked, "`first_unacked` decreased");
            prop_assert_eq!(acks.individual_count(), model.acked.range(first_unacked..).count() as u64);
            let end = model.acked.last().map_or(0, |last| last + 1);
            prop_assert!(acks.acked_end() >= end, "{} exceeds `acked_end` {}", end, acks.acked_end());
            prop_assert!(acks.chunks().all(|chunk| !chunk.acked.is_empty()), "empty chunks must be removed");
            prop_assert_eq!(acks.ack_set_bytes(), acks.batch_acks().len() * 8);
            prop_assert!(acks.batch_acks().all(|batch_ack| *batch_ack.ack_set != [0]));
        }

        let unacked: Vec<_> = (0..1_500).filter(|offset| !model.acked.contains(offset)).collect();
        for offset in 0..1_400 {
            prop_assert_eq!(acks.is_acked(offset), model.acked.contains(&offset));
            let next = unacked.partition_point(|&unacked| unacked < offset);
            prop_assert_eq!(acks.next_unacked(offset), unacked[next]);
            prop_assert_eq!(acks.unacked_before(offset), next as u64);
            let mask: Vec<_> = (offset..offset + 130).map(|offset| !acks.is_acked(offset)).collect();
            prop_assert_eq!(acks.unacked_mask(offset, 130), mask);
            for count in [0, 1, 7] {
                let last = (next + count).checked_sub(1).filter(|_| count > 0).map(|last| unacked[last]);
                let after = acks.offset_after_unacked(offset, count as u64);
                // The result may also skip acknowledged entries after the last counted one.
                let min = last.map_or(offset.max(acks.first_unacked()), |last| last + 1);
                prop_assert!(
                    min <= after && after <= unacked[next + count],
                    "{} after {}: {}", count, offset, after
                );
            }
        }

        let mut restored = Acks::new(acks.first_unacked());
        for chunk in acks.chunks() {
            restored.restore(
                &span_of(chunk.base),
                1_150,
                chunk.high_bits,
                chunk.acked.clone().flush_to_bitmap().clone(),
            );
        }
        for offset in 0..1_400 {
            let is_restored = offset < acks.first_unacked() || offset < 1_150;
            prop_assert_eq!(restored.is_acked(offset), is_restored && acks.is_acked(offset));
        }
        let ahead = (restored.first_unacked()..1_400).filter(|&offset| restored.is_acked(offset)).count();
        prop_assert_eq!(restored.individual_count(), ahead as u64);
    }
}

#[test]
fn entry_ids_beyond_32_bits_can_be_acked() {
    let span = LedgerSpan::open(1, 10);
    let far = 10 + (5_i64 << 32);
    let mut acks = Acks::new(10);
    for offset in [far, far - 1, far + 1] {
        assert!(acks.ack(offset, &span) && !acks.ack(offset, &span));
    }
    assert_eq!((acks.individual_count(), acks.chunks().len()), (3, 2));
    assert_eq!(acks.next_unacked(far - 1), far + 2);
    assert_eq!(acks.ack_before(far - 1), (far - 11).cast_unsigned());
    assert_eq!((acks.first_unacked(), acks.individual_count(), acks.chunks().len()), (far + 2, 0, 0));
}

#[test]
fn groups_end_at_chunk_boundaries() {
    let span = LedgerSpan::open(1, 0);
    let boundary = 1 << 32;
    let mut acks = Acks::new(boundary - 2);
    let positions = [3, -1, 0, -2, -3, 3].map(|near| span.position(boundary + near));
    assert_eq!(AckGroup::split(&positions).map(|group| acks.ack_group(&group, &span)).sum::<u64>(), 4);
    assert_eq!((acks.first_unacked(), acks.individual_count()), (boundary + 1, 1));
    assert!(acks.is_acked(boundary + 3));
}

#[test]
fn run_just_after_the_first_unacked_entry_leaves_it_unacked() {
    let mut acks = Acks::new(10);
    assert_eq!(ack_all(&mut acks, &[11, 12, 13]), 3);
    assert_eq!((acks.first_unacked(), acks.next_unacked(11)), (10, 14));
}
