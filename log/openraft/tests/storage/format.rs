//! The stored bytes. Released logs contain them, so a change of format needs a new version and fixture.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::io::ErrorKind;

use folio_log::storage::layer::SimDirectory;
use folio_log::{Log, WriteBatch};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::testing::blank_ent;
use openraft::type_config::alias::EntryOf;
use openraft::{BasicNode, EntryPayload, Membership, RaftLogReader, Vote};
use serde::{Deserialize, Serialize};

use crate::{RaftLog, Types, entries, id, open_simulated, read_all};

const V1_VALUE: &[u8] = b"FRFT\x01\x93\
    \x82\xa9leader_id\x82\xa4term\x02\xa7node_id\x07\xa9committed\xc3\
    \x82\xa9leader_id\x82\xa4term\x01\xa7node_id\x00\xa5index\x02\
    \x82\xa9leader_id\x82\xa4term\x01\xa7node_id\x00\xa5index\x00";

const V1_ENTRIES: [&[u8]; 3] = [
    b"\x82\xa6log_id\x82\xa9leader_id\x82\xa4term\x01\xa7node_id\x00\xa5index\x01\
      \xa7payload\xa5Blank",
    b"\x82\xa6log_id\x82\xa9leader_id\x82\xa4term\x01\xa7node_id\x00\xa5index\x02\
      \xa7payload\x81\xa6Normal\xa5x = 1",
    b"\x82\xa6log_id\x82\xa9leader_id\x82\xa4term\x01\xa7node_id\x00\xa5index\x03\
      \xa7payload\x81\xaaMembership\x82\xa7configs\x91\x91\x07\xa5nodes\x81\x07\x81\xa4addr\xa6node-7",
];

const V2_VALUE: &[u8] = b"FRFT\x02\x93\
    \x82\xa9leader_id\x82\xa4term\x02\xa7node_id\x07\xa9committed\xc3\
    \x82\xa9leader_id\x82\xa4term\x01\xa7node_id\x00\xa5index\x02\
    \x82\xa9leader_id\x82\xa4term\x01\xa7node_id\x00\xa5index\x00";

/// The command `[None, Some(None), Some(Some(7))]`, in the entries 1 and 2. Version 1 has lost a `Some`.
const V1_OPTIONS: &[u8] = b"\x82\xa6log_id\x82\xa9leader_id\x82\xa4term\x01\xa7node_id\x00\xa5index\x01\
    \xa7payload\x81\xa6Normal\x93\xc0\xc0\x07";
const V2_OPTIONS: &[u8] = b"\xc1\x92\x00\x01\
    \x82\xa6log_id\x82\xa9leader_id\x82\xa4term\x01\xa7node_id\x00\xa5index\x02\
    \xa7payload\x81\xa6Normal\x93\xc0\xc0\x07";

openraft::declare_raft_types!(OptionTypes: D = Options, R = ());

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Options([Option<Option<u8>>; 3]);

impl Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

fn options_entry(index: u64, options: [Option<Option<u8>>; 3]) -> EntryOf<OptionTypes> {
    let mut entry = blank_ent::<OptionTypes>(1, 0, index);
    entry.payload = EntryPayload::Normal(Options(options));
    entry
}

/// Returns the entries that [`V1_ENTRIES`] encodes.
fn fixture_entries() -> Vec<EntryOf<Types>> {
    let nodes = BTreeMap::from([(7, BasicNode::new("node-7"))]);
    let membership = Membership::new(vec![BTreeSet::from([7])], nodes).unwrap();

    let mut entries = entries(1, 1..4);
    entries[1].payload = EntryPayload::Normal("x = 1".to_owned());
    entries[2].payload = EntryPayload::Membership(membership);
    entries
}

