//! Adds an admin API and replicated subscriptions to the mock of Pulsar's broker.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use folio_wire::{Entry, Metadata, Properties};
use prost::Message;
use serde_json::{Value, json};

use super::TOPIC;
use crate::client::{Client, send_entry};
use crate::replication::to_pulsar::mock::{POSITION, Pulsar};

const REQUEST: i32 = 10;
const RESPONSE: i32 = 11;
const UPDATE: i32 = 13;

#[derive(Message)]
struct SnapshotRequest {
    #[prost(string, required, tag = 1)]
    id: String,
}

/// The body of a response or an update.
#[derive(Message)]
struct NamedPlace {
    #[prost(string, required, tag = 1)]
    name: String,
    #[prost(message, required, tag = 2)]
    place: Place,
}

#[derive(Message)]
struct Place {
    #[prost(string, required, tag = 1)]
    cluster: String,
    #[prost(message, required, tag = 2)]
    position: Position,
}

#[derive(Message)]
struct Position {
    #[prost(int64, required, tag = 1)]
    ledger: i64,
    #[prost(int64, required, tag = 2)]
    entry: i64,
}

/// The cluster `old`, whose topic starts with the ledger 3.
pub(super) struct Standby {
    pub(super) broker: Pulsar,
    pub(super) admin: SocketAddr,
    /// The index of the last acknowledged entry of each subscription.
    pub(super) cursors: BTreeMap<String, i64>,
    /// The connection to Folio. Markers wait while there is none.
    pub(super) replicator: Option<Client>,
    pub(super) max_message_bytes: u32,
    /// The index of the first entry of each ledger.
    ledgers: BTreeMap<i64, i64>,
    next_entry: usize,
}

impl Standby {
    pub(super) fn start(replicator: Client) -> Arc<Mutex<Self>> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let standby = Arc::new(Mutex::new(Self {
            broker: Pulsar::start(),
            admin: listener.local_addr().unwrap(),
            cursors: BTreeMap::from([("pulsar.repl.us".to_owned(), -1)]),
            replicator: Some(replicator),
            max_message_bytes: 5 << 20,
            ledgers: BTreeMap::from([(3, 0)]),
            next_entry: 0,
        }));
        standby.lock().unwrap().broker.state().partitions = Some(0);

