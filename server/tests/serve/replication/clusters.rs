//! The admin routes for clusters and a namespace's replication.

use folio_test_support::TempDir;
use serde_json::{Value, json};

use super::forwarder::Forwarder;
use super::{
    NAMESPACE, REPLICATION, builder, cluster_data, publish, replicate, set_clusters, start,
    wait_until_replicated,
};
use crate::client::{change, http, server};

#[test]
fn a_fresh_server_has_only_its_own_cluster() {
    let server = server();
    assert_eq!(http(&server, "GET", "clusters", ""), (200, r#"["standalone"]"#.to_owned()));
    assert_eq!(http(&server, "GET", REPLICATION, ""), (200, r#"["standalone"]"#.to_owned()));
    let local: Value = serde_json::from_str(&http(&server, "GET", "clusters/standalone", "").1).unwrap();
    assert_eq!(local["brokerServiceUrl"], server.url());
    assert_eq!(local["serviceUrl"], format!("http://{}", server.http_address()));
    for (method, status) in [("PUT", 409), ("DELETE", 412)] {
        assert_eq!(http(&server, method, "clusters/standalone", "{}").0, status, "{method}");
    }
}

#[test]
fn a_cluster_survives_a_restart_and_is_deleted_only_when_unused() {
    let (directory, eu) = (TempDir::new("clusters"), Forwarder::new(None));
    let server = builder("us").open(directory.path()).unwrap();
    replicate(&server, "us", &[("eu", eu.address)]);
    server.shutdown().unwrap();

    let server = builder("us").open(directory.path()).unwrap();
    assert_eq!(http(&server, "GET", "clusters", "").1, r#"["eu","us"]"#);
    assert_eq!(http(&server, "GET", REPLICATION, "").1, r#"["eu","us"]"#);
    assert!(http(&server, "GET", "clusters/eu", "").1.contains(&format!("pulsar://{}", eu.address)));
    assert_eq!(http(&server, "PUT", "clusters/eu", "{}").0, 409);
    assert_eq!(http(&server, "POST", "clusters/eu", "{}").0, 412);
    assert_eq!(http(&server, "DELETE", "clusters/eu", "").0, 412);
    set_clusters(&server, r#"["us"]"#);
    change(&server, "DELETE", "clusters/eu", "");
    for method in ["GET", "POST", "DELETE"] {
        assert_eq!(http(&server, method, "clusters/eu", "{}").0, 404, "{method}");
    }
}

#[test]
fn cluster_fields_are_supported_or_refused() {
    let server = server();
    for (data, cause) in [
        (json!({ "proxyProtocol": "SNI" }), "proxyProtocol"),
        (json!({ "tlsAllowInsecureConnection": true }), "tlsAllowInsecureConnection"),
        (json!({ "brokerServiceUrl": "http://localhost" }), "brokerServiceUrl"),
        (json!({ "brokerServiceUrl": "pulsar://user:secret@localhost" }), "brokerServiceUrl"),
        (json!({ "serviceUrl": "http://a:8080,,b:8080" }), "serviceUrl"),
        (json!({ "brokerClientTlsEnabled": true }), "brokerServiceUrlTls"),
        (
            json!({ "authenticationPlugin": "Kerberos", "authenticationParameters": "secret" }),
            "authenticationPlugin",
        ),
        (json!({ "authenticationParameters": "a secret" }), "authenticationParameters"),
        (json!({ "authenticationParameters": "file:///secret" }), "may name a file only"),
        (json!({ "brokerClientTlsKeyStorePassword": "secret" }), "brokerClientTlsKeyStorePassword"),
    ] {
        let (status, body) = http(&server, "PUT", "clusters/eu", &data.to_string());
        assert!(status == 400 && body.contains(cause) && !body.contains("secret"), "{data}: {status} {body}");
    }
    assert_eq!(http(&server, "PUT", "clusters/a%20b", "{}").0, 412);
    let unset = json!({
        "serviceUrl": "", "peerClusterNames": null, "tlsAllowInsecureConnection": false,
        "brokerClientTlsTrustStoreType": "JKS",
    });
    assert_eq!(http(&server, "PUT", "clusters/eu", &unset.to_string()).0, 200);
}

#[test]
fn replication_clusters_are_validated() {
    let (server, eu) = (start("us"), Forwarder::new(None));
    assert_eq!(http(&server, "PUT", "clusters/eu", &cluster_data(eu.address)).0, 200);
    assert_eq!(http(&server, "PUT", "clusters/asia", "{}").0, 200);
    for (clusters, status, cause) in [
        ("[]", 412, "empty"),
        (r#"["us","global"]"#, 412, "global"),
        (r#"["us","mars"]"#, 403, "does not exist"),
        (r#"["us","asia"]"#, 403, "brokerServiceUrl"),
        (r#"["eu"]"#, 403, "local cluster"),
        (r#""eu""#, 400, "array"),
    ] {
        let response = http(&server, "POST", REPLICATION, clusters);
        assert!(response.0 == status && response.1.contains(cause), "{clusters}: {response:?}");
    }
    assert_eq!(http(&server, "GET", &format!("{NAMESPACE}-missing/replication"), "").0, 404);
    change(&server, "PUT", "tenants/shop", r#"{"allowedClusters":["us"]}"#);
    change(&server, "PUT", "namespaces/shop/orders", "");
    let response = http(&server, "POST", "namespaces/shop/orders/replication", r#"["us","eu"]"#);
    assert!(response.0 == 403 && response.1.contains("allowed clusters"), "{response:?}");
}

#[test]
fn a_url_can_list_hosts_and_replication_uses_one_that_is_up() {
    let [us, eu] = ["us", "eu"].map(start);
    let down = Forwarder::new(None);
    let data = json!({
        "serviceUrl": "http://a:8080,b:8080/",
        "brokerServiceUrl": format!("pulsar://{},{}", down.address, eu.address()),
        "brokerClientTlsEnabled": false,
    });
    for method in ["PUT", "POST"] {
        assert_eq!(http(&us, method, "clusters/eu", &data.to_string()).0, 200);
    }
    assert_eq!(http(&us, "GET", "clusters/eu", "").1.parse::<Value>().unwrap(), data);

    set_clusters(&us, r#"["us","eu"]"#);
    publish(&us, "orders", "a");
    wait_until_replicated(&us, "orders");
}

#[test]
fn replication_is_refused_if_the_partitions_differ() {
    const TOPIC: &str = "persistent/public/default/t";
    let create = |server: &folio::Server, partitions: u32| match partitions {
        0 => change(server, "PUT", TOPIC, ""),
        _ => change(server, "PUT", &format!("{TOPIC}/partitions"), &partitions.to_string()),
    };
    let paths = [format!("{REPLICATION}?compareTopicPartitions=True"), format!("{TOPIC}/replication")];

    for (local, remote, statuses) in [
        (4, Some(8), [409, 412]),
        (0, Some(1), [409, 412]),
        (2, Some(0), [409, 412]),
        (3, Some(2), [409, 204]),
        (2, Some(2), [200, 204]),
        (2, None, [200, 204]),
    ] {
        for (path, expected) in paths.iter().zip(statuses) {
            let [us, eu] = ["us", "eu"].map(start);
            assert_eq!(http(&us, "PUT", "clusters/eu", &cluster_data(eu.address())).0, 200);
            create(&us, local);
            if let Some(remote) = remote {
                create(&eu, remote);
            }

            let (status, body) = http(&us, "POST", path, r#"["us","eu"]"#);
            assert_eq!(status, expected, "{local} {remote:?}: {body}");
            if status >= 400 {
                assert!(
                    body.contains(&format!("default/t has different partitions here ({local})")),
                    "{body}"
                );
                assert_eq!(http(&us, "GET", &format!("{TOPIC}/replication?applied=true"), "").1, r#"["us"]"#);
            }
        }
    }
}

#[test]
fn a_cluster_that_is_down_passes_the_comparison() {
    let us = start("us");
    let down = Forwarder::new(None);
    assert_eq!(http(&us, "PUT", "clusters/eu", &cluster_data(down.address)).0, 200);
    publish(&us, "t", "a");
    publish(&us, "other", "a");

    let clusters = r#"["us","eu"]"#;
    change(&us, "POST", "persistent/public/default/t/replication", clusters);
    assert_eq!(http(&us, "POST", &format!("{REPLICATION}?compareTopicPartitions=true"), clusters).0, 200);
}
