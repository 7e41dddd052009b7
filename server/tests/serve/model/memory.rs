//! Fills the server's memory budget, which unloads its idle topics and pauses its new subscriptions.

use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::command::ErrorCode;
use folio_wire::protocol::{Command, command};

use super::world::{SMALL_BUDGET_MEBIBYTES, World};
use super::{cluster, consuming, lifecycle, publishing};
use crate::client::{Client, connect};
use crate::http::Request;

const WATCHERS_PER_CONNECTION: u64 = 50;

/// Returns the memory that the server counts for its clients.
fn client_bytes(world: &World) -> u64 {
    let metrics = Request::get("/metrics").send(world.server.http_address()).text();
    let line = metrics.lines().find(|line| line.contains(r#"purpose="clients""#)).unwrap();
    line.rsplit_once(' ').unwrap().1.parse().unwrap()
}

/// Returns `true` if `response` is a refusal, which must be a temporary one for lack of memory.
fn is_refusal(response: &Command) -> bool {
    let Command::Error(error) = response else { return false };
    assert!(
        error.error() == ErrorCode::ServiceNotReady && error.message.contains("memory budget"),
        "{error:?}"
    );
    true
}

/// Creates watchers until the server refuses one, and returns their connections.
fn fill(world: &World, namespace: &str) -> Vec<Client> {
    let mut clients = Vec::new();
    loop {
        let mut client = Client::open(world.server.address());
        if is_refusal(&client.request(&connect())) {
            return clients;
        }

        let is_full = (0..WATCHERS_PER_CONNECTION).any(|watcher_id| {
            let pattern = "nothing".to_owned();
            let request =
                message!(command::WatchTopics { watcher_id, namespace: namespace.to_owned(), pattern });
            is_refusal(&client.request(&Command::WatchTopics(request)))
        });
        clients.push(client);
        if is_full {
            return clients;
        }
    }
}

/// Keeps the budget full for long enough that idle topics are unloaded.
///
/// Meanwhile a connected producer publishes, a consumer receives, and the server may crash or take over from another.
pub(super) fn exhaust(world: &mut World) -> Option<()> {
    if !world.settings.contains(&format!("memoryBudgetMB={SMALL_BUDGET_MEBIBYTES}")) {
        return None;
    }
    let namespace = world.random.pick(&world.model.namespaces)?.clone();
    world.note("exhaust the memory budget");

    let clients = fill(world, &namespace);
    std::thread::sleep(std::time::Duration::from_millis(150));
    assert_eq!(world.request("GET", "brokers/health", "").0, 200);

    let is_writable = |log: &&String| !world.model.logs[*log].is_terminated;
    let logs: Vec<_> = world.producers.keys().filter(is_writable).cloned().collect();
    if let Some(log) = world.random.pick(logs) {
        publishing::publish_to(world, &log);
    }
    consuming::receive(world);
    if world.random.one_in(3) {
        lifecycle::crash(world);
    } else if world.random.one_in(2) {
        cluster::fail_over(world);
    }

    drop(clients);
    wait_until("the watchers' memory is released", || client_bytes(world) < 2 << 20);
    Some(())
}
