//! Granting and revoking on several topics at once.

use folio::Server;
use folio_wire::protocol::Command;
use serde_json::{Value, json};

use super::{connect_as, http_as, secured};
use crate::client::{ID, producer};

const GRANT: &str = "namespaces/grantPermissionsOnTopics";
const REVOKE: &str = "namespaces/revokePermissionsOnTopics";

fn shop() -> Server {
    let server = secured(&[]).in_memory().unwrap();
    for (method, path, body) in [
        ("PUT", "tenants/shop", r#"{"adminRoles": ["owner"], "allowedClusters": ["standalone"]}"#),
        ("PUT", "persistent/shop/eu/a", ""),
        ("PUT", "persistent/shop/eu/b/partitions", "2"),
        ("PUT", "persistent/zoo/eu/a", ""),
        ("POST", "namespaces/shop/eu/permissions/manager", r#"["admin"]"#),
        ("POST", "persistent/shop/eu/a/permissions/other", r#"["consume"]"#),
    ] {
        assert_eq!(http_as(&server, "root", method, path, body).0, 204, "{path}");
    }
    server
}

/// Sends a request that is about `action` of the role `app` on each of `topics`, and returns its status.
fn request(server: &Server, sender: &str, route: &str, topics: &[&str], action: &str) -> u16 {
    let list: Value =
        topics.iter().map(|topic| json!({ "topic": topic, "role": "app", "actions": [action] })).collect();
    http_as(server, sender, "POST", route, &list.to_string()).0
}

fn may_produce(server: &Server, topic: &str) -> bool {
    matches!(connect_as(server, "app").request(&producer(topic, ID)), Command::ProducerSuccess(_))
}

#[test]
fn a_tenant_administrator_grants_and_revokes_without_affecting_other_roles() {
    let server = shop();
    for (route, is_allowed) in [(GRANT, true), (REVOKE, false)] {
        assert_eq!(
            request(&server, "owner", route, &["persistent://shop/eu/a", "shop/eu/b"], "produce"),
            204
        );
        assert_eq!(may_produce(&server, "shop/eu/a"), is_allowed);
        assert_eq!(may_produce(&server, "shop/eu/b-partition-1"), is_allowed);
    }
    assert!(http_as(&server, "root", "GET", "persistent/shop/eu/a/permissions", "").1.contains("other"));
}

#[test]
fn a_refused_request_changes_no_topic() {
    let server = shop();
    for (route, is_allowed) in [(GRANT, false), (REVOKE, true)] {
        for (sender, topics, status) in [
            ("app", &["shop/eu/a", "shop/eu/missing"][..], 403),
            ("manager", &["shop/eu/a"], 403),
            ("owner", &["zoo/eu/a"], 403),
            ("owner", &["shop/eu/a", "zoo/eu/a"], 400),
            ("owner", &["shop/eu/a", "shop/eu/missing"], 404),
            ("owner", &["shop/eu/a", "shop/eu/b-partition-0"], 412),
            ("owner", &[], 400),
        ] {
            assert_eq!(
                request(&server, sender, route, topics, "produce"),
                status,
                "{route} {sender} {topics:?}"
            );
            assert_eq!(may_produce(&server, "shop/eu/a"), is_allowed);
        }
        assert_eq!(request(&server, "owner", route, &["shop/eu/a"], "produce"), 204);
    }
    assert_eq!(request(&server, "owner", GRANT, &["shop/eu/a"], "admin"), 400);

    let names: Vec<_> = (0..201).map(|index| format!("shop/eu/missing-{index}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    assert_eq!(request(&server, "owner", GRANT, &names, "produce"), 400);
    assert_eq!(request(&server, "owner", GRANT, &names[1..], "produce"), 404);
}
