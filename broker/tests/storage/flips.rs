//! Single flipped bits in closed and in crashed stores.

use folio_ledger::inspect;
use folio_ledger::storage::{METADATA_FILE, Seed};
use folio_test_support::count;

use crate::node::{ORDERS, numbers};
use crate::store::{Store, retaining_nothing};

const COUNT: u64 = 100;

/// Starts a broker on damaged metadata, and checks that no message is gone. Returns whether damage was
/// reported.
fn survives_metadata_flip(original: &Store, at: usize, bit: u64) -> bool {
    println!("flipping bit {bit} at {at}");
    let mut store = original.copy();
    store.edit(METADATA_FILE, |bytes| bytes[at] ^= 1 << bit);
    let is_reported = !inspect(store.path()).is_ok_and(|inspection| inspection.is_sound());
    if let Ok(node) = store.try_start(retaining_nothing()) {
        let _may_fail = node.topic(ORDERS);
    }
    if is_reported {
        store = store.repair().0;
    }
    assert_eq!(store.start().drain(ORDERS), numbers(0..COUNT));
    is_reported
}

#[test]
fn damaged_key_is_reported_and_deletes_nothing() {
    for store in Store::with_orders(COUNT) {
        for key in ["ledgers/orders", "cursors/"] {
            // Only the newest copy of a key is in use.
            let reported =
                store.find(key).iter().filter(|(_, at)| survives_metadata_flip(&store, at + 1, 0)).count();
            assert_eq!(reported, 1, "{key}");
        }
    }
}

/// The byte that selects redb's current commit has no checksum.
#[test]
fn damaged_commit_flags_do_not_undo_a_new_subscription() {
    for store in Store::with_orders(COUNT) {
        for bit in 0..3 {
            survives_metadata_flip(&store, 9, bit);
        }
    }
}

/// Picks a byte that is not zero, since most of a file is unused.
fn used_byte(bytes: &[u8], seed: &mut Seed) -> usize {
    let mut offsets = std::iter::repeat_with(|| usize::try_from(seed.below(bytes.len() as u64)).unwrap());
    offsets.find(|&at| bytes[at] != 0).unwrap()
}

#[test]
fn random_metadata_damage_deletes_nothing() {
    let mut seed = Seed::new(21);
    for store in Store::with_orders(COUNT) {
        let bytes = &store.files()[METADATA_FILE];
        for _ in 0..count("FOLIO_FLIPS", 10, 200) {
            survives_metadata_flip(&store, used_byte(bytes, &mut seed), seed.below(8));
        }
    }
}

#[test]
fn repair_of_random_log_damage_loses_only_what_it_reports() {
    let mut seed = Seed::new(22);
    for original in Store::with_orders(COUNT) {
        for round in 0..count("FOLIO_FLIPS", 10, 200) {
            let store = original.copy();
            store.edit(&format!("segment-0000000{}", round % 2), |bytes| {
                let at = used_byte(bytes, &mut seed);
                bytes[at] ^= 1 << seed.below(8);
            });
            let (repaired, report) = store.repair();
            let mut expected = numbers(0..COUNT);
            for (_, lost) in &report.lost_entries {
                expected.retain(|number| {
                    !(lost.start().entry..=lost.end().entry).contains(&number.cast_signed())
                });
            }
            // Nothing after the last record of a crashed log says what it held.
            expected.pop_if(|_| report.entries < COUNT && report.to_string().contains("the last write"));
            assert!(report.entries >= COUNT - 1, "round {round}: {report}");
            assert_eq!(repaired.start().drain(ORDERS), expected, "round {round}: {report}");
        }
    }
}
