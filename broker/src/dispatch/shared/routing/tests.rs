//! Tests the routing types, several of them by comparing random operations against a simple model.

use std::collections::btree_map::OccupiedEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault};

use bytes::Bytes;
use folio_ledger::Position;
use folio_test_support::Random;
use folio_wire::{Entry, Metadata};

use super::delayed::RUN_LEN;
use super::*;
use crate::options::{KeyShared, PayloadFormat};
use crate::util::hash::murmur3_32;

fn at(entry: u64) -> Position {
    Position { ledger: 3, entry: entry.cast_signed() }
}

fn entry_info(messages: u32) -> EntryInfo {
    EntryInfo { messages, ..EntryInfo::default() }
}

/// Entries are dequeued in position order, and none overtakes an entry that needs a replay.
#[test]
fn dispatch_queue_matches_an_ordered_model() {
    for seed in 0..60 {
        let (mut random, mut queue, mut model) =
            (Random::new(seed), DispatchQueue::default(), BTreeMap::new());
        for _ in 0..300 {
            let entry = random.below(60_u64);
            match random.below(6) {
                0..3 if !model.contains_key(&entry) => {
                    let payload = (random.below(3) > 0).then(|| Bytes::from_static(b"here"));
                    let queued = QueuedEntry {
                        position: at(entry),
                        info: entry_info(1),
                        payload,
                        was_delivered: false,
                        was_read: false,
                    };
                    queue.push(queued.clone());
                    model.insert(entry, queued);
                }
                3 => {
                    let first = model.first_entry().filter(|first| first.get().payload.is_some());
                    assert_eq!(queue.pop(), first.map(OccupiedEntry::remove));
                }
                4 => assert_eq!(queue.remove(at(entry)), model.remove(&entry)),
                5 if random.below(4) == 0 => {
                    let extracted: Vec<_> =
                        model.extract_if(.., |id, _| id % 3 == 0).map(|(_, extracted)| extracted).collect();
                    assert_eq!(queue.extract(|queued| queued.position.entry % 3 == 0), extracted);
                }
                _ => {
                    let missing = model.values().take_while(|queued| queued.payload.is_none());
                    assert!(queue.leading_replays().eq(missing));
                    assert_eq!(queue.find(at(entry)).map(|found| &*found), model.get(&entry));
                }
            }
            assert_eq!(queue.is_empty(), model.is_empty());
        }
        assert!(queue.take().iter().eq(model.values()));
    }
}

/// Each pending entry belongs to one consumer and is removed once, however often it is acknowledged.
#[test]
fn pending_acks_match_a_model() {
    for seed in 0..40 {
        let (mut random, mut pending) = (Random::new(seed), PendingAcks::default());
        let mut model: BTreeMap<Position, (ConsumerIndex, EntryInfo)> = BTreeMap::new();
        for step in 0..2_000 {
            // Positions are mostly close together and unordered. Some are far ahead or in the next ledger.
            let offset = [0, 0, 0, 0, 0, 10_000, 20_000, 500_000][random.below(8_usize)];
            let entry = step / 10 + random.below(100) + offset;
            let ledger = 3 + step / 100 + random.below(20) / 19;
            let (position, consumer) = (Position { ledger, entry }, random.below::<ConsumerIndex>(4));
            match random.below(16) {
                0..8 if !model.contains_key(&position) => {
                    pending.add(position, consumer, entry_info(5));
                    model.insert(position, (consumer, entry_info(5)));
                }
                8..13 => assert_eq!(pending.remove(position), model.remove(&position)),
                13 | 14 => {
                    let remaining = random.below(6_u32);
                    let acked = model.get_mut(&position).map(|(consumer, info)| {
                        let acked = info.messages.saturating_sub(remaining);
                        info.messages -= acked;
                        (*consumer, acked)
                    });
                    assert_eq!(pending.set_remaining(position, remaining), acked);
                }
                15 if random.below(10) == 0 => {
                    let expected = model
                        .iter()
                        .filter(|(_, (holder, _))| *holder == consumer)
                        .map(|(position, _)| *position);
                    let expected: Vec<_> = expected.collect();
                    assert_eq!(pending.positions_of(&[consumer]), expected);
                    for position in expected {
                        assert_eq!(pending.remove(position), model.remove(&position));
                    }
                }
                _ => assert_eq!(
                    pending.consumer_of(position),
                    model.get(&position).map(|(consumer, _)| *consumer)
                ),
            }
        }
    }
}

