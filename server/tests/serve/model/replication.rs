//! The remote cluster, to which namespaces can be replicated.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use folio_test_support::wait_until;
use folio_wire::protocol::{Command, command};
use folio_wire::{Entry, message};
use serde_json::{Value, json};

use super::link::{self, Link};
use super::process::serve;
use super::state::is_within;
use super::world::World;
use crate::client::{ID, http_at};
use crate::process::Process;
use crate::replication::forwarder::Forwarder;

const SETTINGS: [&str; 3] =
    ["clusterName=remote", "defaultRetentionTimeInMinutes=-1", "defaultRetentionSizeInMB=-1"];

/// A second server that retains everything. It is down until the first check.
pub(super) struct Remote {
    server: Option<Process>,
    /// Keeps the address the same across restarts.
    forwarder: Forwarder,
    directory: PathBuf,
    /// The messages from this sequence ID on must be copied only once.
    unique_from: u64,
}

impl Remote {
    pub(super) fn new(directory: &Path) -> Self {
        Self {
            server: None,
            forwarder: Forwarder::new(None),
            directory: directory.to_owned(),
            unique_from: 0,
        }
    }

    pub(super) fn url(&self) -> String {
        format!("pulsar://{}", self.forwarder.address)
    }

    fn start(&mut self) -> &Process {
        self.server.get_or_insert_with(|| {
            let (data, log) = (self.directory.join("remote"), self.directory.join("log"));
            let server = serve(Some(&data), &SETTINGS.map(str::to_owned), &log).unwrap();
            self.forwarder.state().target = Some(server.address());
            server
        })
    }
}

pub(super) fn add_cluster(world: &mut World) {
    world.expect(
        200,
        "PUT",
        "clusters/remote",
        &json!({ "brokerServiceUrl": world.remote.url() }).to_string(),
    );
}

/// Stops or kills the remote cluster. It is down most of the time, and is then checked first, which starts it.
pub(super) fn interrupt_remote(world: &mut World) -> Option<()> {
    if world.remote.server.is_none() {
        check_remote(world)?;
    }
    stop_remote(world)
}

/// Stops or kills the remote cluster, if it is running.
pub(super) fn stop_remote(world: &mut World) -> Option<()> {
    let mut server = world.remote.server.take()?;
    world.remote.forwarder.state().target = None;
    if world.random.one_in(2) {
        world.note("stop the remote cluster");
        server.stop();
    } else {
        world.note("kill the remote cluster");
    }
    Some(())
}

/// Stops the remote cluster if it has other partitions of a topic in `scope`, because the server would then refuse
/// to begin replicating it. A topic can be created again with fewer partitions, or grow while it is not replicated.
pub(super) fn hide_other_partitions(world: &mut World, scope: &str) {
    let Some(remote) = &world.remote.server else { return };

    let differs = |(topic, partitions): (&String, &u32)| {
        let path = format!("persistent/{topic}/partitions");
        let (status, body) = http_at(remote.http_address(), "GET", &path, "", "");
        status == 200 && serde_json::from_str::<Value>(&body).unwrap()["partitions"] != *partitions
    };
    if world.model.topics.iter().filter(|(topic, _)| is_within(topic, scope)).any(differs) {
        stop_remote(world);
    }
}

/// Lets the remote cluster receive the messages so far again, because the server returns to an earlier state.
pub(super) fn allow_duplicates(world: &mut World) {
    world.remote.unique_from = world.next_sequence;
}

/// Starts the remote cluster, and checks that it receives the replicated messages once and in order.
///
/// It may also have other messages: those of deleted topics, and those that a restore has undone or repeated.
pub(super) fn check_remote(world: &mut World) -> Option<()> {
    world.model.logs.values().find(|log| !log.replicated.is_empty())?;
    world.note("check the remote cluster");
    if world.remote.server.is_none() {
        world.remote.start();
        // Updating the cluster ends the backoff of its replicators.
        let body = json!({ "brokerServiceUrl": world.remote.url(), "serviceUrl": format!("http://127.0.0.1/{}", world.step) });
        world.expect(200, "POST", "clusters/remote", &body.to_string());
    }
    for (name, log) in world.model.logs.iter().filter(|(_, log)| !log.replicated.is_empty()) {
        let mut reader = Link::connect(world.remote.start().address());
        let request = link::reader(name, "inspector", None);
        wait_until(&format!("the remote cluster has {name}"), || reader.try_request(&request).is_ok());
        reader.send(&link::flow(100_000));

        let mut copies = BTreeMap::<_, usize>::new();
        let mut receive = |reader: &mut Link| loop {
            let (Command::Message(delivery), entry) = reader.poll()? else { continue };
            assert!(!log.aborted.iter().any(|aborted| aborted.matches(&entry)), "{name} has an aborted copy");
            *copies.entry(Entry::parse(&entry).unwrap().payload.to_vec()).or_default() += 1;
            break Some(((delivery.message_id.ledger, delivery.message_id.entry), entry));
        };

        let mut last_read = (-1, -1);
        for message in &log.replicated {
            wait_until(&format!("the remote cluster has {message:?} of {name}"), || {
                std::iter::from_fn(|| receive(&mut reader)).any(|(id, entry)| {
                    last_read = id;
                    message.matches(&entry)
                })
            });
        }

        // A backlog that is sent again follows the first copy of the last message. An open transaction can block it.
        if !log.has_transactions {
            wait_until(&format!("{name} has no replication backlog"), || {
                world.get(&format!("persistent/{name}/stats"))["replication"]["remote"]["replicationBacklog"]
                    == 0
            });
        }
        let request = Command::GetLastMessageId(message!(command::ConsumerRequest { consumer_id: ID }));
        let response = reader.request(&request);
        let Command::GetLastMessageIdResponse(response) = response else { panic!("{response:?}") };
        let last = (response.last_message_id.ledger, response.last_message_id.entry);
        wait_until(&format!("all copies of {name} are read"), || {
            last_read >= last || std::iter::from_fn(|| receive(&mut reader)).any(|(id, _)| id >= last)
        });
        reader.try_request(&link::close_consumer()).unwrap();

        for message in log.replicated.iter().filter(|message| message.sequence >= world.remote.unique_from) {
            // Without deduplication, the log itself can have a message twice.
            let stored = log.entries.iter().filter(|(_, stored)| stored == message).count();
            assert!(copies[&message.payload()] <= stored, "{message:?} of {name} was copied twice");
        }
    }
    Some(())
}
