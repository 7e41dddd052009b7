//! Managed ledgers that take each other's ledgers over, on real threads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::Seed;
use folio_ledger::{LedgerFactory, LedgerOpenError, LedgerOptions, Position, ask, wait};
use folio_sync::{Mutex, thread};

use super::{faults, index, seeds};
use crate::cluster::Cluster;
use crate::kv::Kv;
use crate::log::LogOptions;
use crate::objects::Objects;
use crate::test_util::{Link, MemoryEngines};
use crate::threads::Threads;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// The results that the owners of one managed ledger have received.
#[derive(Default)]
struct History {
    acknowledged: BTreeMap<Position, Bytes>,
    /// No cursor has marked this entry or a later one as consumed.
    unconsumed: Option<Position>,
}

fn start(link: &Link) -> (Cluster, LedgerFactory) {
    let options = LogOptions {
        flush_interval: Duration::from_millis(2),
        collect_interval: Duration::from_millis(100),
        ..LogOptions::default()
    };
    let cluster = link.connect_with(Threads::start().unwrap(), options);
    let options = LedgerOptions {
        max_entries_per_ledger: 15,
        min_roll_age: Duration::ZERO,
        cursor_interval: Duration::from_millis(5),
        ..LedgerOptions::default()
    };
    let factory =
        LedgerFactory::builder().threads(1).options(options).with_stores(cluster.log(), cluster.metadata());
    (cluster, factory.unwrap())
}

/// Takes a managed ledger over, appends and consumes until a request fails or it is done, and closes it.
async fn own(factory: &LedgerFactory, name: &str, history: &Mutex<History>, seed: &mut Seed) {
    let Ok(ledger) = factory.ledger(name).await else { return };
    if let Ok(cursor) = ledger.durable_cursor("reader").await {
        for _ in 0..=seed.below(6) {
            let payloads: Vec<Bytes> = (0..=seed.below(10)).map(|_| seed.draw().to_string().into()).collect();
            let appends: Vec<_> =
                payloads.iter().map(|payload| ledger.append_future(payload.clone())).collect();
            let (mut positions, mut has_failed) = (Vec::new(), false);
            for (append, payload) in appends.into_iter().zip(payloads) {
                let Ok(position) = append.await else {
                    has_failed = true;
                    continue;
                };
                positions.push(position);
                let previous = history.lock().acknowledged.insert(position, payload);
                assert_eq!(previous, None, "two entries were acknowledged at {position}");
            }
            assert!(positions.is_sorted(), "appends were reordered: {positions:?}");
            if has_failed {
                break;
            }
            if seed.happens(50) {
                let unconsumed = Position { entry: positions[0].entry + 1, ..positions[0] };
                let mut history = history.lock();
                history.unconsumed = history.unconsumed.max(Some(unconsumed));
                drop(history);
                let _may_be_fenced = cursor.mark_delete(unconsumed);
            }
        }
    }
    let _may_be_fenced = ledger.close().await;
}

/// Checks that a new owner reads every acknowledged entry that was not consumed, at its position.
async fn check(factory: &LedgerFactory, name: &str, history: History) -> usize {
    let ledger = loop {
        match factory.ledger(name).await {
            // A late request has changed the record.
            Err(LedgerOpenError::Contended) => {}
            opened => break opened.unwrap(),
        }
    };
    let (cursor, mut stored) = (ledger.durable_cursor("reader").await.unwrap(), BTreeMap::new());
    while cursor.unread() > 0 {
        let entries =
            ask(|done| cursor.read_or_wait(100, Vec::new(), |read| done.complete(read))).await.unwrap();
        stored.extend(entries.into_iter().map(|entry| (entry.position, entry.payload)));
    }
    let expected = history.acknowledged.iter().filter(|(position, _)| Some(**position) >= history.unconsumed);
    expected
        .inspect(|(position, payload)| assert_eq!(stored.get(position), Some(*payload), "{name} {position}"))
        .count()
}

/// Returns the number of entries that were checked.
fn run(number: u64, kv: &Arc<dyn Kv>, objects: &Arc<dyn Objects>) -> usize {
    let histories = Arc::new(NAMES.map(|_| Mutex::new(History::default())));
    let link = || Link::new(Arc::clone(kv), Arc::clone(objects));
    let (cluster, checker) = start(&link());
    for name in NAMES {
        // Entries are kept only for a cursor that exists.
        let ledger = wait(checker.ledger(name)).unwrap();
        drop(wait(ledger.durable_cursor("reader")).unwrap());
        wait(ledger.close()).unwrap();
    }
    let owners = [0, 1, 2].map(|process| {
        let (link, histories, mut seed) = (link(), Arc::clone(&histories), Seed::new(3 * number + process));
        thread::spawn(move || {
            link.set_faults(faults(&mut seed, Duration::from_millis(2)));
            let (cluster, factory) = start(&link);
            for _ in 0..25 {
                let chosen = index(&mut seed, NAMES.len());
                wait(own(&factory, NAMES[chosen], &histories[chosen], &mut seed));
            }
            // The threads keep running, for the late requests and the collector.
            (cluster, factory)
        })
    });
    let owners = owners.map(|owner| owner.join().unwrap());
    let histories = histories.iter().map(|history| std::mem::take(&mut *history.lock()));
    let verified =
        NAMES.iter().zip(histories).map(|(name, history)| wait(check(&checker, name, history))).sum();
    for (cluster, factory) in owners.into_iter().chain([(cluster, checker)]) {
        let _may_be_fenced = (wait(factory.close()), wait(cluster.close()));
    }
    verified
}

#[test]
fn acknowledged_entries_survive_takeovers() {
    let checked = seeds(2, 40).map(|number| {
        let engines = MemoryEngines::new();
        run(number, &(engines.kv as _), &(engines.objects as _))
    });
    assert!(checked.sum::<usize>() > 0);
}

#[test]
#[ignore = "needs the servers of ci/cluster"]
fn acknowledged_entries_survive_takeovers_on_real_servers() {
    let checked = seeds(5, 40).map(|number| {
        let (_threads, kv, objects) = crate::server_tests::engines();
        run(number, &kv, &objects)
    });
    assert!(checked.sum::<usize>() > 0);
}