#[test]
fn evenly_spaced_positions_are_spread_over_hash_buckets() {
    for distance in [1, 3, 64, 1 << 10, 1 << 16, 1 << 20] {
        let bucket = |n: u64| {
            BuildHasherDefault::<pending_acks::PositionHasher>::default().hash_one(at(n * distance)) & 0xffff
        };
        let buckets = (0..10_000).map(bucket).collect::<BTreeSet<_>>().len();
        assert!(buckets > 5_000, "only {buckets} buckets used at a distance of {distance}");
    }
}

/// A consumer holds a hash until all of its entries with that hash are acknowledged.
#[test]
fn hash_is_held_by_one_consumer_until_all_claims_are_released() {
    let mut hashes = UnackedHashes::new();
    assert!(hashes.try_claim(7, 1) && hashes.try_claim(7, 1) && hashes.try_claim(8, 2));
    assert!(!hashes.try_claim(7, 2), "another consumer holds the hash");
    assert_eq!((hashes.holder(7), hashes.holder(9)), (Some(1), None));
    assert!(!hashes.release(7));
    assert!(!hashes.try_claim(7, 2));
    assert!(hashes.release(7), "the last claim should release the hash");
    assert!(hashes.try_claim(7, 2));
    assert_eq!(hashes.holder(7), Some(2));
}

fn owners(selector: &HashSelector) -> Vec<Option<ConsumerIndex>> {
    (0..=u16::MAX).map(|hash| selector.owner(hash)).collect()
}

/// Hashes move only to a joining consumer or from a leaving one, even if ring points collide.
#[test]
fn join_or_leave_moves_no_hash_between_other_consumers() {
    for (seed, max) in [(0, 6), (1, 40), (2, 700)] {
        let (mut random, mut selector, mut attached) =
            (Random::new(seed), HashSelector::new(), BTreeSet::new());
        let mut before = owners(&selector);
        for round in 0..30 {
            // The owners come from the ring in some rounds, and from a new or updated table in the others.
            if round % 10 == 0 {
                selector.shrink();
            } else {
                selector.expect_lookups(1_000);
            }
            let consumer = random.below::<ConsumerIndex>(max);
            let joins = attached.insert(consumer);
            if joins {
                // Many consumers share a name.
                let previous_owners =
                    selector.add_to_ring(consumer, if consumer % 3 == 0 { "same" } else { "other" });
                let after = owners(&selector);
                let lost = before.iter().zip(&after).filter(|(before, after)| before != after);
                assert_eq!(lost.filter_map(|(before, _)| *before).collect::<BTreeSet<_>>(), previous_owners);
            } else {
                attached.remove(&consumer);
                selector.remove(consumer);
            }
            let after = owners(&selector);
            for (before, after) in before.iter().zip(&after).filter(|(before, after)| before != after) {
                assert_eq!(if joins { *after } else { *before }, Some(consumer));
            }
            assert!(
                after.iter().all(|owner| owner.is_some() != attached.is_empty()),
                "a non-empty ring must cover every hash"
            );
            before = after;
        }
    }
}

/// Consumers own roughly equal shares of the hashes, and one that rejoins gets its hashes back, except where
/// its points collide with those of another consumer.
#[test]
fn consumers_have_similar_shares_and_regain_them_when_they_rejoin() {
    for count in [20, 1_000] {
        let mut selector = HashSelector::new();
        for consumer in 0..count {
            selector.add_to_ring(consumer, &format!("consumer {consumer}"));
        }
        let mut shares = vec![0; usize::from(count)];
        let before = owners(&selector);
        before.iter().flatten().for_each(|consumer| shares[usize::from(*consumer)] += 1);
        let even = (1 << 16) / i32::from(count);
        let (min, max) = (shares.iter().min().copied(), shares.iter().max().copied());
        // With 1,000 consumers most points collide, which favours those that joined first.
        let factor = if count > 20 { 3 } else { 2 };
        assert!(
            min > Some(even / 4) && max < Some(even * factor),
            "shares range from {min:?} to {max:?}, expected about {even}"
        );
        selector.remove(3);
        selector.add_to_ring(3, "consumer 3");
        let moved: Vec<_> = before.iter().zip(owners(&selector)).filter(|(old, new)| *old != new).collect();
        assert!(moved.iter().all(|(old, _)| **old == Some(3)), "only its own hashes may move");
        // With 20 consumers, 3% of the points collide.
        assert!(
            count > 20 || moved.len() * 10 < usize::try_from(shares[3]).unwrap(),
            "{} moved",
            moved.len()
        );
    }
}

