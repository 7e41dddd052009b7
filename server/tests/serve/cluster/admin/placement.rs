//! Sends every route of the table to a broker that does not own the topic in its path.

use folio::Server;
use folio_admin::admin::test_util::{Example, examples};
use folio_cluster::test_util::MemoryEngines;
use folio_test_support::wait_until;

use crate::http::{Request, Response};

fn send(server: &Server, method: &str, path: &str) -> Response {
    Request::new(method, path).send(server.http_address())
}

#[test]
fn every_route_is_redirected_to_the_owner_or_answered_without_opening_the_topic() {
    let engines = MemoryEngines::new();
    let start = || {
        let builder = Server::builder().set("brokerLeaseSeconds", "60").unwrap();
        builder.with_cluster(engines.link().connect().unwrap()).unwrap()
    };
    let servers = [start(), start()];
    for server in &servers {
        wait_until("both brokers know each other", || {
            send(server, "GET", "/metrics").body.contains("folio_cluster_brokers{cluster=\"standalone\"} 2")
        });
    }
    let mut redirected = 0;
    for Example { method, path, needs_owner } in examples() {
        let local = if path.ends_with("/eu/partitioned") { "partitioned" } else { "1" };
        let domain = if path.contains("/non-persistent/") { "non-persistent" } else { "persistent" };
        // An earlier request may have deleted the topic.
        let creation = format!("/admin/v2/{domain}/shop/eu/{local}");
        let statuses = servers.each_ref().map(|server| send(server, "PUT", &creation).status);
        let (owner, other) = match statuses {
            [204 | 409, 307] => (&servers[0], &servers[1]),
            [307, 204 | 409] => (&servers[1], &servers[0]),
            _ => panic!("PUT {creation}: {statuses:?}"),
        };
        let Response { status, head, body, .. } = send(other, &method, &format!("{path}?force=true"));
        if needs_owner {
            let location = format!("location: http://{}{path}?force=true\r\n", owner.http_address());
            assert!(status == 307 && head.contains(&location), "{method} {path}: {head}{body}");
            redirected += 1;
        } else {
            assert!(status < 500 || status == 501, "{method} {path}: {head}{body}");
            assert!(status != 307 || path.starts_with("/lookup/"), "{method} {path}: {head}{body}");
        }
        let is_open = other.broker().open_topics().contains(&format!("shop/eu/{local}"));
        assert!(!is_open || domain == "non-persistent", "{method} {path}");
    }
    assert!(redirected >= 40, "only {redirected} routes need the owner");
}
