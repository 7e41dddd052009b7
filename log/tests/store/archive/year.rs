//! A year of mixed retention, topic churn and power losses, on a simulated clock.

use std::collections::VecDeque;
use std::time::Duration;

use folio_log::storage::Seed;
use folio_test_support::quick_or_long;

use super::{Store, files, messages, with_segments};

const ENTRIES_PER_DAY: i64 = 3;
const DAY: Duration = Duration::from_hours(24);

struct Topic {
    name: String,
    retention_days: usize,
    /// One for each day, oldest first.
    ledgers: VecDeque<i64>,
}

impl Topic {
    fn new(seed: &mut Seed, index: usize) -> Self {
        let name = format!("topic-{}", seed.below(1 << 40));
        Self { name, retention_days: [1, 7, 30, 60][index % 4], ledgers: VecDeque::new() }
    }
}

/// Writes one ledger of each topic, deletes the expired ones, and replaces a few topics.
fn live_one_day(store: &mut Store, seed: &mut Seed, topics: &mut [Topic], first_ledger: i64) {
    let ledgers = first_ledger..first_ledger + i64::try_from(topics.len()).unwrap();
    let name = |ledger| &topics[usize::try_from(ledger - first_ledger).unwrap()].name;
    store.call_each(ledgers.clone(), |log, ledger, done| log.create(name(ledger), ledger, 1, done));
    for entry in 0..ENTRIES_PER_DAY {
        store.call_each(ledgers.clone(), |log, ledger, done| {
            log.append(messages(ledger, entry..entry + 1), done);
        });
    }
    store.call_each(ledgers.clone(), |log, ledger, done| log.close(ledger, 1, done));

    for ((index, topic), ledger) in topics.iter_mut().enumerate().zip(ledgers) {
        topic.ledgers.push_back(ledger);
        let retained = if seed.happens(10) { 0 } else { topic.retention_days };
        for expired in topic.ledgers.drain(..topic.ledgers.len().saturating_sub(retained)) {
            store.assert_messages(expired, ENTRIES_PER_DAY);
            store.call(|log, done| log.delete(expired, 1, done)).unwrap();
        }
        if retained == 0 {
            *topic = Topic::new(seed, index);
        }
    }
}

#[test]
#[ignore = "slow"]
fn disk_files_tables_and_resident_rows_level_off() {
    let mut seed = Seed::new(1);
    let mut store = Store::new(with_segments(64));
    let mut topics: Vec<_> = (0..quick_or_long(24, 160)).map(|index| Topic::new(&mut seed, index)).collect();
    let mut samples = Vec::new();

    for day in 0..365 {
        live_one_day(&mut store, &mut seed, &mut topics, day * 1000);
        if seed.happens(50) {
            store.directory.power_off_after(seed.below(40));
            store.settle();
            store.directory.crash(&mut seed);
            store.restart();
        }
        store.pass(DAY);

        let directory = &store.directory;
        let table_bytes = files(directory, "table-").iter().map(|name| directory.bytes(name).len()).sum();
        let disk_bytes = usize::try_from(directory.used()).unwrap();
        samples.push([disk_bytes, files(directory, "").len(), table_bytes, store.stepper.resident_items()]);
    }

    // Anything that leaked would double between the ends of these periods.
    for (index, name) in ["disk bytes", "files", "table bytes", "resident items"].into_iter().enumerate() {
        let peak = |days: &[[usize; 4]]| days.iter().map(|sample| sample[index]).max().unwrap();
        let early = peak(&samples[..182]);
        let late = peak(&samples[182..]);
        println!("{name}: {early}, then {late}");
        assert!(early > 0 && late <= early * 5 / 4, "{name} grew from {early} to {late}");
    }
}