#[tokio::test]
async fn written_bytes_are_those_of_version_2() {
    let log = open_simulated(&SimDirectory::new()).await;
    let mut storage = RaftLog::open(log.clone()).unwrap();
    storage.blocking_append([entries(1, 0..1), fixture_entries()].concat()).await.unwrap();
    storage.save_vote(&Vote::new_committed(2, 7)).await.unwrap();
    storage.save_committed(Some(id(1, 2))).await.unwrap();
    storage.purge(id(1, 0)).await.unwrap();

    let payloads: Vec<_> = log.read(1..).await.unwrap().into_iter().map(|entry| entry.payload).collect();
    assert_eq!(payloads, V1_ENTRIES, "entries without nested options are the same in both versions");
    assert_eq!(log.value(), V2_VALUE);
}

#[tokio::test]
async fn versions_1_and_2_are_readable() {
    for value in [V1_VALUE, V2_VALUE] {
        let mut storage = RaftLog::open(log_with(value, &V1_ENTRIES).await).unwrap();

        assert_eq!(read_all(&mut storage).await, fixture_entries());
        assert_eq!(
            storage.get_log_reader().await.read_vote().await.unwrap(),
            Some(Vote::new_committed(2, 7))
        );
        assert_eq!(storage.read_committed().await.unwrap(), Some(id(1, 2)));
        assert_eq!(storage.get_log_state().await.unwrap().last_purged_log_id, Some(id(1, 0)));
    }
}

#[tokio::test]
async fn append_to_a_log_of_version_1_raises_its_version_and_keeps_its_entries() {
    let log = log_with(V1_VALUE, &[V1_OPTIONS]).await;
    let mut storage = folio_openraft::RaftLog::<OptionTypes>::open(log.clone()).unwrap();
    let appended = options_entry(2, [None, Some(None), Some(Some(7))]);
    storage.blocking_append([appended.clone()]).await.unwrap();

    assert_eq!(log.read(2..).await.unwrap()[0].payload, V2_OPTIONS);
    assert!(log.value().starts_with(b"FRFT\x02"));

    let entries = storage.get_log_reader().await.try_get_log_entries(..).await.unwrap();
    assert_eq!(entries, [options_entry(1, [None, None, Some(Some(7))]), appended]);
}

#[tokio::test]
async fn entry_with_too_few_or_too_many_counts_is_not_read() {
    for counts in [b"\xc1\x91\x01".as_slice(), b"\xc1\x93\x00\x01\x00"] {
        let log = log_with(V2_VALUE, &[&[counts, V1_OPTIONS].concat()]).await;
        let mut storage = folio_openraft::RaftLog::<OptionTypes>::open(log).unwrap();

        let error = storage.get_log_reader().await.try_get_log_entries(..).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
    }
}

#[tokio::test]
async fn newer_version_is_refused() {
    let error = RaftLog::open(log_with(b"FRFT\x03", &[]).await).unwrap_err();

    assert_eq!(error.kind(), ErrorKind::InvalidData);
    assert!(error.to_string().contains("\"raft\": it has format version 3"), "{error}");
}

#[tokio::test]
async fn log_with_other_data_is_refused() {
    let json = br#"{"vote":null,"committed":null,"last_purged":null}"#;

    for value in [json.as_slice(), b"FRFT", b""] {
        let error = RaftLog::open(log_with(value, &[b"{}"]).await).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
        assert!(error.to_string().contains("not written by folio-openraft"), "{error}");
    }
}

#[tokio::test]
async fn undecodable_entry_is_named() {
    let mut storage = RaftLog::open(log_with(V1_VALUE, &[V1_ENTRIES[0], b"{}"]).await).unwrap();
    let error = storage.get_log_reader().await.try_get_log_entries(..).await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::InvalidData);
    assert!(error.to_string().starts_with("cannot decode entry 2 of the log \"raft\""), "{error}");
}

/// Returns a log that has `value`, and `entries` from index 1.
async fn log_with(value: &[u8], entries: &[&[u8]]) -> Log {
    let log = open_simulated(&SimDirectory::new()).await;
    let mut batch = WriteBatch::new();
    batch.set_value(&log, value).truncate_front(&log, 1).append_at(&log, 1, entries);
    batch.commit().await.unwrap();
    log
}
