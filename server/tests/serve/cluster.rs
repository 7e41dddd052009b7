//! Tests clusters of several servers that share in-memory engines.

mod admin;
mod flow;
mod ownership;
mod recreated;
pub(crate) mod relay;
mod replication;
mod settings;
mod shared;

use std::io::Write;

use folio::{Server, ServerBuilder};
use folio_broker::ledger::RepairReport;
use folio_cluster::test_util::{Link, MemoryEngines};
use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, LookupOutcome};

use crate::client::{Client, ID, connect, frame, producer, subscribe};

/// The brokers of one cluster. Each is identified by the order in which it was started, from 0.
pub(crate) struct Brokers {
    pub(crate) engines: MemoryEngines,
    configure: Box<dyn Fn(ServerBuilder) -> ServerBuilder + Send + Sync>,
    collects_garbage: bool,
    /// A server is `None` once it has been stopped.
    nodes: Vec<(Option<Server>, Link)>,
}

impl Brokers {
    /// Starts `count` brokers. Their leases are long, so that a slow machine does not make topics move.
    pub(crate) fn start(count: usize) -> Self {
        Self::start_with(count, |builder| builder)
    }

    /// Starts `count` brokers with the settings of `configure`.
    pub(crate) fn start_with(
        count: usize,
        configure: impl Fn(ServerBuilder) -> ServerBuilder + Send + Sync + 'static,
    ) -> Self {
        let mut brokers = Self {
            engines: MemoryEngines::new(),
            configure: Box::new(configure),
            collects_garbage: true,
            nodes: Vec::new(),
        };
        for _ in 0..count {
            brokers.add();
        }
        brokers
    }

    /// Starts `count` brokers of a cluster that can be [repaired](Self::repair). Deleted ledgers stay in the bucket.
    pub(crate) fn start_repairable(count: usize) -> Self {
        let mut brokers = Self::start(0);
        brokers.collects_garbage = false;
        brokers.engines.link().establish().unwrap();
        for _ in 0..count {
            brokers.add();
        }
        brokers
    }

    /// Stops all brokers, and returns etcd to the state that the engines have `saved`.
    pub(crate) fn restore_etcd(&mut self, saved: &[u8]) {
        for (server, _) in self.nodes.drain(..) {
            server.map(Server::shutdown).transpose().unwrap();
        }
        self.engines = self.engines.with_etcd_from(saved).unwrap();
    }

    /// Repairs the cluster, whose brokers must have been stopped.
    pub(crate) fn repair(&self) -> RepairReport {
        self.engines.link().repair_with(folio::repair_topics).unwrap()
    }

    /// Starts another broker, and returns its index. Some topics then move to it.
    pub(crate) fn add(&mut self) -> usize {
        self.add_with(|builder| builder)
    }

    /// Like [`add`](Self::add), with additional settings.
    pub(crate) fn add_with(&mut self, configure: impl FnOnce(ServerBuilder) -> ServerBuilder) -> usize {
        let link = self.engines.link();
        let builder =
            configure((self.configure)(Server::builder().set("brokerLeaseSeconds", "120").unwrap()));
        let cluster = if self.collects_garbage { link.connect() } else { link.connect_without_packing() };
        self.nodes.push((Some(builder.with_cluster(cluster.unwrap()).unwrap()), link));
        self.nodes.len() - 1
    }

    #[track_caller]
    pub(crate) fn server(&self, index: usize) -> &Server {
        self.nodes[index].0.as_ref().expect("the broker has been stopped")
    }

    /// Returns a broker's path to the engines.
    pub(crate) fn link(&self, index: usize) -> &Link {
        &self.nodes[index].1
    }

    /// Returns the running servers with their indexes.
    pub(crate) fn running(&self) -> impl Iterator<Item = (usize, &Server)> {
        self.nodes.iter().enumerate().filter_map(|(index, (server, _))| Some((index, server.as_ref()?)))
    }

    /// Stops a broker gracefully.
    pub(crate) fn stop(&mut self, index: usize) -> Result<(), folio::Error> {
        self.nodes[index].0.take().unwrap().shutdown()
    }

    /// Returns the owner of `topic` according to the broker `asked`, or `None` if the lookup fails.
    pub(crate) fn lookup(&self, asked: usize, topic: &str) -> Option<usize> {
        let response = try_lookup(self.server(asked), topic)?;
        let url = response.broker_url.as_ref().filter(|_| response.outcome() == LookupOutcome::Connect)?;
        self.running().find(|(_, server)| server.url() == *url).map(|(index, _)| index)
    }

    /// Returns the owner of `topic` according to the last running broker. Repeats the lookup if it fails.
    pub(crate) fn owner(&self, topic: &str) -> usize {
        let ((asked, _), mut owner) = (self.running().last().unwrap(), None);
        wait_until("the topic has an owner", || {
            owner = self.lookup(asked, topic);
            owner.is_some()
        });
        owner.unwrap()
    }

    /// Returns a name of the form `{prefix}-{number}` that the broker `index` owns.
    pub(crate) fn topic_on(&self, index: usize, prefix: &str) -> String {
        let mut names = (0..1_000).map(|number| format!("{prefix}-{number}"));
        names.find(|name| self.owner(name) == index).expect("the broker owns no topic")
    }

    /// Creates a producer on the owner of `topic`. Retries like a Pulsar client.
    pub(crate) fn producer(&self, topic: &str) -> Client {
        self.attach(topic, &producer(topic, ID))
    }

    /// Creates a consumer without permits on the owner of `topic`. Retries like a Pulsar client.
    pub(crate) fn consumer(&self, topic: &str, subscription: &str) -> Client {
        self.attach(topic, &subscribe(topic, subscription, ID))
    }

    /// Sends `request` to the owner of `topic` until it succeeds, and returns the connection.
    pub(crate) fn attach(&self, topic: &str, request: &Command) -> Client {
        let mut attached = None;
        wait_until("the owner accepts the client", || {
            match try_request(self.server(self.owner(topic)), request) {
                Some((Command::ProducerSuccess(_) | Command::Success(_), client)) => attached = Some(client),
                Some((Command::Error(error), _)) if error.error() == command::ErrorCode::ServiceNotReady => {}
                Some((other, _)) => panic!("{other:?}"),
                None => {}
            }
            attached.is_some()
        });
        attached.unwrap()
    }
}

impl Drop for Brokers {
    fn drop(&mut self) {
        // Otherwise each server would wait for its engines before it stops.
        for (_, link) in &self.nodes {
            link.set_etcd_reachable(true);
            link.set_bucket_reachable(true);
        }
    }
}

/// Sends `request` on a new connection. Returns `None` if that is closed first, as after the loss of a lease.
fn try_request(server: &Server, request: &Command) -> Option<(Command, Client)> {
    let mut client = Client::open(server.address());
    client.0.write_all(&[frame(&connect(), &[]), frame(request, &[])].concat()).ok()?;
    let (connected, _) = client.read()?;
    assert!(matches!(connected, Command::Connected(_)), "{connected:?}");
    Some((client.read()?.0, client))
}

fn try_lookup(server: &Server, topic: &str) -> Option<command::LookupResponse> {
    match try_request(server, &Command::Lookup(message!(command::Lookup { topic: topic.to_owned() })))?.0 {
        Command::LookupResponse(response) => Some(response),
        other => panic!("{other:?}"),
    }
}

/// Sends a binary lookup to `server`.
pub(crate) fn lookup(server: &Server, topic: &str) -> command::LookupResponse {
    try_lookup(server, topic).expect("the server closed the connection")
}
