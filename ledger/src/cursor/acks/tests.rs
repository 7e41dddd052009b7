//! Tests of `Acks` against a reference model.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

/// Returns the span that contains `offset`, out of nine closed ledgers of 100 entries and an open one.
fn segment(offset: i64) -> LedgerSpan {
    let at = offset / 100;
    if at < 9 { LedgerSpan::closed(3 + 2 * at, at * 100, 100, 0, 1) } else { LedgerSpan::open(21, 900) }
}

/// The reference model: a set of all acknowledged offsets.
#[derive(Default)]
struct Plain {
    deleted: BTreeSet<i64>,
}

impl Plain {
    fn first_left(&self) -> i64 {
        (0..i64::MAX).find(|offset| !self.deleted.contains(offset)).expect("the set is finite")
    }
}

#[derive(Clone, Debug)]
enum Step {
    One(i64),
    Before(i64),
    Run(i64, i64),
    Part(i64, u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let offset = 0..1_200_i64;
    let step = prop_oneof![
        8 => offset.clone().prop_map(Step::One),
        1 => offset.clone().prop_map(Step::Before),
        2 => (offset.clone(), 1..150_i64).prop_map(|(first, count)| Step::Run(first, count)),
        2 => (offset, any::<u64>()).prop_map(|(offset, left)| Step::Part(offset, left & 0b111)),
    ];
    proptest::collection::vec(step, 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// 4.9, I53, I56, I61: after any sequence of acknowledgements, the set, its first unacknowledged entry
    /// and its count match the model.
    #[test]
    fn deleted_entries_are_those_of_a_plain_set(steps in steps()) {
        let (mut acks, mut plain) = (Acks::new(0), Plain::default());
        for step in steps {
            let before = plain.first_left();
            match step {
                Step::One(offset) => {
                    prop_assert_eq!(acks.ack(offset, &segment(offset)), plain.deleted.insert(offset));
                }
                Step::Run(first, count) => {
                    let mut first_of = first;
                    while first_of < first + count {
                        // Split the run at ledger boundaries.
                        let end = segment(first_of).end().min(first + count);
                        let fresh = (first_of..end).filter(|&offset| plain.deleted.insert(offset)).count();
                        let run = usize::try_from(end - first_of).unwrap();
                        prop_assert_eq!(acks.ack_range(first_of, run, &segment(first_of)), fresh as u64);
                        first_of = end;
                    }
                }
                Step::Before(end) => {
                    let fresh = (0..end).filter(|&offset| plain.deleted.insert(offset)).count();
                    prop_assert_eq!(acks.ack_before(end), fresh as u64);
                }
                Step::Part(offset, left) => {
                    let was = acks.ack_set(offset).map_or(u64::MAX, |left| left[0]);
                    let is_last = was & left == 0 && !plain.deleted.contains(&offset);
                    prop_assert_eq!(acks.ack_batch_indexes(offset, &[left], &segment(offset)), is_last);
                    if is_last {
                        plain.deleted.insert(offset);
                    }
                }
            }
            let first_left = plain.first_left();
            prop_assert_eq!(acks.first_unacked(), first_left);
            prop_assert!(before <= first_left, "`first_unacked` decreased");
            prop_assert_eq!(acks.individual_count(), plain.deleted.range(first_left..).count() as u64);
            let end = plain.deleted.last().map_or(0, |last| last + 1);
            prop_assert!(acks.acked_end() >= end, "{} exceeds `acked_end` {}", end, acks.acked_end());
            prop_assert!(acks.chunks().all(|chunk| !chunk.acked.is_empty()), "empty chunks must be removed");
            prop_assert!(acks.batch_acks().all(|part| *part.ack_set != [0]));
        }
        let left: Vec<_> = (0..1_500).filter(|offset| !plain.deleted.contains(offset)).collect();
        for offset in 0..1_400 {
            prop_assert_eq!(acks.is_acked(offset), plain.deleted.contains(&offset));
            let next = left.partition_point(|&left| left < offset);
            prop_assert_eq!(acks.next_unacked(offset), left[next]);
            let is_left: Vec<_> = (offset..offset + 130).map(|offset| !acks.is_acked(offset)).collect();
            prop_assert_eq!(acks.unacked_mask(offset, 130), is_left);
            for count in [0, 1, 7] {
                let last = (next + count).checked_sub(1).filter(|_| count > 0).map(|last| left[last]);
                let after = acks.offset_after_unacked(offset, count as u64);
                // The result may also skip acknowledged entries after the last counted one.
                let least = last.map_or(offset.max(acks.first_unacked()), |last| last + 1);
                prop_assert!(
                    least <= after && after <= left[next + count],
                    "{} after {}: {}", count, offset, after
                );
            }
        }
        let mut again = Acks::new(acks.first_unacked());
        for chunk in acks.chunks() {
            again.restore(
                &segment(chunk.base),
                1_150,
                chunk.high_bits,
                chunk.acked.clone().flush_to_bitmap().clone(),
            );
        }
        for offset in 0..1_400 {
            let is_kept = offset < acks.first_unacked() || offset < 1_150;
            prop_assert_eq!(again.is_acked(offset), is_kept && acks.is_acked(offset));
        }
        let ahead = (again.first_unacked()..1_400).filter(|&offset| again.is_acked(offset)).count();
        prop_assert_eq!(again.individual_count(), ahead as u64);
    }
}

#[test]
fn entries_beyond_four_billion_are_as_others() {
    let segment = LedgerSpan::open(1, 10);
    let far = 10 + (5_i64 << 32);
    let mut acks = Acks::new(10);
    for offset in [far, far - 1, far + 1] {
        assert!(acks.ack(offset, &segment) && !acks.ack(offset, &segment));
    }
    assert_eq!((acks.individual_count(), acks.chunks().len()), (3, 2));
    assert_eq!(acks.next_unacked(far - 1), far + 2);
    assert_eq!(acks.ack_before(far - 1), (far - 11).cast_unsigned());
    assert_eq!((acks.first_unacked(), acks.individual_count(), acks.chunks().len()), (far + 2, 0, 0));
}

#[test]
fn run_just_after_the_first_unacked_entry_leaves_it_unacked() {
    let mut acks = Acks::new(10);
    assert_eq!(acks.ack_range(11, 3, &segment(11)), 3);
    assert_eq!((acks.first_unacked(), acks.next_unacked(11)), (10, 14));
}
