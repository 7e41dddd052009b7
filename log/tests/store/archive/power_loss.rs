//! Power losses during and after archiving.

use folio_log::storage::{Durability, FileOptions, Seed};

use super::{Store, files, with_segments};

#[test]
fn checkpoint_is_synced_even_if_appends_are_not() {
    for seed in 0..20 {
        let mut store = Store::new(FileOptions { durability: Durability::Written, ..with_segments(32) });
        store.interleave(0..2, 3);
        store.stepper.archive_all().unwrap();
        assert!(!store.stepper.archive() && store.stepper.archive());

        store.directory.crash(&mut Seed::new(seed));
        store.restart();
        store.assert_messages(1, 3);
    }
}

#[test]
#[ignore = "slow"]
fn large_segment_survives_power_losses_while_it_is_sorted_run_by_run() {
    const LEDGERS: i64 = 100;
    const LENGTH: i64 = 230;

    let mut store = Store::new(with_segments(5 << 10));
    store.interleave(0..LEDGERS, LENGTH);

    // Each attempt gets further than the previous one.
    let mut interrupted_sorts = 0;
    for operations in (1..).map(|attempt: u64| attempt.pow(3)) {
        store.directory.power_off_after(operations);
        let is_complete = store.stepper.archive_all().is_ok();

        store.directory.crash(&mut Seed::new(operations));
        let sorted = files(&store.directory, "sorted-");
        store.restart();
        interrupted_sorts += usize::from(files(&store.directory, "sorted-") != sorted);

        for ledger in 0..LEDGERS {
            store.assert_messages(ledger, LENGTH);
        }
        if is_complete {
            break;
        }
    }

    assert!(interrupted_sorts > 0, "no power loss has left an unfinished sorted segment");
    assert!(!files(&store.directory, "sorted-").is_empty());
}