/// Other hashes have no owner.
#[test]
fn sticky_consumers_own_exactly_their_requested_ranges() {
    let mut selector = HashSelector::new();
    selector.add_sticky(0, &[0..=9, 20..=29]);
    selector.add_sticky(1, &[10..=19]);
    assert_eq!([5, 15, 25, 30].map(|hash| selector.owner(hash)), [Some(0), Some(1), Some(0), None]);
    selector.remove(0);
    selector.shrink();
    assert_eq!([5, 15, 25, 30].map(|hash| selector.owner(hash)), [None, Some(1), None, None]);
}

/// Each delayed entry is returned once, in delivery-time order. Out-of-order insertion is detected.
#[test]
fn delayed_entries_are_returned_in_delivery_time_order() {
    for seed in 0..100 {
        let (mut random, mut delayed) = (Random::new(seed), DelayedEntries::default());
        let (mut model, mut entry) = (BTreeSet::new(), 0);
        for now in 0..300 {
            for _ in 0..random.below(3) {
                let due = now + random.below(40);
                delayed.add(due, at(entry), entry_info(1));
                model.insert((due, at(entry)));
                entry += 1;
            }
            assert_eq!(delayed.next_due_ms(), model.first().map(|(due, _)| *due));
            if random.below(5) == 0 {
                while let Some((position, _)) = delayed.take_due(now) {
                    assert_eq!(
                        model.pop_first().map(|(due, expected)| (due <= now, expected)),
                        Some((true, position))
                    );
                }
                assert!(model.first().is_none_or(|(due, _)| *due > now));
            }
            if random.below(50) == 0 {
                delayed.remove_if(&(at(0)..=at(entry)), |position| position < at(entry / 2));
                model.retain(|(_, position)| *position >= at(entry / 2));
            }
            assert_eq!(delayed.len(), model.len());
        }
    }
    let mut fixed_delay = DelayedEntries::default();
    (0..10).for_each(|n| fixed_delay.add(n, at(n), entry_info(1)));
    assert!(fixed_delay.is_in_order());
    fixed_delay.add(3, at(10), entry_info(1));
    assert!(!fixed_delay.is_in_order());
}

/// Enough entries for several runs, with extreme values in each field, come back as a sorted map returns them.
#[test]
fn encoded_delayed_entries_match_a_sorted_map() {
    for seed in 0..8 {
        let mut random = Random::new(seed);
        let mut delayed = DelayedEntries::default();
        let mut model = BTreeMap::new();

        for step in 0..6 * i64::try_from(RUN_LEN).unwrap() {
            let times = [0, 5, random.below(100_000), u64::MAX - random.below(2)];
            let due_ms = random.pick(times).unwrap();
            let ledger = random.pick([step / 700, step / 700, i64::MAX, i64::MIN]).unwrap();
            let position = Position { ledger, entry: random.pick([step, i64::MAX - step]).unwrap() };
            let (bytes, rounded) = random
                .pick([(0, 1), (1, 1), (100, 128), (128, 128), (129, 256), (u32::MAX, 1 << 31)])
                .unwrap();
            let hash = random.pick([NO_HASH, 1, u16::MAX]).unwrap();
            let info =
                EntryInfo { hash, messages: 7, bytes, redeliveries: random.pick([0, 1, u32::MAX]).unwrap() };
            delayed.add(due_ms, position, info);
            model.insert((due_ms, position), EntryInfo { messages: 1, bytes: rounded, ..info });

            match random.below(1_000) {
                0 => {
                    let end = Position { ledger: step / 1_400, entry: step / 2 };
                    delayed.remove_before(end);
                    model.retain(|(_, position), _| *position >= end);
                }
                1 => {
                    let range = Position { ledger: step / 1_400, entry: 0 }..=position;
                    delayed.remove_if(&range, |position| position.entry % 5 == 0);
                    model.retain(|(_, position), _| !range.contains(position) || position.entry % 5 != 0);
                }
                2 if seed == 0 => {
                    delayed.make_all_due();
                    model = model.into_iter().map(|((_, position), info)| ((0, position), info)).collect();
                }
                3..200 => {
                    let first = model.pop_first().map(|((_, position), info)| (position, info));
                    assert_eq!(delayed.take_due(u64::MAX), first);
                }
                _ => {}
            }
            assert_eq!(delayed.len(), model.len());
            assert_eq!(delayed.next_due_ms(), model.keys().next().map(|(due_ms, _)| *due_ms));
        }

        assert!(model.len() > RUN_LEN);
        for ((due_ms, position), info) in model {
            assert_eq!(delayed.take_due(due_ms), Some((position, info)));
        }
        delayed.shrink();
        assert_eq!((delayed.len(), delayed.memory_bytes()), (0, 0));
    }
}

