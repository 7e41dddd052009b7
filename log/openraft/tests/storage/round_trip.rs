//! A command, a vote or a log ID is read as it was written, or is refused.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::{self, Debug, Display};
use std::io::{self, ErrorKind};
use std::marker::PhantomData;
use std::net::IpAddr;

use folio_log::storage::layer::SimDirectory;
use folio_openraft::{RaftLog, encoded_len};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::testing::{blank_ent, log_id};
use openraft::{EntryPayload, RaftLogReader, Vote};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use serde_json::{Value, json};

use crate::open_simulated;

openraft::declare_raft_types!(Types: D = Command, R = (), NodeId = NodeId);

#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
struct NodeId(i128, Option<()>);

/// A change of an optional field, where `Some(None)` clears it and `None` leaves it alone.
type Patch = Option<Option<String>>;

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
enum Command {
    Patches(Vec<Patch>),
    Units(Option<()>, (), Option<Unit>, PhantomData<u8>, Option<Option<()>>),
    Wrapped { wrapper: Option<Wrapper>, address: IpAddr, bytes: ByteBuf, wide: (i128, u128) },
    Json(Option<Value>),
    Keys(BTreeMap<Patch, Patch>),
    Flat(Flat),
    Tagged(Tagged),
    Untagged(Option<Untagged>),
    Floats(f32, f64, Untagged),
    Hashed(HashMap<u32, Patch>, HashSet<u32>),
    Forgetful(Forgetful),
    Nested(Box<Command>),
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Unit;

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Wrapper(Patch);

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Flat {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name: Patch,
    #[serde(flatten)]
    rest: BTreeMap<String, Patch>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(tag = "type")]
enum Tagged {
    Update { name: Patch, flag: Option<()> },
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(untagged)]
enum Untagged {
    Nothing,
    Narrow(u32),
    Wide(u64),
    Float(f64),
    Text(String),
    Bytes(ByteBuf),
    Update { name: Patch },
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Forgetful {
    #[serde(skip_deserializing)]
    count: u32,
}

fn patches() -> Vec<Patch> {
    vec![None, Some(None), Some(Some("name".to_owned())), None, Some(None)]
}

#[tokio::test]
async fn nested_options_are_read_as_written() {
    let mut commands = vec![
        Command::Patches(patches()),
        Command::Units(Some(()), (), Some(Unit), PhantomData, Some(Some(()))),
        Command::Units(None, (), None, PhantomData, Some(None)),
        Command::Json(Some(Value::Null)),
        Command::Json(Some(json!([null, { "a": null }]))),
        Command::Keys(patches().into_iter().zip(patches().into_iter().rev()).collect()),
        Command::Untagged(Some(Untagged::Nothing)),
    ];
    for name in patches() {
        commands.extend([
            Command::Wrapped {
                wrapper: Some(Wrapper(name.clone())),
                address: IpAddr::from([192, 0, 2, 1]),
                bytes: ByteBuf::from([0xc0, 0xc1]),
                wide: (i128::MIN, u128::MAX),
            },
            Command::Flat(Flat {
                name: name.clone(),
                rest: BTreeMap::from([("a".to_owned(), name.clone())]),
            }),
            Command::Tagged(Tagged::Update { name: name.clone(), flag: Some(()) }),
            Command::Untagged(Some(Untagged::Update { name })),
        ]);
    }

    for command in commands {
        assert_eq!(write_and_read(command.clone()).await.unwrap(), command);
    }
}

#[tokio::test]
async fn floats_keep_their_bits() {
    let nan_with_payload = f64::from_bits(0xfff8_0000_0000_1234);

    for (single, double) in [(f32::NAN, nan_with_payload), (-0.0, -0.0), (f32::INFINITY, 1.0)] {
        let read = write_and_read(Command::Floats(single, double, Untagged::Float(double))).await.unwrap();
        let Command::Floats(first, second, Untagged::Float(third)) = read else { panic!("read {read:?}") };
        assert_eq!(first.to_bits(), single.to_bits());
        assert_eq!([second.to_bits(), third.to_bits()], [double.to_bits(); 2]);
    }
}

#[tokio::test]
async fn hash_maps_are_accepted_although_their_order_changes() {
    let map = (0..100).zip(patches().into_iter().cycle()).collect();
    let command = Command::Hashed(map, (0..100).collect());

    assert_eq!(write_and_read(command.clone()).await.unwrap(), command);
}

#[tokio::test]
async fn command_that_would_be_read_as_another_is_refused() {
    let commands = [
        Command::Untagged(Some(Untagged::Wide(1))),
        Command::Untagged(Some(Untagged::Bytes(ByteBuf::from(*b"text")))),
        Command::Forgetful(Forgetful { count: 1 }),
    ];

    for command in commands {
        assert_eq!(encoded_len(&command).unwrap_err().kind(), ErrorKind::InvalidInput);
        let error = write_and_read(command).await.unwrap_err();
        assert!(error.to_string().contains("it would be read as a different value"), "{error}");
    }
}

#[tokio::test]
async fn deepest_command_that_encoded_len_accepts_is_stored() {
    // The variant and its list are two levels.
    let nested =
        |depth| (2..depth).fold(Command::Patches(patches()), |inner, _| Command::Nested(inner.into()));
    let json =
        |depth| Command::Json(Some((1..depth).fold(Value::Null, |inner, _| Value::Array(vec![inner]))));

    for command in [nested(256), json(256)] {
        encoded_len(&command).unwrap();
        assert_eq!(write_and_read(command.clone()).await.unwrap(), command);
    }
    for command in [nested(257), json(257)] {
        assert_eq!(encoded_len(&command).unwrap_err().kind(), ErrorKind::InvalidInput);
    }

    let error = write_and_read(nested(2000)).await.unwrap_err();
    assert!(error.to_string().contains("it is nested too deeply"), "{error}");
}

#[tokio::test]
async fn node_ids_are_read_as_written() {
    let log = open_simulated(&SimDirectory::new()).await;
    let node = NodeId(i128::MIN, Some(()));
    let vote = Vote::new(2, node);
    let purged = log_id::<Types>(1, node, 5);

    let mut storage = RaftLog::<Types>::open(log.clone()).unwrap();
    storage.save_vote(&vote).await.unwrap();
    storage.purge(purged).await.unwrap();
    drop(storage);

    let mut storage = RaftLog::<Types>::open(log).unwrap();
    assert_eq!(storage.get_log_reader().await.read_vote().await.unwrap(), Some(vote));
    assert_eq!(storage.get_log_state().await.unwrap().last_purged_log_id, Some(purged));
}

/// Appends `command` to a new log, and reads it. Checks that a refused command is not written.
async fn write_and_read(command: Command) -> io::Result<Command> {
    let log = open_simulated(&SimDirectory::new()).await;
    let mut storage = RaftLog::<Types>::open(log.clone())?;
    let mut entry = blank_ent::<Types>(1, NodeId::default(), 0);
    entry.payload = EntryPayload::Normal(command);

    if let Err(error) = storage.blocking_append([entry]).await {
        assert_eq!(log.unsynced_indexes(), 0..0);
        return Err(io::Error::other(error));
    }
    match storage.get_log_reader().await.try_get_log_entries(..).await?.remove(0).payload {
        EntryPayload::Normal(command) => Ok(command),
        other => panic!("read {other:?}"),
    }
}

impl Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Debug::fmt(self, f)
    }
}

impl Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Debug::fmt(self, f)
    }
}
