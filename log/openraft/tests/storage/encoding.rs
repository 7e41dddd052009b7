//! The types that applications put into entries.

use std::collections::BTreeMap;
use std::fmt::{self, Debug, Display};
use std::io::{self, ErrorKind};
use std::net::IpAddr;

use folio_log::Log;
use folio_log::storage::layer::SimDirectory;
use folio_openraft::{RaftLog, encoded_len};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::testing::{blank_ent, log_id};
use openraft::type_config::alias::EntryOf;
use openraft::{EntryPayload, RaftLogReader};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use serde_json::json;

use crate::open_simulated;

openraft::declare_raft_types!(Current: D = Command, R = ());
openraft::declare_raft_types!(Next: D = NextCommand, R = ());

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
enum Command {
    Put { key: String, value: String },
    Update { dropped: Option<()>, flag: Option<()> },
    Numbers(Vec<u8>),
    Bytes(ByteBuf),
    Json(serde_json::Value),
    Tagged(Tagged),
    Untagged(Untagged),
    Flat(Flat<IpAddr>),
    FlatWide(Flat<u128>),
    Wide(u128),
    TupleKeys(BTreeMap<(u8, u8), f64>),
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(tag = "type")]
enum Tagged {
    Clear,
    Set { data: Vec<u8> },
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(untagged)]
enum Untagged {
    Address(IpAddr),
    Text(String),
    Data(Vec<u8>),
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Flat<T> {
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<u32>,
    id: u32,
    #[serde(flatten)]
    rest: BTreeMap<String, T>,
}

/// [`Command`] in a later release, with a new variant, new and removed fields, and another order.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
enum NextCommand {
    Clear,
    Put {
        #[serde(default)]
        ttl: u32,
        value: String,
        key: String,
    },
    Update {
        added: Option<()>,
        flag: Option<()>,
    },
}

#[tokio::test]
async fn types_that_need_a_self_describing_format_are_read_back() {
    let address = IpAddr::from([192, 0, 2, 1]);
    let commands = [
        Command::Json(json!({ "list": [1, -2, 0.1, null, u64::MAX], "nested": { "text": "x" } })),
        Command::Tagged(Tagged::Clear),
        Command::Tagged(Tagged::Set { data: vec![0, 255] }),
        Command::Untagged(Untagged::Address(address)),
        Command::Untagged(Untagged::Text("text".to_owned())),
        Command::Untagged(Untagged::Data(b"text".to_vec())),
        Command::Flat(Flat { ttl: None, id: 1, rest: BTreeMap::from([("peer".to_owned(), address)]) }),
        Command::Flat(Flat { ttl: Some(5), id: 2, rest: BTreeMap::new() }),
        Command::Bytes(ByteBuf::from([0, 255])),
        Command::Wide(u128::MAX),
        Command::TupleKeys(BTreeMap::from([((1, 2), f64::INFINITY)])),
    ];

    for command in commands {
        let log = open_simulated(&SimDirectory::new()).await;
        write(&log, command.clone()).await.unwrap();

        let mut reader = RaftLog::<Current>::open(log).unwrap().get_log_reader().await;
        assert_eq!(reader.try_get_log_entries(..).await.unwrap(), [entry(command)]);
    }
}

#[tokio::test]
async fn later_release_with_more_fields_reads_old_entries() {
    let log = open_simulated(&SimDirectory::new()).await;
    write(&log, Command::Put { key: "k".to_owned(), value: "v".to_owned() }).await.unwrap();

    let mut reader = RaftLog::<Next>::open(log).unwrap().get_log_reader().await;
    let entries = reader.try_get_log_entries(..).await.unwrap();
    let expected = NextCommand::Put { ttl: 0, value: "v".to_owned(), key: "k".to_owned() };
    assert_eq!(entries[0].payload, EntryPayload::Normal(expected));
}

#[tokio::test]
async fn later_release_with_other_fields_reads_nested_options() {
    for (dropped, flag) in [(None, Some(())), (Some(()), None)] {
        let log = open_simulated(&SimDirectory::new()).await;
        write(&log, Command::Update { dropped, flag }).await.unwrap();

        let mut reader = RaftLog::<Next>::open(log).unwrap().get_log_reader().await;
        let entries = reader.try_get_log_entries(..).await.unwrap();
        assert_eq!(entries[0].payload, EntryPayload::Normal(NextCommand::Update { added: None, flag }));
    }
}

#[tokio::test]
async fn entry_that_cannot_be_read_back_is_not_written() {
    let log = open_simulated(&SimDirectory::new()).await;
    let command = Command::FlatWide(Flat { ttl: None, id: 1, rest: BTreeMap::from([("n".to_owned(), 1)]) });
    assert_eq!(encoded_len(&command).unwrap_err().kind(), ErrorKind::InvalidInput);

    let error = write(&log, command).await.unwrap_err();
    let expected = "cannot append entry 1000000 to the log \"raft\": its encoding cannot be decoded again";
    assert!(error.to_string().contains(expected), "{error}");
    assert_eq!(log.unsynced_indexes(), 0..0);
}

#[test]
fn entry_adds_at_most_82_bytes_to_its_command() {
    let command = Command::Wide(0);
    let mut entry = entry(command.clone());
    entry.log_id = log_id::<Current>(u64::MAX, u64::MAX, u64::MAX);

    assert_eq!(encoded_len(&entry).unwrap() - encoded_len(&command).unwrap(), 82);
}

#[test]
fn sizes_are_those_in_the_readme() {
    let bytes: Vec<u8> = (0..=255).cycle().take(1024).collect();
    let put = Command::Put { key: "k".repeat(16), value: "v".repeat(100) };
    let rows = [
        ("None (a blank entry)", blank_ent::<Current>(3, 1, 1_000_000)),
        ("A key of 16 bytes and a value of 100, as strings", entry(put)),
        ("`Some(())` and `None`, in two fields", entry(Command::Update { dropped: None, flag: Some(()) })),
        ("1 KiB of evenly distributed bytes, as a `Vec<u8>`", entry(Command::Numbers(bytes.clone()))),
        ("The same with `serde_bytes`", entry(Command::Bytes(ByteBuf::from(bytes)))),
    ];

    let table = rows.map(|(name, entry)| {
        let json_bytes = serde_json::to_vec(&entry).unwrap().len();
        format!("| {name} | {} | {json_bytes} |", encoded_len(&entry).unwrap())
    });
    let readme = include_str!("../../README.md");
    assert!(table.iter().all(|row| readme.contains(row)), "the README must have:\n{}", table.join("\n"));
}

fn entry(command: Command) -> EntryOf<Current> {
    let mut entry = blank_ent::<Current>(3, 1, 1_000_000);
    entry.payload = EntryPayload::Normal(command);
    entry
}

async fn write(log: &Log, command: Command) -> io::Result<()> {
    let mut storage = RaftLog::<Current>::open(log.clone())?;
    storage.blocking_append([entry(command)]).await.map_err(io::Error::other)
}

impl Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Debug::fmt(self, f)
    }
}

impl Display for NextCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Debug::fmt(self, f)
    }
}
