//! Opens data directories and clusters that earlier releases of the server have written.
//!
//! Each archive in `stores/` holds the first rows of [`SETTINGS`], and the message `kept` in the backlog of the
//! subscription `billing` of `orders`. Never regenerate one. When the server stores something new, append rows
//! and add an archive:
//!
//! ```sh
//! FOLIO_STORE=/tmp/store cargo test -p folio --test serve -- --ignored write_store
//! tar -C /tmp/store --sparse -czf server/tests/serve/stores/NAME.tar.gz .
//! FOLIO_STORE=/tmp/cluster cargo test -p folio --test serve -- --ignored write_cluster
//! gzip -n </tmp/cluster >server/tests/serve/stores/cluster-NAME.gz
//! ```

use std::io::Read;
use std::path::Path;

use folio::Server;
use folio_cluster::test_util::MemoryEngines;
use folio_wire::protocol::Command;
use serde_json::Value;

use crate::client::{ID, producer, subscribe};
use crate::security::{connect_as, http_as, secured};

/// Each archive, and the number of settings that it has.
const STORES: [(&str, usize); 2] = [("bd7142b", 4), ("schema-format-1", 17)];
const CLUSTERS: [(&[u8], usize); 1] = [(include_bytes!("stores/cluster-format-1.gz"), 17)];

