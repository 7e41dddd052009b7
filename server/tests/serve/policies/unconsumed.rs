//! By default, the server deletes only what has been consumed, and shows the topics that nothing consumes.

use folio::Server;
use folio_test_support::{TempDir, wait_until};
use folio_wire::protocol::Command;
use serde_json::json;

use super::{TOPIC, get, retention};
use crate::client::{Client, change, entry, send, server};
use crate::console;

const MEBIBYTE: usize = 1 << 20;

/// Returns a server whose messages may take 64 MiB.
fn small_server() -> Server {
    Server::builder().set("memoryBudgetMB", "128").unwrap().in_memory().unwrap()
}

/// Publishes a large message with a new producer, and returns `true` if it is stored.
fn try_publish(server: &Server) -> bool {
    let mut producer = Client::producer(server, "orders");
    producer.write(&send(0, &vec![7; MEBIBYTE]));
    matches!(producer.response_after_pings(), Command::SendReceipt(_))
}

#[test]
fn the_default_retention_is_reported_as_applied() {
    let server = server();
    change(&server, "PUT", TOPIC, "");
    assert_eq!(get(&server, &format!("{TOPIC}/retention?applied=true")), retention(240, 1024));
}

#[test]
fn a_server_in_memory_refuses_sends_at_its_budget_until_messages_are_consumed() {
    let server = small_server();
    assert_eq!((0..200).take_while(|_| try_publish(&server)).count(), 63);
    assert_eq!(get(&server, &format!("{TOPIC}/internalStats"))["numberOfEntries"], 63);

    // A subscription that starts at the end has passed all of them.
    change(&server, "PUT", &format!("{TOPIC}/subscription/billing"), "");
    wait_until("a message is stored", || try_publish(&server));
}

#[test]
fn statistics_metrics_and_the_console_show_what_nothing_consumes() {
    let directory = TempDir::new("unconsumed");
    let server = Server::builder().open(directory.path()).unwrap();
    change(&server, "PUT", "persistent/public/default/billed/subscription/billing", "");
    for topic in ["orders", "billed"] {
        Client::producer(&server, topic).publish(0, b"message");
    }
    let bytes = entry(0, b"message").len();

    let assert_shown = |server: &Server, bytes: usize| {
        let metrics = console::send(server.http_address(), "GET", "/metrics", "").text();
        let values = |name| {
            let samples = metrics.lines().filter(move |line| line.starts_with(name));
            samples.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect::<Vec<usize>>()
        };
        assert_eq!(values("folio_broker_unconsumed_bytes"), [bytes]);
        assert_eq!(values("folio_unconsumed_bytes"), [0, bytes]);

        let page = console::send(server.http_address(), "GET", "/", "");
        let expected = if bytes == 0 { Vec::new() } else { vec![format!("{bytes} B")] };
        assert_eq!(page.all("No subscription consumes ", " of this topic"), expected);
        assert_eq!(get(server, &format!("{TOPIC}/stats"))["unconsumedSize"], json!(bytes));
    };
    assert_shown(&server, bytes);
    server.shutdown().unwrap();

    // The topics are closed until their statistics are requested.
    let server = Server::builder().open(directory.path()).unwrap();
    assert_shown(&server, bytes);

    change(&server, "PUT", &format!("{TOPIC}/subscription/billing"), "");
    assert_shown(&server, 0);
}