#[test]
fn a_delayed_entry_takes_less_than_ten_bytes_and_frees_them_when_it_is_due() {
    const ENTRIES: usize = 100 * RUN_LEN;
    const DAY_MS: u64 = 86_400_000;
    let mut random = Random::new(0);
    let mut delayed = DelayedEntries::default();
    for entry in 0..ENTRIES as u64 {
        delayed.add(random.below(DAY_MS), at(entry), EntryInfo { hash: 1, ..entry_info(1) });
    }
    let full_bytes = delayed.memory_bytes();
    assert!(full_bytes < 10 * ENTRIES, "{full_bytes} bytes");

    while delayed.take_due(DAY_MS / 10 * 9).is_some() {}
    assert!(delayed.memory_bytes() < full_bytes / 3, "{} bytes", delayed.memory_bytes());
}

/// The lowest priority level is served round-robin, and higher levels only while it has no ready consumer.
#[test]
fn round_robin_serves_the_lowest_ready_priority_level() {
    let mut round_robin = PriorityRoundRobin::default();
    for (priority, consumer) in [(1, 5), (0, 1), (0, 2), (0, 3), (1, 6), (0, 2)] {
        round_robin.insert(priority, consumer);
    }
    let mut ready = BTreeSet::from([1, 2, 3, 5, 6]);
    let turns = |count: usize, ready: &BTreeSet<ConsumerIndex>, round_robin: &mut PriorityRoundRobin| {
        let turn = |_| {
            let consumer = round_robin.next(|consumer| ready.contains(&consumer));
            round_robin.advance();
            consumer.unwrap_or(0)
        };
        (0..count).map(turn).collect::<Vec<_>>()
    };
    assert_eq!(turns(4, &ready, &mut round_robin), [1, 2, 3, 1]);
    ready.remove(&2);
    assert_eq!(turns(3, &ready, &mut round_robin), [3, 1, 3]);
    ready = BTreeSet::from([5, 6]);
    assert_eq!(turns(3, &ready, &mut round_robin), [5, 6, 5]);
    round_robin.insert(0, 2);
    round_robin.retain(|consumer| consumer != 5);
    ready.insert(2);
    assert_eq!(turns(2, &ready, &mut round_robin), [2, 2]);
    ready.remove(&2);
    assert_eq!(turns(2, &ready, &mut round_robin), [6, 6]);
    assert_eq!(turns(1, &BTreeSet::new(), &mut round_robin), [0], "no consumer is ready");
}

/// An entry's key is its ordering key, else its decoded partition key, else its producer name and sequence
/// ID. The hash is never 0.
#[test]
fn key_is_the_ordering_key_then_partition_key_then_producer_and_sequence() {
    let sticky = KeyShared { is_sticky: true, ..KeyShared::default() };
    let mut parser = RoutingParser::new(PayloadFormat::Entries, Some(sticky), false);
    let mut hash = |change: &dyn Fn(&mut Metadata<'static>)| {
        let mut metadata = Metadata::new("shop", 7, 0);
        change(&mut metadata);
        parser.parse(&Entry::new(metadata, b"").encode().expect("the entry should encode")).hash
    };
    let key_hash = |key: &[u8]| u16::try_from(murmur3_32(key) & 0x7fff_ffff & 0xffff).unwrap().max(1);
    assert_eq!(hash(&|_| ()), key_hash(b"shop-7"));
    assert_eq!(hash(&|metadata| metadata.partition_key = Some(b"a key")), key_hash(b"a key"));
    let encoded = |text: &'static [u8]| {
        move |metadata: &mut Metadata<'static>| {
            (metadata.partition_key, metadata.partition_key_is_base64) = (Some(text), true);
        }
    };
    for (text, key) in [
        (&b"YSBrZXk="[..], &b"a key"[..]),
        (b"YSBrZXk", b"a key"),
        (b"/+8=", b"\xff\xef"),
        (b"", b""),
        (b"YR===", b"a"),
        (b"Y", b"Y"),
        (b"YQ==YQ", b"YQ==YQ"),
    ] {
        assert_eq!(hash(&encoded(text)), key_hash(key), "{text:?}");
    }
    assert_eq!(hash(&encoded(b"no base64")), key_hash(b"no base64"));
    let both = |metadata: &mut Metadata<'static>| {
        (metadata.partition_key, metadata.ordering_key) = (Some(&b"a key"[..]), Some(&b"another"[..]));
    };
    assert_eq!(hash(&both), key_hash(b"another"));
    assert_eq!(parser.parse(b"not an entry").hash, 1, "an empty key hashes to 0, which must be mapped to 1");
}