/// A request as `METHOD PATH BODY`, then the path of a GET, then JSON that the response must include.
const SETTINGS: &[[&str; 3]] = &[
    [
        "PUT persistent/old/ns/events/partitions 3",
        "persistent/old/ns/events/partitions",
        r#"{"partitions":3}"#,
    ],
    [
        "POST persistent/old/ns/events/deduplicationEnabled false",
        "persistent/old/ns/events/deduplicationEnabled",
        "false",
    ],
    ["POST namespaces/old/ns/deduplication true", "namespaces/old/ns/deduplication", "true"],
    [
        "POST persistent/public/default/orders/deduplicationEnabled true",
        "persistent/public/default/orders/deduplicationEnabled",
        "true",
    ],
    [
        r#"PUT clusters/eu {"brokerServiceUrl":"pulsar://eu.invalid:6650"}"#,
        "clusters/eu",
        r#"{"brokerServiceUrl":"pulsar://eu.invalid:6650"}"#,
    ],
    [
        r#"PUT tenants/shop {"adminRoles":["boss"],"allowedClusters":["eu","standalone"]}"#,
        "tenants/shop",
        r#"{"adminRoles":["boss"],"allowedClusters":["eu","standalone"]}"#,
    ],
    ["PUT namespaces/shop/empty ", "namespaces/shop", r#"["shop/empty"]"#],
    [
        r#"POST namespaces/shop/empty/replication ["eu","standalone"]"#,
        "namespaces/shop/empty/replication",
        r#"["eu","standalone"]"#,
    ],
    [
        r#"POST namespaces/shop/empty/permissions/app ["consume"]"#,
        "namespaces/shop/empty/permissions",
        r#"{"app":["consume"]}"#,
    ],
    [
        r#"POST namespaces/shop/empty/retention {"retentionTimeInMinutes":-1,"retentionSizeInMB":9}"#,
        "namespaces/shop/empty/retention",
        r#"{"retentionTimeInMinutes":-1,"retentionSizeInMB":9}"#,
    ],
    ["POST namespaces/shop/empty/messageTTL 60", "namespaces/shop/empty/messageTTL", "60"],
    [
        r#"POST namespaces/shop/empty/backlogQuota {"limitSize":7,"policy":"producer_exception"}"#,
        "namespaces/shop/empty/backlogQuotaMap",
        r#"{"destination_storage":{"limitSize":7,"policy":"producer_exception"}}"#,
    ],
    [
        r#"POST namespaces/shop/empty/publishRate {"publishThrottlingRateInMsg":5}"#,
        "namespaces/shop/empty/publishRate",
        r#"{"publishThrottlingRateInMsg":5}"#,
    ],
    [
        r#"POST persistent/public/default/orders/dispatchRate {"dispatchThrottlingRateInMsg":900,"ratePeriodInSecond":2}"#,
        "persistent/public/default/orders/dispatchRate",
        r#"{"dispatchThrottlingRateInMsg":900,"ratePeriodInSecond":2}"#,
    ],
    [
        r#"PUT namespaces/shop/empty/schemaCompatibilityStrategy "FORWARD""#,
        "namespaces/shop/empty/schemaCompatibilityStrategy",
        r#""FORWARD""#,
    ],
    [
        r#"POST schemas/old/ns/events/schema {"type":"AVRO","schema":"{\"type\":\"record\",\"name\":\"R\",\"fields\":[]}","properties":{"k":"v"}}"#,
        "schemas/old/ns/events/schema/0",
        r#"{"type":"AVRO","data":"{\"type\":\"record\",\"name\":\"R\",\"fields\":[]}","properties":{"k":"v"}}"#,
    ],
    [
        "POST brokers/configuration/managedLedgerAddEntryHandoverMaxBatchItems/8 ",
        "brokers/configuration/values",
        r#"{"managedLedgerAddEntryHandoverMaxBatchItems":"8"}"#,
    ],
];

/// Returns `true` if `actual` equals `expected`, apart from additional fields.
fn includes(actual: &Value, expected: &Value) -> bool {
    match expected {
        Value::Object(fields) => fields.iter().all(|(name, value)| includes(&actual[name], value)),
        _ => actual == expected,
    }
}

fn verify(server: &Server, settings: usize) {
    for [_, path, expected] in &SETTINGS[..settings] {
        let (status, body) = http_as(server, "root", "GET", path, "");
        let actual = serde_json::from_str(&body).unwrap_or_default();
        assert!(
            status == 200 && includes(&actual, &serde_json::from_str(expected).unwrap()),
            "{path}: {body}"
        );
    }
    let (_, subscriptions) =
        http_as(server, "root", "GET", "persistent/public/default/orders/subscriptions", "");
    assert_eq!(subscriptions, r#"["billing"]"#);
    let mut consumer = connect_as(server, "root");
    consumer.succeed(&subscribe("orders", "billing", ID));
    consumer.flow(1);
    assert_eq!(consumer.message().2, b"kept");
}

#[test]
fn the_stores_of_earlier_releases_open_whole() {
    for (name, settings) in STORES {
        let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/serve/stores/{name}.tar.gz"));
        let (file, data) = (std::fs::File::open(archive).unwrap(), tempfile::tempdir().unwrap());
        tar::Archive::new(flate2::read::GzDecoder::new(file)).unpack(data.path()).unwrap();
        for _restart in 0..2 {
            verify(&secured(&[]).open(data.path()).unwrap(), settings);
        }
    }
}

#[test]
fn the_clusters_of_earlier_releases_open_whole() {
    for (compressed, settings) in CLUSTERS {
        let mut saved = Vec::new();
        flate2::read::GzDecoder::new(compressed).read_to_end(&mut saved).unwrap();
        let engines = MemoryEngines::load(&saved).unwrap();
        for _restart in 0..2 {
            verify(&secured(&[]).with_cluster(engines.link().connect().unwrap()).unwrap(), settings);
        }
    }
}

#[test]
#[ignore = "writes a new store to the folder FOLIO_STORE"]
fn write_store() {
    fill(secured(&[]).open(std::env::var("FOLIO_STORE").unwrap()).unwrap());
}

#[test]
#[ignore = "writes a new cluster to the file FOLIO_STORE"]
fn write_cluster() {
    let engines = MemoryEngines::new();
    fill(secured(&[]).with_cluster(engines.link().connect().unwrap()).unwrap());
    std::fs::write(std::env::var("FOLIO_STORE").unwrap(), engines.save()).unwrap();
}

fn fill(server: Server) {
    let mut client = connect_as(&server, "root");
    client.succeed(&subscribe("orders", "billing", ID));
    assert!(matches!(client.request(&producer("orders", ID)), Command::ProducerSuccess(_)));
    client.publish(0, b"kept");
    drop(client);
    for [request, ..] in SETTINGS {
        let parts: Vec<_> = request.splitn(3, ' ').collect();
        let (status, body) = http_as(&server, "root", parts[0], parts[1], parts[2]);
        assert!((200..300).contains(&status), "{request}: {status} {body}");
    }
    verify(&server, SETTINGS.len());
    server.shutdown().unwrap();
}
