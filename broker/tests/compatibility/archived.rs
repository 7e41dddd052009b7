//! A store with what log format 5 added: an archive, and the records that refer to it.

use std::path::Path;

use bytes::Bytes;
use folio_broker::client::wait;
use folio_broker::ledger::ask;
use folio_ledger::storage::layer::{Directory, RealDirectory, SimDirectory};
use folio_ledger::storage::{
    Append, Done, FileOptions, FileStorage, LogStorage, METADATA_FILE, ReadLimits, Seed, Stepper,
};
use folio_ledger::{inspect, repair};
use folio_test_support::quick_or_long;

use crate::Shutdown;
use crate::node::open_log;
use crate::verify::{unpack, verify_contents};

const DIRECTORY: &str = "archived";
const GROUP: &str = "extra";
/// Ledgers that the metadata does not know. The first fills an adopted segment, and the second is deleted.
const LONG: i64 = 9_000;
const DELETED: i64 = 9_001;
const LONG_ENTRIES: u8 = 30;

fn options() -> FileOptions {
    FileOptions { segment_bytes: 32 << 10, ..FileOptions::default() }
}

fn payload(entry: u8) -> Bytes {
    vec![entry; 1_000].into()
}

fn step<T: Send + 'static>(stepper: &mut Stepper<RealDirectory>, call: impl FnOnce(Done<T>)) {
    let answer = ask(call);
    stepper.step();
    wait(answer).unwrap();
}

/// Archives a copy of the killed store under `root`.
pub(crate) fn write(root: &Path) {
    let path = root.join(DIRECTORY);
    std::fs::create_dir(&path).unwrap();
    for file in std::fs::read_dir(root.join(Shutdown::Killed.directory())).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), path.join(file.file_name())).unwrap();
    }

    let (log, mut stepper, _) = FileStorage::open_stepped(RealDirectory::new(path), options()).unwrap();
    stepper.archive_all().unwrap();
    for ledger in [LONG, DELETED] {
        step(&mut stepper, |done| log.create(GROUP, ledger, 1, done));
    }
    for entry in 0..LONG_ENTRIES {
        let append = Append { ledger: LONG, epoch: 1, first: entry.into(), entries: vec![payload(entry)] };
        step(&mut stepper, |done| log.append(append, done));
    }
    stepper.archive_all().unwrap();

    // The newest segment gets a load, a checkpoint, and a tombstone that no job has applied.
    step(&mut stepper, |done| log.close(LONG, 1, done));
    assert!(!stepper.archive() && stepper.archive());
    step(&mut stepper, |done| log.delete(DELETED, 1, done));
}

pub(crate) fn verify(root: &Path) {
    let path = root.join(DIRECTORY);
    let log = open_log(&path);
    let listed = wait(ask(|done| log.list(GROUP, done))).unwrap();
    assert_eq!(listed.iter().map(|info| (info.ledger, info.closed)).collect::<Vec<_>>(), [(LONG, true)]);

    let limits = ReadLimits { entries: usize::MAX, bytes: usize::MAX };
    assert_eq!(
        wait(ask(|done| log.read(LONG, 0, limits, done))),
        Ok((0..LONG_ENTRIES).map(payload).collect())
    );
    wait(ask(|done| log.delete(LONG, 1, done))).unwrap();
    drop(log);
    assert!(inspect(&path).unwrap().is_sound());

    let copy = root.join("archived-copy");
    let report = repair(&path, &copy, drop).unwrap();
    assert!(report.is_lossless(), "{report}");
    verify_contents(&copy);
    verify_contents(&path);
}

#[test]
fn power_loss_while_an_older_store_is_archived_loses_nothing() {
    for release in ["4b95d9c", "65eb1ac"] {
        let finished_at = (0..1_000).step_by(quick_or_long(17, 1)).find(|&operations| {
            let root = unpack(release);
            let path = root.path().join(Shutdown::Killed.directory());
            let disk = SimDirectory::new();
            for name in RealDirectory::new(&path).list().unwrap().iter().filter(|name| *name != METADATA_FILE)
            {
                disk.put(name, std::fs::read(path.join(name)).unwrap());
                std::fs::remove_file(path.join(name)).unwrap();
            }

            disk.power_off_after(operations);
            let opened = FileStorage::open_stepped(disk.clone(), options());
            let has_finished = opened.is_ok_and(|(_, mut stepper, _)| stepper.archive_all().is_ok());
            disk.crash(&mut Seed::new(operations));

            for name in disk.list().unwrap() {
                std::fs::write(path.join(&name), disk.bytes(&name)).unwrap();
            }
            verify_contents(&path);
            has_finished
        });
        assert!(finished_at > Some(50), "{finished_at:?}");
    }
}
