//! A full disk, and giving space back.
//!
//! Each scenario runs on a simulated disk with small segments. `ci/disk` also runs it with default segments
//! on real file systems.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use folio_broker::client::{Producer, ProducerSettings, wait};
use folio_broker::{BrokerOptions, Deduplication};
use folio_ledger::storage::layer::{RealDirectory, SimDirectory};
use folio_ledger::storage::{
    FileOptions, FileStorage, METADATA_FILE, MemoryMetadata, RedbMetadata, RedbOptions,
};
use folio_test_support::{TempDir, wait_until};

use crate::node::{BILLING, Node, ORDERS, numbers};

const QUIET: &str = "quiet";

enum Volume {
    Simulated(SimDirectory, Arc<MemoryMetadata>),
    Real(PathBuf),
}

impl Volume {
    /// Returns a simulated volume whose size is given in units, of which a segment has 64.
    fn simulated(units: u64) -> Self {
        let disk = SimDirectory::new();
        disk.set_room(Some(units * 4096));
        Self::Simulated(disk, Arc::default())
    }

    fn unit(&self) -> u32 {
        if matches!(self, Self::Real(_)) { 1 << 20 } else { 4096 }
    }

    /// Returns a message of one unit.
    fn message(&self) -> Bytes {
        vec![7; self.unit() as usize].into()
    }

    fn start(&self, options: &BrokerOptions) -> Node {
        let files = FileOptions { segment_bytes: 64 * self.unit(), ..FileOptions::default() };
        match self {
            Self::Simulated(disk, metadata) => Node::new(
                FileStorage::open(disk.clone(), files).unwrap().0,
                Arc::clone(metadata),
                options.clone(),
            ),
            Self::Real(path) => {
                let (log, _) = FileStorage::open(RealDirectory::new(path), files).unwrap();
                let metadata = RedbMetadata::open(path.join(METADATA_FILE), &RedbOptions::default()).unwrap();
                Node::new(log, metadata, options.clone())
            }
        }
    }

    fn used_units(&self) -> u64 {
        let bytes = match self {
            Self::Simulated(disk, _) => disk.used(),
            Self::Real(path) => {
                fs::read_dir(path).unwrap().flat_map(|file| file?.metadata()).map(|file| file.len()).sum()
            }
        };
        bytes / u64::from(self.unit())
    }

    /// Takes every free byte, as another program might.
    fn exhaust(&self) {
        match self {
            Self::Simulated(disk, _) => disk.set_room(Some(disk.used())),
            Self::Real(path) => {
                let mut file = File::options().append(true).create(true).open(path.join(".filler")).unwrap();
                while file.write_all(&[1; 4096]).is_ok() {}
            }
        }
    }

    /// Undoes [`exhaust`](Self::exhaust). Otherwise a removed segment may no longer fit by a few blocks.
    fn restore(&self) {
        match self {
            Self::Simulated(disk, _) => disk.set_room(Some(280 * u64::from(self.unit()))),
            Self::Real(path) => fs::remove_file(path.join(".filler")).unwrap(),
        }
    }

    /// Publishes orders, and a few quiet messages, until the log is full. Returns the number of each.
    fn fill(&self, node: &Node) -> (u64, u64) {
        drop([ORDERS, QUIET].map(|topic| node.subscribe(topic, BILLING)));
        let settings =
            ProducerSettings { patience: Duration::from_millis(200), ..ProducerSettings::default() };
        let producer = Producer::new(node.broker(), ORDERS, settings);
        let mut quiet = 0;
        while node.statistics(ORDERS).failed_appends == 0 {
            if node.statistics(ORDERS).entries >= quiet * 45 {
                node.publish(QUIET, quiet..quiet + 1);
                quiet += 1;
            }
            let _refused_when_full = wait(producer.send(self.message()).unwrap());
        }
        self.exhaust();
        let orders = node.statistics(ORDERS).entries;
        assert!(orders > 100, "only {orders} units fit");
        (orders, quiet)
    }
}

fn consume_orders(node: &Node) -> u64 {
    let mut count = 0;
    node.receive(ORDERS, BILLING, |_| {
        count += 1;
        true
    });
    count
}

fn delete(node: &Node, topic: &str) {
    wait(node.broker().unload_topic(topic)).unwrap();
    wait(node.broker().delete_topic(topic)).unwrap();
}

