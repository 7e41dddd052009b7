//! The second broker of a run on a cluster, and the operations that only a cluster has.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use folio_cluster::Ownership;
use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};

use super::catalog;
use super::link::Link;
use super::process::serve;
use super::state::namespace_of;
use super::world::World;
use crate::process::Process;

pub(super) fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set; run this test with `ci/cluster model`"))
}

pub(super) struct Cluster {
    pub(super) prefix: String,
    /// Whether the brokers relay connections, and forward admin requests instead of redirecting them.
    pub(super) relays: bool,
    /// `None` from a failover until all brokers are restarted.
    pub(super) peer: Option<Process>,
}

impl Cluster {
    pub(super) fn new(seed: u64) -> Self {
        Self { prefix: format!("model-{}-{seed}", std::process::id()), relays: seed % 3 != 2, peer: None }
    }

    pub(super) fn url(&self) -> String {
        format!("s3://{}/{}", variable("FOLIO_BUCKET"), self.prefix)
    }

    pub(super) fn settings(&self) -> [String; 8] {
        [
            format!("storageUrl={}", self.url()),
            format!("etcdEndpoints={}", variable("FOLIO_ETCD")),
            format!("etcdPrefix=/{}", self.prefix),
            format!("clusterRelayEnabled={}", self.relays),
            "brokerLeaseSeconds=3".to_owned(),
            "storageFlushIntervalMillis=2".to_owned(),
            "storageCollectIntervalSeconds=1".to_owned(),
            "storageBackupIntervalSeconds=1".to_owned(),
        ]
    }
}

impl World {
    fn peer(&self) -> Option<&Process> {
        self.cluster.as_ref()?.peer.as_ref()
    }

    /// Returns the address of the broker that serves `topic`, or `None` if the lookup is refused for good.
    pub(super) fn find_owner(&self, topic: &str) -> Option<SocketAddr> {
        if self.peer().is_none() {
            return Some(self.server.address());
        }
        Self::look_up(self.server.address(), topic)
    }

    /// Asks `broker` for the owner of `topic`.
    fn look_up(broker: SocketAddr, topic: &str) -> Option<SocketAddr> {
        let (lookup, mut url) =
            (Command::Lookup(message!(command::Lookup { topic: topic.to_owned() })), None);
        wait_until("the lookup is answered", || {
            let response = Link::connect(broker).request(&lookup);
            let Command::LookupResponse(found) = response else { panic!("{response:?}") };
            url.clone_from(&found.broker_url);
            found.error != Some(ErrorCode::ServiceNotReady.into())
        });
        Some(url?.strip_prefix("pulsar://").unwrap().parse().unwrap())
    }

    pub(super) fn owner(&self, topic: &str) -> SocketAddr {
        self.find_owner(topic).unwrap_or_else(|| panic!("the lookup of {topic} was refused"))
    }

    /// Waits until the leases of the brokers that have ended are gone.
    fn await_members(&self) {
        let count = 1 + usize::from(self.peer().is_some());
        wait_until("only the running brokers are listed", || {
            self.get("brokers/local").as_array().unwrap().len() == count
        });
    }
}

fn transfer(world: &mut World, log: &str, destination: SocketAddr) {
    let start = u64::from(Ownership::bundle_of(log.strip_prefix("public/default/").unwrap_or(log))) << 20;
    let bundle = format!("{start:#010x}_{:#010x}", (start + (1 << 20)).min(u32::MAX.into()));
    let path = format!("namespaces/{}/{bundle}/unload?destinationBroker={destination}", namespace_of(log));
    world.change("PUT", &path, "");
}

/// Starts the second broker, if this is a cluster, and pins each log, so that none moves later by itself.
pub(super) fn start_peer(world: &mut World) {
    let log = world.path("log");
    let Some(cluster) = &mut world.cluster else { return };
    let peer = cluster.peer.insert(serve(None, &world.settings, &log).unwrap());
    let brokers = [world.server.http_address(), peer.http_address()];
    world.await_members();
    for log in world.model.logs.keys().cloned().collect::<Vec<_>>() {
        let destination = brokers[world.random.below(2)];
        transfer(world, &log, destination);
    }
}

pub(super) fn move_bundle(world: &mut World) -> Option<()> {
    // A partition is stored only once it has been used.
    let log = world.pick_log(|model, log| !model.logs[log].entries.is_empty())?;
    let peer = world.peer()?;
    let to = if world.owner(&log) == peer.address() { &world.server } else { peer };
    let address = to.address();
    transfer(world, &log, to.http_address());
    world.await_closed_clients(&log);
    world.model.close(&log, true);
    assert_eq!(world.owner(&log), address);
    Some(())
}

/// Stops or kills one broker. The other takes its topics over, and keeps its own clients.
pub(super) fn fail_over(world: &mut World) -> Option<()> {
    let peer = world.cluster.as_mut()?.peer.as_mut()?;
    // The other broker refuses connections while its memory budget is exhausted.
    let asked = peer.address();
    if world.random.one_in(2) {
        std::mem::swap(peer, &mut world.server);
    }
    let (address, is_clean) = (peer.address(), world.random.one_in(3));
    let logs: BTreeSet<_> = world
        .model
        .logs
        .keys()
        .filter(|log| World::look_up(asked, log).unwrap() == address)
        .cloned()
        .collect();
    world.note(format_args!("{} the broker of {logs:?}", if is_clean { "stop" } else { "kill" }));
    let mut peer = world.cluster.as_mut()?.peer.take()?;
    let consumers: Vec<_> = world.consumers.extract_if(.., |consumer| logs.contains(&consumer.log)).collect();
    let producers: Vec<_> = logs.iter().filter_map(|log| world.producers.remove(log)).collect();
    if is_clean {
        peer.stop_with(|| drop((consumers, producers)));
    } else {
        peer.kill();
    }
    for log in &logs {
        world.model.close(log, is_clean);
    }
    world.await_members();
    catalog::check(world)
}
