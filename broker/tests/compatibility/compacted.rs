//! A store with what log format 4 and metadata format 2 added: moved records, list pages and rescued entries.

use std::path::Path;

use bytes::Bytes;
use folio_broker::client::wait;
use folio_broker::ledger::ask;
use folio_ledger::storage::layer::RealDirectory;
use folio_ledger::storage::{Append, FileOptions, FileStorage, LogStorage};
use folio_ledger::{Position, inspect, repair};
use folio_test_support::TempDir;

use crate::node::{Node, open_log};

const DIRECTORY: &str = "compacted";
const NAME: &str = "rescued";
/// More than fit in one page. Each has one entry.
const LEDGERS: i64 = 70;

fn payload(ledger: i64) -> Bytes {
    ledger.to_string().into()
}

fn write_ledger(log: &impl LogStorage, group: &str, ledger: i64, entries: impl IntoIterator<Item = Bytes>) {
    wait(ask(|done| log.create(group, ledger, 1, done))).unwrap();
    for (first, entry) in (0..).zip(entries) {
        wait(ask(|done| log.append(Append { ledger, epoch: 1, first, entries: vec![entry] }, done))).unwrap();
    }
}

pub(crate) fn write(root: &Path) {
    let (source, path) = (TempDir::new("without-metadata"), root.join(DIRECTORY));
    // With the smallest segments, this many closed ledgers would be archived instead of compacted.
    let options = FileOptions { segment_bytes: 64 << 10, ..FileOptions::default() };
    let open = |path: &Path| FileStorage::open(RealDirectory::new(path), options.clone()).unwrap().0;
    let log = open(source.path());
    (0..LEDGERS).for_each(|ledger| write_ledger(&log, NAME, ledger, [payload(ledger)]));
    drop(log);
    repair(source.path(), &path, drop).unwrap();

    write_ledger(&open(&path), "filler", 1_000, vec![Bytes::from(vec![0; 1_000]); 60]);
    let (log, mut stepper, _) = FileStorage::open_stepped(RealDirectory::new(path), options).unwrap();
    let deleted = ask(|done| log.delete(1_000, 1, done));
    stepper.step();
    wait(deleted).unwrap();
    assert!(stepper.compact(), "some entries are in two segments");
}

pub(crate) fn verify(root: &Path) {
    let path = root.join(DIRECTORY);
    assert!(inspect(&path).unwrap().is_sound());
    let node = Node::open(&path, open_log(&path));
    let topic = node.topic(NAME);
    assert_eq!(topic.ledger().statistics().rescued_entries, LEDGERS.cast_unsigned());
    let cursor = topic.ledger().cursor(Position::EARLIEST, || ());
    for ledger in 0..LEDGERS {
        let entries = wait(ask(|done| cursor.read(1, Vec::new(), |read| done.complete(read)))).unwrap();
        assert_eq!(
            (entries[0].position, &entries[0].payload),
            (Position { ledger, entry: 0 }, &payload(ledger))
        );
    }
    drop((cursor, topic));
    node.close();
}
