//! Kills and pauses during an import, and its cost.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;

use folio::{Error, ImportReport, import_into};
use folio_cluster::test_util::{Link, MemoryEngines};
use folio_ledger::wait;
use folio_test_support::wait_until;

use super::{BUFFER_BYTES, append_to, damage, factory, imported, payload, store, try_import};

const TOPICS: usize = 16;
/// Each entry fills the append window, and four of them fill a batch.
const REPETITIONS: usize = 8 << 10;
/// The progress that is reported after the second batch, while no upload is in flight.
const MIDWAY_PERCENT: u64 = 59;
/// The text that first appears in the engines when an import claims them.
const CLAIM: &str = "folio-cluster-import=";

/// Checks that the cluster has exactly the topics of a [`store`].
pub(super) fn verify(engines: &MemoryEngines, topics: usize, repetitions: usize) {
    engines.link().establish().unwrap();
    let cluster = engines.link().connect().unwrap();
    let factory = factory().with_stores(cluster.log(), cluster.metadata()).unwrap();
    assert_eq!(wait(factory.list()).unwrap().len(), topics);

    for topic in 0..topics {
        let ledger = wait(factory.ledger(&topic.to_string())).unwrap();
        assert_eq!(ledger.ledger_sizes().iter().map(|(_, entries, _)| entries).sum::<u64>(), 1);

        let cursor = wait(ledger.durable_cursor("check")).unwrap();
        assert!(
            wait(cursor.next_entries(1)).unwrap()[0].payload == payload(topic, repetitions),
            "topic {topic}"
        );
    }
    wait(factory.close()).unwrap();
    wait(cluster.close()).unwrap();
}

/// Returns the engines as a kill in the third batch leaves them, with uploads that etcd has not committed.
fn killed_midway(source: &Path) -> MemoryEngines {
    let engines = MemoryEngines::new();
    let link = engines.link();
    let mut saved = None;

    import_into(source, &link.import_target(BUFFER_BYTES).unwrap(), &mut |percent| {
        if percent == MIDWAY_PERCENT {
            link.set_bucket_reachable(false);
        } else if percent > MIDWAY_PERCENT && saved.is_none() {
            let committed = engines.object_count();
            link.set_etcd_reachable(false);
            link.set_bucket_reachable(true);
            wait_until("an object is uploaded", || engines.object_count() > committed);

            saved = Some(engines.save());
            link.set_etcd_reachable(true);
        }
    })
    .unwrap();
    MemoryEngines::load(&saved.unwrap()).unwrap()
}

fn import_over(link: &Link, source: &Path) -> Result<ImportReport, Error> {
    import_into(source, &link.import_target(BUFFER_BYTES).unwrap(), &mut drop)
}

/// Returns a link that runs `action` after the first write of `text` to etcd. If it returns `false`, the reply is lost.
fn link_acting_at(
    engines: &MemoryEngines,
    text: &'static str,
    action: impl Fn() -> bool + Send + Sync + 'static,
) -> Link {
    let observed = engines.clone();
    let has_acted = AtomicBool::new(false);

    engines.observed_link(move || {
        let is_stored = String::from_utf8_lossy(&observed.save()).contains(text);
        !is_stored || has_acted.swap(true, Ordering::Relaxed) || action()
    })
}

/// Returns the engines after an import that has claimed etcd, and has then lost the bucket.
fn claimed(source: &Path) -> MemoryEngines {
    let engines = MemoryEngines::new();
    let link = Arc::new(OnceLock::<Link>::new());
    let shared = Arc::clone(&link);
    let cut_bucket = move || {
        shared.get().unwrap().set_bucket_reachable(false);
        true
    };

    let result = import_over(link.get_or_init(|| link_acting_at(&engines, CLAIM, cut_bucket)), source);
    assert!(matches!(result, Err(Error::ImportInterrupted(_))), "{result:?}");
    engines
}

#[test]
fn an_import_resumes_after_a_kill_at_any_write_to_etcd() {
    let data = store(1, 1);
    let engines = MemoryEngines::new();
    let observed = engines.clone();
    let (sender, receiver) = mpsc::channel();
    import_over(&engines.observed_link(move || sender.send(observed.save()).is_ok()), data.path()).unwrap();

    let mut states: BTreeSet<_> = receiver.try_iter().collect();
    states.remove(&engines.save());
    assert!(states.len() >= 8, "{} states", states.len());

    for saved in states {
        let engines = MemoryEngines::load(&saved).unwrap();
        try_import(data.path(), &engines).unwrap();

        let report = engines.link().repair().unwrap();
        assert!(report.is_lossless() && report.entries == 0 && report.held.is_empty(), "{report}");
        verify(&engines, 1, 1);
    }
}

#[test]
fn a_lost_reply_from_etcd_does_not_end_the_import() {
    let data = store(1, 1);
    for text in [CLAIM, "ledger/", "m/ledgers/", "m/server/import"] {
        let engines = MemoryEngines::new();
        let (sender, losses) = mpsc::channel();
        let link = link_acting_at(&engines, text, move || {
            sender.send(()).unwrap();
            false
        });

        import_over(&link, data.path()).unwrap();
        assert_eq!(losses.try_iter().count(), 1, "{text}");
        verify(&engines, 1, 1);
    }
}