/// Fills the volume three times. Space is freed by consuming, by consuming after restarts, and by deleting.
fn recovers_from_a_full_disk(volume: &Volume, options: &BrokerOptions) {
    for (restarts, deletes) in [(0, false), (3, false), (1, true)] {
        let mut node = volume.start(options);
        let (orders, quiet) = volume.fill(&node);
        for _ in 0..restarts {
            drop(node);
            volume.exhaust();
            node = volume.start(options);
            assert_eq!(node.statistics(ORDERS).entries, orders);
        }
        if deletes {
            delete(&node, ORDERS);
        }
        let producer = Producer::new(node.broker(), "waiting", ProducerSettings::default());
        let pending: Vec<_> = (0..100).map(|_| producer.send(volume.message()).unwrap()).collect();
        if !deletes {
            assert_eq!(consume_orders(&node), orders);
        }
        for sent in pending {
            wait(sent).unwrap();
        }
        drop(producer);
        node.publish(ORDERS, 0..3);
        assert_eq!(node.drain(ORDERS), [0, 1, 2]);
        assert_eq!(node.drain(QUIET), numbers(0..quiet));
        for topic in [ORDERS, QUIET, "waiting"] {
            delete(&node, topic);
        }
        volume.restore();
    }
}

fn quiet_topic_does_not_pin_segments(volume: &Volume) {
    let mut options = BrokerOptions::default();
    (options.topic.ledger.min_roll_age, options.topic.ledger.max_entries_per_ledger) = (Duration::ZERO, 766);
    let node = volume.start(&options);
    drop([ORDERS, QUIET].map(|topic| node.subscribe(topic, BILLING)));
    let producer = Producer::new(node.broker(), ORDERS, ProducerSettings::default());
    for sent in 0..766 {
        if sent % 55 == 0 {
            node.publish(QUIET, sent / 55..sent / 55 + 1);
        }
        wait(producer.send(volume.message()).unwrap()).unwrap();
    }
    assert!(volume.used_units() > 766);
    assert_eq!(consume_orders(&node), 766);
    wait_until("less than three segments are used", || volume.used_units() < 3 * 64);
    println!("{} units are used", volume.used_units());
    drop((producer, node));
    assert_eq!(volume.start(&options).drain(QUIET), numbers(0..14));
}

#[test]
fn simulated_full_disk_recovers() {
    let mut options = BrokerOptions::default();
    for deduplication in [None, Some(Deduplication::default())] {
        options.topic.deduplication = deduplication;
        recovers_from_a_full_disk(&Volume::simulated(280), &options);
    }
}

#[test]
fn simulated_disk_is_compacted() {
    quiet_topic_does_not_pin_segments(&Volume::simulated(2_000));
}

#[test]
#[ignore = "fills the file system in FOLIO_SMALL_VOLUME; run by ci/disk"]
fn real_full_disk_recovers() {
    let path =
        PathBuf::from(std::env::var_os("FOLIO_SMALL_VOLUME").expect("ci/disk sets FOLIO_SMALL_VOLUME"));
    recovers_from_a_full_disk(&Volume::Real(path.clone()), &BrokerOptions::default());
    let inspection = folio_ledger::inspect(path).unwrap();
    assert!(inspection.is_sound(), "{inspection}");
}

/// A restart allocates the reserved segments again, and the ballast grows in steps.
#[test]
#[ignore = "needs a small volume; run by ci/disk"]
fn real_allocation_needs_space_only_for_what_it_adds() {
    use folio_ledger::storage::layer::{Directory, Mode, RealDirectory, StoreFile};

    let directory = RealDirectory::new(std::env::var_os("FOLIO_SMALL_VOLUME").unwrap());
    let file = directory.open("allocated", Mode::Create).unwrap();
    for mebibytes in [200, 200, 210] {
        file.preallocate(mebibytes << 20).unwrap();
        assert_eq!(file.size().unwrap(), mebibytes << 20);
    }
    assert_eq!(file.preallocate(400 << 20).unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    directory.remove("allocated").unwrap();
}

#[test]
#[ignore = "writes 900 MiB; run by ci/disk"]
fn real_disk_is_compacted() {
    let directory = TempDir::new("compacted");
    quiet_topic_does_not_pin_segments(&Volume::Real(directory.path().to_owned()));
}
