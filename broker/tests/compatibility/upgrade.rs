//! The upgrade from log format 3 and metadata format 1, also when it is interrupted.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use folio_broker::TopicError;
use folio_broker::client::wait;
use folio_ledger::storage::layer::{Directory, RealDirectory, SimDirectory};
use folio_ledger::storage::{FileOptions, FileStorage, METADATA_FILE, Seed};
use folio_ledger::{Mismatch, inspect, repair};
use folio_test_support::{count, quick_or_long};

use crate::Shutdown;
use crate::contents::{BATCHES, ORDERS};
use crate::node::{Node, open_log};
use crate::verify::{unpack, verify_contents};

const RELEASE: &str = "4b95d9c";
const CHILD_STORE: &str = "FOLIO_UPGRADE_CHILD";

#[test]
fn unlisted_ledger_is_kept_and_reported_and_sizes_are_restored() {
    let root = unpack(RELEASE);
    let path = root.path().join(Shutdown::KilledDuringTrim.directory());
    let before = inspect(&path).unwrap();
    assert_eq!((before.unlisted.len(), before.store_id), (1, None));
    let listed = before
        .ledgers
        .iter()
        .filter(|ledger| ledger.group == ORDERS && ledger.info.ledger != before.unlisted[0]);
    let bytes: u64 = listed.map(|ledger| ledger.bytes).sum();
    for _ in 0..2 {
        let node = Node::open(&path, open_log(&path));
        let statistics = node.topic(ORDERS).ledger().statistics();
        assert_eq!((statistics.unlisted_ledgers, statistics.bytes), (1, bytes));
        node.close();
        assert_eq!(inspect(&path).unwrap().unlisted, before.unlisted);
    }
}

#[test]
fn old_log_is_not_paired_with_new_metadata() {
    let root = unpack(RELEASE);
    let path = root.path().join(Shutdown::Closed.directory());
    std::fs::rename(path.join(METADATA_FILE), root.path().join("moved")).unwrap();
    let node = Node::open(&path, open_log(&path));
    let refused = wait(node.broker.topic("new")).unwrap_err();
    assert_eq!(refused, TopicError::Open(Mismatch::MissingMetadata.into()));
    node.close();
    std::fs::rename(root.path().join("moved"), path.join(METADATA_FILE)).unwrap();
    verify_contents(&path);
}

#[test]
fn repair_copies_an_old_store_whole() {
    let root = unpack(RELEASE);
    for shutdown in Shutdown::ALL {
        let copy = root.path().join("copies").join(shutdown.directory());
        let report = repair(root.path().join(shutdown.directory()), &copy, drop).unwrap();
        assert!(report.is_lossless(), "{report}");
        assert_eq!(report.rescued.len(), usize::from(shutdown == Shutdown::KilledDuringTrim));
        assert_eq!(inspect(&copy).unwrap().unlisted, []);
        verify_contents(&copy);
    }
}

/// Runs the upgrade with the log on a simulated disk that loses power. Returns `true` if it finished first.
fn upgrade_until_power_loss(path: &Path, operations: u64) -> bool {
    let disk = SimDirectory::new();
    for name in RealDirectory::new(path).list().unwrap().iter().filter(|name| *name != METADATA_FILE) {
        disk.put(name, std::fs::read(path.join(name)).unwrap());
        std::fs::remove_file(path.join(name)).unwrap();
    }
    disk.power_off_after(operations);
    let options = FileOptions { segment_bytes: 32 << 10, ..FileOptions::default() };
    let finished = FileStorage::open_without_idle_markers(disk.clone(), options).is_ok_and(|(log, _)| {
        let node = Node::open(path, log);
        let finished = wait(node.broker.topic(ORDERS)).is_ok();
        let _fails_without_power = node.try_close();
        finished
    });
    disk.crash(&mut Seed::new(operations));
    for name in disk.list().unwrap() {
        std::fs::write(path.join(&name), disk.bytes(&name)).unwrap();
    }
    finished
}

#[test]
fn power_loss_during_the_upgrade_loses_nothing() {
    let finished_at = (0..1_000).step_by(quick_or_long(5, 1)).find(|&operations| {
        let root = unpack(RELEASE);
        let path = root.path().join(Shutdown::KilledDuringTrim.directory());
        let finished = upgrade_until_power_loss(&path, operations);
        verify_contents(&path);
        finished
    });
    assert!(finished_at > Some(20), "{finished_at:?}");
}

#[test]
#[ignore = "the child process of kill_during_the_upgrade_loses_nothing"]
fn child() {
    let Some(path) = std::env::var_os(CHILD_STORE) else { return };
    println!("upgrading");
    let node = Node::open(Path::new(&path), open_log(Path::new(&path)));
    let _topics = [ORDERS, BATCHES].map(|name| node.topic(name));
    std::process::exit(0);
}

#[test]
fn kill_during_the_upgrade_loses_nothing() {
    let kills: u32 = count("FOLIO_KILLS", 8, 100);
    // The first run is not killed. The kills are spread over its duration.
    let mut duration = None;
    for round in 0..=kills {
        let root = unpack(RELEASE);
        let path = root.path().join(Shutdown::KilledDuringTrim.directory());
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "upgrade::child", "--ignored", "--nocapture"])
            .env(CHILD_STORE, &path)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().ends_with("upgrading")));
        let start = Instant::now();
        if let Some(duration) = duration {
            std::thread::sleep(duration * round / (kills + 1));
            child.kill().unwrap();
        }
        assert!(child.wait().unwrap().success() || duration.is_some());
        duration.get_or_insert(start.elapsed());
        verify_contents(&path);
    }
}