#[test]
fn scattered_pending_entries_survive_the_page_limit() {
    let mut pending = PendingAcks::default();
    let positions: Vec<_> = (0..3).flat_map(|offset| (0..400).map(move |n| at(n * 700 + offset))).collect();
    for (&position, messages) in positions.iter().zip(1..) {
        pending.add(position, 1, entry_info(messages));
    }
    let mut expected: Vec<_> = positions.into_iter().zip(1..).collect();
    expected.sort_unstable();
    let (positions, messages): (Vec<_>, Vec<_>) = expected.into_iter().unzip();
    assert_eq!(pending.positions_of(&[1]), positions);
    let mut removed = Vec::new();
    assert!(pending.remove_all(&positions[..700], |_, info| removed.push(info.messages)));
    assert!(!pending.remove_all(&positions, |_, info| removed.push(info.messages)));
    assert_eq!(removed, messages);
    assert_eq!(pending.positions_of(&[1]), []);
}

/// The expected owners, by initial, were observed on Apache Pulsar 5.0.1.
#[test]
fn ring_assigns_keys_like_pulsar() {
    let (names, mut selector) = (["alpha", "beta", "gamma"], HashSelector::new());
    for (consumer, name) in (0..).zip(names) {
        selector.add_to_ring(consumer, name);
    }
    let mut parser = RoutingParser::new(PayloadFormat::Raw, Some(KeyShared::default()), false);
    let owner = |key| selector.owner(parser.parse(format!("key-{key}").as_bytes()).hash).unwrap();
    let initials: String = (0..64).map(owner).map(|owner| &names[usize::from(owner)][..1]).collect();
    assert_eq!(initials, "aaaagbbgbabgaggbaaagaabbgbaaaaaagaggagggbabbggbgbbgabagbggbbbgga");
}

#[test]
fn split_ranges_match_a_list_that_is_searched_for_its_largest_range() {
    for seed in 0..20 {
        let (mut random, mut selector) = (Random::new(seed), HashSelector::new());
        // The end and the owner of each range, in ascending order.
        let mut model = Vec::<(usize, ConsumerIndex)>::new();
        for _ in 0..200 {
            let consumer = random.below::<ConsumerIndex>(24);
            if let Some(index) = model.iter().position(|(_, owner)| *owner == consumer) {
                selector.remove(consumer);
                model.remove(index);
                if let Some(last) = model.last_mut() {
                    last.0 = HASH_RANGE;
                }
            } else {
                let size =
                    |index: usize| model[index].0 - index.checked_sub(1).map_or(0, |below| model[below].0);
                let largest = (0..model.len()).rev().max_by_key(|index| size(*index));
                assert_eq!(selector.add_split(consumer), largest.map(|index| model[index].1));
                let end = largest.map_or(HASH_RANGE, |index| model[index].0 - size(index) / 2);
                model.insert(largest.unwrap_or(0), (end, consumer));
            }
            // Half of the rounds use the table.
            selector.expect_lookups(if random.below(2) == 0 { 0 } else { 1_000 });
            let edges = model.iter().flat_map(|(end, _)| [*end, end + 1]).chain([1, HASH_RANGE - 1]);
            for hash in edges.filter_map(|hash| u16::try_from(hash).ok()) {
                let expected =
                    model.iter().find(|(end, _)| *end >= usize::from(hash)).map(|(_, owner)| *owner);
                assert_eq!(selector.owner(hash), expected, "seed {seed}, hash {hash}");
            }
        }
    }
}
