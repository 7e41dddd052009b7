//! Tests the routing types, several of them by comparing random operations against a simple model.

use std::collections::btree_map::OccupiedEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault};

use bytes::Bytes;
use folio_ledger::Position;
use folio_wire::{Entry, Metadata};

use super::*;
use crate::options::PayloadFormat;
use crate::util::hash::murmur3_32;

/// An xorshift64 random number generator.
struct Random(u64);

impl Random {
    fn new(seed: u64) -> Self {
        Self((seed + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound
    }

    fn seat(&mut self, bound: u64) -> ConsumerIndex {
        ConsumerIndex::try_from(self.below(bound)).expect("the bound should fit in an index")
    }
}

fn at(entry: u64) -> Position {
    Position { ledger: 3, entry: entry.cast_signed() }
}

fn facts(messages: u32) -> EntryInfo {
    EntryInfo { messages, ..EntryInfo::default() }
}

/// X11: entries are dequeued in position order, and none overtakes an entry that needs a replay.
#[test]
fn a_lane_is_in_the_order_of_the_topic() {
    for seed in 0..60 {
        let (mut random, mut lane, mut plain) =
            (Random::new(seed), DispatchQueue::default(), BTreeMap::new());
        for _ in 0..300 {
            let entry = random.below(60);
            match random.below(6) {
                0..3 if !plain.contains_key(&entry) => {
                    let payload = (random.below(3) > 0).then(|| Bytes::from_static(b"here"));
                    let waiting =
                        QueuedEntry { position: at(entry), info: facts(1), payload, was_delivered: false };
                    lane.push(waiting.clone());
                    plain.insert(entry, waiting);
                }
                3 => {
                    let first = plain.first_entry().filter(|first| first.get().payload.is_some());
                    assert_eq!(lane.pop(), first.map(OccupiedEntry::remove));
                }
                4 => assert_eq!(lane.remove(at(entry)), plain.remove(&entry)),
                5 if random.below(4) == 0 => {
                    let gone: Vec<_> =
                        plain.extract_if(.., |of, _| of % 3 == 0).map(|(_, gone)| gone).collect();
                    assert_eq!(lane.extract(|waiting| waiting.position.entry % 3 == 0), gone);
                }
                _ => {
                    let missing = plain.values().take_while(|waiting| waiting.payload.is_none());
                    assert!(lane.leading_replays().eq(missing));
                    assert_eq!(lane.find(at(entry)).map(|found| &*found), plain.get(&entry));
                }
            }
            assert_eq!(lane.is_empty(), plain.is_empty());
        }
        assert!(lane.take().iter().eq(plain.values()));
    }
}

/// X2: each pending entry belongs to one consumer and is removed once, however often it is acknowledged.
#[test]
fn an_entry_that_is_pending_is_settled_once() {
    for seed in 0..40 {
        let (mut random, mut pending) = (Random::new(seed), PendingAcks::default());
        let mut plain: BTreeMap<Position, (ConsumerIndex, EntryInfo)> = BTreeMap::new();
        for step in 0..2_000 {
            // Positions are mostly close together and unordered. Some are far ahead or in the next ledger.
            let far = [0, 0, 0, 0, 0, 10_000, 20_000, 500_000][usize::try_from(random.below(8)).unwrap()];
            let entry = (step / 10 + random.below(100) + far).cast_signed();
            let ledger = 3 + (step / 100 + random.below(20) / 19).cast_signed();
            let (position, seat) = (Position { ledger, entry }, random.seat(4));
            match random.below(16) {
                0..8 if !plain.contains_key(&position) => {
                    pending.add(position, seat, facts(5));
                    plain.insert(position, (seat, facts(5)));
                }
                8..13 => assert_eq!(pending.remove(position), plain.remove(&position)),
                13 | 14 => {
                    let left = u32::try_from(random.below(6)).unwrap();
                    let less = plain.get_mut(&position).map(|(seat, facts)| {
                        let less = facts.messages.saturating_sub(left);
                        facts.messages -= less;
                        (*seat, less)
                    });
                    assert_eq!(pending.set_remaining(position, left), less);
                }
                15 if random.below(10) == 0 => {
                    let of = plain.iter().filter(|(_, (of, _))| *of == seat).map(|(position, _)| *position);
                    let of: Vec<_> = of.collect();
                    assert_eq!(pending.positions_of(&[seat]), of);
                    for position in of {
                        assert_eq!(pending.remove(position), plain.remove(&position));
                    }
                }
                _ => assert_eq!(pending.consumer_of(position), plain.get(&position).map(|(seat, _)| *seat)),
            }
        }
    }
}

/// Evenly spaced positions, such as those of one key, are spread over the hash map's buckets.
#[test]
fn positions_at_regular_distances_are_spread() {
    for distance in [1, 3, 64, 1 << 10, 1 << 16, 1 << 20] {
        let place = |n: u64| {
            BuildHasherDefault::<pending_acks::PositionHasher>::default().hash_one(at(n * distance)) & 0xffff
        };
        let places = (0..10_000).map(place).collect::<BTreeSet<_>>().len();
        assert!(places > 5_000, "only {places} buckets used at a distance of {distance}");
    }
}

/// K7, K8, K10: a consumer holds a hash until all of its entries with that hash are acknowledged.
#[test]
fn a_hash_has_one_holder() {
    let mut holders = UnackedHashes::new();
    assert!(holders.try_claim(7, 1) && holders.try_claim(7, 1) && holders.try_claim(8, 2));
    assert!(!holders.try_claim(7, 2), "another consumer holds the hash");
    assert_eq!((holders.holder(7), holders.holder(9)), (Some(1), None));
    assert!(!holders.release(7));
    assert!(!holders.try_claim(7, 2));
    assert!(holders.release(7), "the last claim should release the hash");
    assert!(holders.try_claim(7, 2));
    assert_eq!(holders.holder(7), Some(2));
}

fn owners(all: &HashSelector) -> Vec<Option<ConsumerIndex>> {
    (0..=u16::MAX).map(|hash| all.owner(hash)).collect()
}

/// K3, K5, K6, G12: hashes move only to a joining consumer or from a leaving one, even if ring points
/// collide.
#[test]
fn who_comes_or_goes_moves_nothing_between_others() {
    for (seed, most) in [(0, 6), (1, 40), (2, 700)] {
        let (mut random, mut all, mut seats) = (Random::new(seed), HashSelector::new(), BTreeSet::new());
        let mut before = owners(&all);
        for _ in 0..30 {
            let seat = random.seat(most);
            let comes = seats.insert(seat);
            if comes {
                // Many consumers share a name.
                let losers = all.add_to_ring(seat, if seat % 3 == 0 { "same" } else { "other" });
                let after = owners(&all);
                let lost = before.iter().zip(&after).filter(|(before, after)| before != after);
                assert_eq!(lost.filter_map(|(before, _)| *before).collect::<BTreeSet<_>>(), losers);
            } else {
                seats.remove(&seat);
                all.remove(seat);
            }
            let after = owners(&all);
            for (before, after) in before.iter().zip(&after).filter(|(before, after)| before != after) {
                assert_eq!(if comes { *after } else { *before }, Some(seat));
            }
            assert!(
                after.iter().all(|owner| owner.is_some() != seats.is_empty()),
                "a non-empty ring must cover every hash"
            );
            before = after;
        }
    }
}

/// K3: consumers own roughly equal shares of the hashes, and one that rejoins gets the same hashes.
#[test]
fn each_consumer_has_about_its_share_of_the_keys_and_always_the_same() {
    for count in [20, 1_000] {
        let mut all = HashSelector::new();
        for seat in 0..count {
            all.add_to_ring(seat, &format!("consumer {seat}"));
        }
        let mut shares = vec![0; usize::from(count)];
        let before = owners(&all);
        before.iter().flatten().for_each(|seat| shares[usize::from(*seat)] += 1);
        let even = (1 << 16) / i32::from(count);
        let (least, most) = (shares.iter().min().copied(), shares.iter().max().copied());
        assert!(
            least > Some(even / 4) && most < Some(even * 2),
            "shares range from {least:?} to {most:?}, expected about {even}"
        );
        all.remove(3);
        all.add_to_ring(3, "consumer 3");
        assert_eq!(owners(&all), before);
    }
}

/// K4: sticky consumers own exactly the ranges that they requested. Other hashes have no owner.
#[test]
fn chosen_hashes_are_their_consumers_own() {
    let mut all = HashSelector::new();
    all.add_sticky(0, &[0..=9, 20..=29]);
    all.add_sticky(1, &[10..=19]);
    assert_eq!([5, 15, 25, 30].map(|hash| all.owner(hash)), [Some(0), Some(1), Some(0), None]);
    all.remove(0);
    assert_eq!([5, 15, 25, 30].map(|hash| all.owner(hash)), [None, Some(1), None, None]);
}

/// L2, L4: each delayed entry is returned once, in delivery-time order. Out-of-order insertion is detected.
#[test]
fn delayed_messages_come_by_their_times() {
    for seed in 0..100 {
        let (mut random, mut delayed) = (Random::new(seed), DelayedEntries::default());
        let (mut plain, mut entry) = (BTreeSet::new(), 0);
        for now in 0..300 {
            for _ in 0..random.below(3) {
                let due = now + random.below(40);
                delayed.add(due, at(entry), facts(1));
                plain.insert((due, at(entry)));
                entry += 1;
            }
            assert_eq!(delayed.next_due_ms(), plain.first().map(|(due, _)| *due));
            if random.below(5) == 0 {
                while let Some((position, _)) = delayed.take_due(now) {
                    assert_eq!(plain.pop_first().map(|(due, of)| (due <= now, of)), Some((true, position)));
                }
                assert!(plain.first().is_none_or(|(due, _)| *due > now));
            }
            if random.below(50) == 0 {
                delayed.remove_before(at(entry / 2));
                plain.retain(|(_, position)| *position >= at(entry / 2));
            }
            assert_eq!(delayed.len(), plain.len());
        }
    }
    let mut alike = DelayedEntries::default();
    (0..10).for_each(|n| alike.add(n, at(n), facts(1)));
    assert!(alike.is_in_order());
    alike.add(3, at(10), facts(1));
    assert!(!alike.is_in_order());
}

/// H2: the lowest priority level is served round-robin, and higher levels only while it has no ready
/// consumer.
#[test]
fn consumers_take_turns_by_priority() {
    let mut rota = PriorityRoundRobin::default();
    for (priority, seat) in [(1, 5), (0, 1), (0, 2), (0, 3), (1, 6), (0, 2)] {
        rota.insert(priority, seat);
    }
    let mut ready = BTreeSet::from([1, 2, 3, 5, 6]);
    let turns = |count: usize, ready: &BTreeSet<ConsumerIndex>, rota: &mut PriorityRoundRobin| {
        let turn = |_| {
            let seat = rota.next(|seat| ready.contains(&seat));
            rota.advance();
            seat.unwrap_or(0)
        };
        (0..count).map(turn).collect::<Vec<_>>()
    };
    assert_eq!(turns(4, &ready, &mut rota), [1, 2, 3, 1]);
    ready.remove(&2);
    assert_eq!(turns(3, &ready, &mut rota), [3, 1, 3]);
    ready = BTreeSet::from([5, 6]);
    assert_eq!(turns(3, &ready, &mut rota), [5, 6, 5]);
    rota.insert(0, 2);
    rota.retain(|seat| seat != 5);
    ready.insert(2);
    assert_eq!(turns(2, &ready, &mut rota), [2, 2]);
    ready.remove(&2);
    assert_eq!(turns(2, &ready, &mut rota), [6, 6]);
    assert_eq!(turns(1, &BTreeSet::new(), &mut rota), [0], "no consumer is ready");
}

/// K1, K2: an entry's key is its ordering key, else its decoded partition key, else its producer name and
/// sequence ID. The hash is never 0.
#[test]
fn a_message_says_its_key() {
    let mut keys = RoutingParser::new(PayloadFormat::Entries, Some(|payload| payload));
    let mut hash = |change: &dyn Fn(&mut Metadata<'static>)| {
        let mut metadata = Metadata::new("shop", 7, 0);
        change(&mut metadata);
        keys.parse(&Entry::new(metadata, b"").encode().expect("the entry should encode")).hash
    };
    let of = |key: &[u8]| u16::try_from(murmur3_32(key) & 0x7fff_ffff & 0xffff).unwrap().max(1);
    assert_eq!(hash(&|_| ()), of(b"shop-7"));
    assert_eq!(hash(&|metadata| metadata.partition_key = Some(b"a key")), of(b"a key"));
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
        assert_eq!(hash(&encoded(text)), of(key), "{text:?}");
    }
    assert_eq!(hash(&encoded(b"no base64")), of(b"no base64"));
    let both = |metadata: &mut Metadata<'static>| {
        (metadata.partition_key, metadata.ordering_key) = (Some(&b"a key"[..]), Some(&b"another"[..]));
    };
    assert_eq!(hash(&both), of(b"another"));
    assert_eq!(keys.parse(b"not an entry").hash, 1, "an empty key hashes to 0, which must be mapped to 1");
}