        let weak = Arc::downgrade(&standby);
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let Some(standby) = weak.upgrade() else { return };
                standby.lock().unwrap().answer(socket);
            }
        });

        let weak = Arc::downgrade(&standby);
        thread::spawn(move || {
            while let Some(standby) = weak.upgrade() {
                standby.lock().unwrap().handle_markers();
                thread::sleep(Duration::from_millis(5));
            }
        });
        standby
    }

    /// Starts a new ledger, as Pulsar does whenever it loads the topic.
    pub(super) fn add_ledger(&mut self) {
        let id = self.ledgers.keys().max().unwrap() + 1;
        self.ledgers.insert(id, self.entry_count());
    }

    /// Loses the entries from the message `payload` on, which must be in the newest ledger.
    pub(super) fn restore_before(&mut self, payload: &[u8]) {
        let mut state = self.broker.state();
        let is_lost = |(_, entry): &(_, Vec<u8>)| Entry::parse(entry).unwrap().payload == payload;
        self.next_entry = state.stored.iter().position(is_lost).unwrap();
        state.stored.truncate(self.next_entry);
        drop(state);

        self.add_ledger();
    }

    fn entry_count(&self) -> i64 {
        self.broker.state().stored.len().try_into().unwrap()
    }

    fn position(&self, index: i64) -> Position {
        let (&ledger, first) = self.ledgers.iter().rfind(|(_, first)| **first <= index.max(0)).unwrap();
        Position { ledger, entry: index - first }
    }

    fn index(&self, position: &Position) -> i64 {
        self.ledgers.get(&position.ledger).map_or(-1, |first| first + position.entry)
    }

    fn handle_markers(&mut self) {
        let Some(mut replicator) = self.replicator.take() else { return };
        let stored = self.broker.state().stored.clone();

        for (index, (_, bytes)) in (0..).zip(&stored).skip(self.next_entry) {
            let entry = Entry::parse(bytes).unwrap();
            if entry.metadata.marker_type == Some(UPDATE) {
                let update = NamedPlace::decode(entry.payload).unwrap();
                let last = self.index(&update.place.position);
                let cursor = self.cursors.entry(update.name).or_insert(-1);
                *cursor = last.max(*cursor);
            } else if entry.metadata.marker_type == Some(REQUEST) {
                let name = SnapshotRequest::decode(entry.payload).unwrap().id;
                let place = Place { cluster: "old".to_owned(), position: self.position(index) };
                let payload = NamedPlace { name, place }.encode_to_vec();

                let mut metadata = Metadata::new("pulsar.marker", 0, 1);
                metadata.marker_type = Some(RESPONSE);
                metadata.replicated_from = Some("old");
                metadata.properties = Properties::from(&[(POSITION, "3:0")]);
                replicator.write(&send_entry(0, &Entry::new(metadata, &payload).encode().unwrap()));
            }
        }
        self.next_entry = stored.len();
        self.replicator = Some(replicator);
    }

    fn answer(&self, mut socket: TcpStream) {
        let lines = BufReader::new(&socket).lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let path = head[0].strip_prefix("GET /admin/v2/").unwrap().split([' ', '?']).next().unwrap();

        let (headers, body) = match path.split_once("/ledger/") {
            Some((_, position)) => {
                let (ledger, entry) = position.split_once("/entry/").unwrap();
                let position = Position { ledger: ledger.parse().unwrap(), entry: entry.parse().unwrap() };
                (self.headers(self.index(&position).try_into().unwrap()), String::new())
            }
            None => (String::new(), self.get(path).to_string()),
        };
        let length = body.len();
        let head = format!("HTTP/1.1 200 OK\r\n{headers}connection: close\r\ncontent-length: {length}");
        // The command abandons a slow request for an entry.
        let _may_be_closed = write!(socket, "{head}\r\n\r\n{body}");
    }

    fn headers(&self, index: usize) -> String {
        let state = self.broker.state();
        let metadata = Entry::parse(&state.stored[index].1).unwrap().metadata;
        if let Some(kind) = metadata.marker_type {
            return format!("x-pulsar-marker-type: {kind}\r\n");
        }

        let time =
            humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(metadata.publish_time_ms));
        let chunk = metadata.chunk_id.map_or_default(|id| format!("x-pulsar-chunk-id: {id}\r\n"));
        format!(
            "x-pulsar-replicated-from: us\r\nx-pulsar-producer-name: {}\r\nx-pulsar-sequence-id: {}\r\n\
             x-pulsar-publish-time: {time}\r\n{chunk}",
            metadata.producer_name, metadata.sequence_id
        )
    }

    fn get(&self, path: &str) -> Value {
        match path.trim_start_matches(TOPIC) {
            "brokers/configuration/runtime" => {
                json!({ "clusterName": "old", "maxMessageSize": self.max_message_bytes })
            }
            "clusters/old" => json!({ "brokerServiceUrl": format!("pulsar://{}", self.broker.address) }),
            "namespaces/public/default" => json!({}),
            "namespaces/public/default/replication" => json!(["old", "us"]),
            "namespaces/public/default/retention" => {
                json!({ "retentionTimeInMinutes": -1, "retentionSizeInMB": -1 })
            }
            "persistent/public/default" => json!(["persistent://public/default/orders"]),
            "persistent/public/default/partitioned" => json!([]),
            "/stats" => json!({ "publishers": [], "subscriptions": {} }),
            "/internalStats" => self.internal_stats(),
            _ => Value::Null,
        }
    }

    fn internal_stats(&self) -> Value {
        let text = |index: i64| {
            let Position { ledger, entry } = self.position(index);
            format!("{ledger}:{entry}")
        };
        let cursor = |(name, &last)| (name, json!({ "markDeletePosition": text(last) }));
        let ledger = |(id, first): (&i64, &i64)| {
            let entries = self.ledgers.get(&(id + 1)).map_or(0, |end| end - first);
            json!({ "ledgerId": id, "entries": entries })
        };

        json!({
            "lastConfirmedEntry": text(self.entry_count() - 1),
            "ledgers": self.ledgers.iter().map(ledger).collect::<Vec<_>>(),
            "cursors": self.cursors.iter().map(cursor).collect::<BTreeMap<_, _>>(),
        })
    }
}