#[test]
fn another_source_takes_over_a_claim_that_has_stored_nothing() {
    let engines = claimed(store(1, 1).path());

    assert!(!try_import(store(2, 1).path(), &engines).unwrap().was_resumed);
    verify(&engines, 2, 1);
}

#[test]
fn a_late_marker_does_not_block_a_complete_cluster() {
    let engines = MemoryEngines::new();
    let shared = engines.clone();
    let link = link_acting_at(&engines, CLAIM, move || {
        let engines = shared.clone();
        thread::spawn(move || try_import(store(2, 1).path(), &engines).unwrap()).join().unwrap();
        true
    });

    let error = import_over(&link, store(1, 1).path()).unwrap_err();
    assert!(error.to_string().contains("has taken over, and is complete"), "{error}");
    verify(&engines, 2, 1);
}

#[test]
fn damage_during_a_resumed_import_needs_an_intact_copy() {
    // Opening the store checks only the newest segment.
    let data = store(24, REPETITIONS);
    let engines = claimed(data.path());
    damage(data.path(), b"entry000");

    let error = try_import(data.path(), &engines).unwrap_err().to_string();
    assert!(error.contains("an intact copy") && !error.contains("again to resume"), "{error}");
}

#[test]
fn a_killed_import_resumes_and_leaves_nothing_that_a_repair_would_add() {
    let data = store(TOPICS, REPETITIONS);
    let engines = killed_midway(data.path());

    let mut percentages = Vec::new();
    let target = engines.link().import_target(BUFFER_BYTES).unwrap();
    let report = import_into(data.path(), &target, &mut |percent| percentages.push(percent)).unwrap();
    assert!(report.was_resumed);
    assert!(
        percentages.is_sorted() && matches!(percentages[..], [0, MIDWAY_PERCENT, .., 100]),
        "{percentages:?}"
    );
    assert!(engines.bucket_bytes() as u64 * 10 < report.bytes * 11, "entries were copied twice");

    let saved = engines.save();
    let repaired = MemoryEngines::load(&saved).unwrap();
    let report = repaired.link().repair().unwrap();
    assert!(report.is_lossless() && report.entries == 0 && report.held.is_empty(), "{report}");
    verify(&repaired, TOPICS, REPETITIONS);

    let rebuilt = MemoryEngines::load(&saved).unwrap().with_empty_etcd();
    let report = rebuilt.link().repair().unwrap();
    assert!(report.lost_entries.is_empty() && report.rebuilt.is_empty(), "{report}");
    verify(&rebuilt, TOPICS, REPETITIONS);

    verify(&engines, TOPICS, REPETITIONS);
    let cluster = engines.link().connect().unwrap();
    let factory = factory().with_stores(cluster.log(), cluster.metadata()).unwrap();
    for topic in 0..TOPICS {
        let ledger = wait(factory.ledger(&topic.to_string())).unwrap();
        wait(ledger.delete()).unwrap();
    }
    wait_until("the objects of both attempts are collected", || engines.bucket_bytes() < 30_000);
}

#[test]
fn only_the_same_source_can_use_a_half_imported_cluster() {
    let data = store(TOPICS, REPETITIONS);
    let engines = killed_midway(data.path());
    let before = engines.save();

    // Earlier releases refuse an identity without a format.
    let stored = String::from_utf8_lossy(&before);
    assert_eq!(stored.matches(CLAIM).count(), 2);
    assert!(!stored.contains("folio-cluster-format="));

    for link in [engines.link(), engines.with_empty_etcd().link()] {
        for error in [link.establish().unwrap_err(), link.repair().unwrap_err()] {
            assert!(error.to_string().contains("let `folio import` finish"), "{error}");
        }
    }

    append_to(data.path(), 1, 1);
    for source in [data, store(TOPICS, REPETITIONS)] {
        let error = try_import(source.path(), &engines).unwrap_err();
        assert!(error.to_string().contains("another source, or the source has changed"), "{error}");
    }
    assert!(engines.save() == before, "the cluster was changed");
}

#[test]
fn a_paused_import_stops_once_another_has_taken_over() {
    let data = store(TOPICS, REPETITIONS);
    let copy = tempfile::tempdir().unwrap();
    for (path, contents) in super::files(data.path()) {
        std::fs::write(copy.path().join(path.file_name().unwrap()), contents).unwrap();
    }

    let engines = MemoryEngines::new();
    let link = engines.link();
    let mut complete = None;
    let result = import_into(data.path(), &link.import_target(BUFFER_BYTES).unwrap(), &mut |percent| {
        if percent == MIDWAY_PERCENT && complete.is_none() {
            link.set_etcd_reachable(false);
            engines.expire_leases().unwrap();
            complete = Some(try_import(copy.path(), &engines).unwrap());
            link.set_etcd_reachable(true);
        }
    });

    assert!(complete.unwrap().was_resumed);
    assert!(
        matches!(&result, Err(Error::ImportInterrupted(cause)) if cause.contains("taken over")),
        "{result:?}"
    );
    verify(&engines, TOPICS, REPETITIONS);
}

#[test]
fn small_topics_share_their_objects() {
    let engines = imported(store(60, 1).path());

    assert!(engines.object_count() < 20, "{} objects", engines.object_count());
    verify(&engines, 60, 1);
}
