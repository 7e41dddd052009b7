//! Starting a server on a store of metadata format 2, whose records are properties of ledgers.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use folio::Server;
use folio_broker::ledger::inspect;
use folio_broker::ledger::storage::FileOptions;
use folio_broker::{Broker, wait};
use folio_test_support::{HANG_TIMEOUT, TempDir};

use super::{ANY_PORT, folio, refusal, start};
use crate::client::http;

const TOPICS: usize = 20;
const METADATA: &str = "metadata.redb";

fn small_segments() -> FileOptions {
    FileOptions { segment_bytes: 64 << 10, ..FileOptions::default() }
}

/// Returns a store with the records of [`TOPICS`] partitioned topics.
fn store_in_format_2() -> TempDir {
    let data = TempDir::new("serve-format-2");
    let broker = Broker::builder().threads(1).files(small_segments()).open(data.path()).unwrap();
    let name = |topic| format!("folio://topic/persistent://shop/eu/{topic}");
    let opening: Vec<_> = (0..TOPICS).map(|topic| broker.ledger_factory().ledger(&name(topic))).collect();
    let ledgers: Vec<_> = opening.into_iter().map(|ledger| wait(ledger).unwrap()).collect();
    let storing = ledgers.iter().map(|ledger| ledger.set_property("partitions", "3"));
    storing.collect::<Vec<_>>().into_iter().for_each(|stored| wait(stored).unwrap());
    wait(broker.close()).unwrap();
    data
}

fn copy(from: &TempDir) -> TempDir {
    let to = TempDir::new("serve-migration");
    for file in fs::read_dir(from.path()).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.path().join(file.file_name())).unwrap();
    }
    to
}

/// Returns the number of records that are not migrated yet.
fn unmigrated(data: &Path) -> usize {
    inspect(data).unwrap().managed.iter().map(|ledger| ledger.properties).sum()
}

#[track_caller]
fn assert_whole(data: &Path) {
    let server = Server::builder().open(data).unwrap();
    let (_, topics) = http(&server, "GET", "persistent/shop/eu/partitioned", "");
    assert_eq!(topics.matches("persistent://").count(), TOPICS, "{topics}");
}

/// Starts a server, and kills it once it has rewritten the header of its metadata file `writes` times.
///
/// Each commit does that twice. Returns `false` if the server became idle first.
fn kill_after(data: &TempDir, writes: usize) -> bool {
    let file = File::open(data.path().join(METADATA)).unwrap();
    let header = || {
        let mut header = [0; 320];
        file.read_exact_at(&mut header, 0).unwrap();
        header
    };
    let (mut last, mut deadline) = (header(), Instant::now() + HANG_TIMEOUT);
    let _killed_on_drop = start(data, ANY_PORT, ANY_PORT);
    for _ in 0..writes {
        while header() == last {
            if Instant::now() > deadline {
                return false;
            }
            std::thread::sleep(Duration::from_micros(50));
        }
        (last, deadline) = (header(), Instant::now() + Duration::from_millis(500));
    }
    true
}

#[test]
#[ignore = "slow"]
fn a_kill_at_any_commit_leaves_a_store_that_starts_and_can_be_repaired() {
    let (original, mut outcomes) = (store_in_format_2(), BTreeSet::new());
    for writes in 1.. {
        let data = copy(&original);
        let is_interrupted = kill_after(&data, writes);
        let remaining = unmigrated(data.path());
        println!("killed after {writes} writes, with {remaining} records to migrate");
        assert!([0, TOPICS].contains(&remaining));
        if outcomes.insert(remaining) {
            let repaired = TempDir::new("serve-migration-repaired");
            let report = folio::repair(data.path(), repaired.path(), drop).unwrap();
            assert!(report.is_lossless(), "{report}");
            assert_whole(repaired.path());
        }
        assert_whole(data.path());
        // On a busy machine, a server can seem idle before it has migrated.
        if !is_interrupted && remaining == 0 {
            break;
        }
        assert!(writes < 100, "the server does not migrate");
    }
}

#[test]
fn the_metadata_of_another_store_is_not_migrated() {
    let [data, other] = [(); 2].map(|()| store_in_format_2());
    fs::copy(other.path().join(METADATA), data.path().join(METADATA)).unwrap();
    let error = refusal(&mut folio(data.path(), "serve --data . --listen 0 --http 0"));
    assert!(error.contains("`folio repair`"), "{error}");
    assert_eq!(unmigrated(data.path()), TOPICS);
}
