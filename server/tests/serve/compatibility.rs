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

mod repair;
mod snapshot;

use std::io::Read;
use std::path::Path;

use folio::Server;
use folio_broker::ledger::unstable::is_guest_of_server;
use folio_broker::{Broker, wait};
use folio_cluster::test_util::MemoryEngines;
use folio_wire::protocol::Command;
use serde_json::Value;

use crate::client::{ID, producer, subscribe};
use crate::import::{imported, join};
use crate::security::{connect_as, http_as, secured};

/// Each archive, and the number of settings that it has.
const STORES: [(&str, usize); 5] = [
    ("bd7142b", 4),
    ("schema-format-1", 17),
    ("3234d21e", 38),
    ("metadata-format-3", 38),
    ("snapshot-format-1", 39),
];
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
    [
        r#"POST namespaces/shop/empty/dispatchRate {"dispatchThrottlingRateInMsg":11}"#,
        "namespaces/shop/empty/dispatchRate",
        r#"{"dispatchThrottlingRateInMsg":11}"#,
    ],
    [
        r#"POST namespaces/shop/empty/subscriptionDispatchRate {"dispatchThrottlingRateInMsg":12}"#,
        "namespaces/shop/empty/subscriptionDispatchRate",
        r#"{"dispatchThrottlingRateInMsg":12}"#,
    ],
    [
        r#"POST namespaces/shop/empty/replicatorDispatchRate {"dispatchThrottlingRateInMsg":13}"#,
        "namespaces/shop/empty/replicatorDispatchRate",
        r#"{"dispatchThrottlingRateInMsg":13}"#,
    ],
    [
        r#"PUT namespaces/shop/empty/schemaAutoUpdateCompatibilityStrategy "Backward""#,
        "namespaces/shop/empty/schemaAutoUpdateCompatibilityStrategy",
        r#""Backward""#,
    ],
    [
        "POST namespaces/shop/empty/isAllowAutoUpdateSchema false",
        "namespaces/shop/empty/isAllowAutoUpdateSchema",
        "false",
    ],
    [
        "POST namespaces/shop/empty/schemaValidationEnforced true",
        "namespaces/shop/empty/schemaValidationEnforced",
        "true",
    ],
    [
        r#"POST persistent/old/ns/events/retention {"retentionTimeInMinutes":14,"retentionSizeInMB":15}"#,
        "persistent/old/ns/events/retention",
        r#"{"retentionTimeInMinutes":14,"retentionSizeInMB":15}"#,
    ],
    ["POST persistent/old/ns/events/messageTTL?messageTTL=16 ", "persistent/old/ns/events/messageTTL", "16"],
    [
        r#"POST persistent/old/ns/events/backlogQuota {"limitSize":17,"policy":"consumer_backlog_eviction"}"#,
        "persistent/old/ns/events/backlogQuotaMap",
        r#"{"destination_storage":{"limitSize":17,"policy":"consumer_backlog_eviction"}}"#,
    ],
    [
        r#"POST persistent/old/ns/events/publishRate {"publishThrottlingRateInByte":18}"#,
        "persistent/old/ns/events/publishRate",
        r#"{"publishThrottlingRateInByte":18}"#,
    ],
    [
        r#"POST persistent/old/ns/events/dispatchRate {"dispatchThrottlingRateInMsg":19}"#,
        "persistent/old/ns/events/dispatchRate",
        r#"{"dispatchThrottlingRateInMsg":19}"#,
    ],
    [
        r#"POST persistent/old/ns/events/subscriptionDispatchRate {"dispatchThrottlingRateInMsg":20}"#,
        "persistent/old/ns/events/subscriptionDispatchRate",
        r#"{"dispatchThrottlingRateInMsg":20}"#,
    ],
    [
        r#"PUT persistent/old/ns/events/schemaCompatibilityStrategy "FULL""#,
        "persistent/old/ns/events/schemaCompatibilityStrategy",
        r#""FULL""#,
    ],
    [
        "POST persistent/old/ns/events/schemaValidationEnforced true",
        "persistent/old/ns/events/schemaValidationEnforced",
        "true",
    ],
    [
        r#"PUT persistent/old/ns/events/properties {"owner":"sales"}"#,
        "persistent/old/ns/events/properties",
        r#"{"owner":"sales"}"#,
    ],
    [
        "PUT non-persistent/old/ns/ticks/partitions 2",
        "non-persistent/old/ns/ticks/partitions",
        r#"{"partitions":2}"#,
    ],
    [
        r#"POST persistent/public/default/orders/retention {"retentionTimeInMinutes":21,"retentionSizeInMB":22}"#,
        "persistent/public/default/orders/retention",
        r#"{"retentionTimeInMinutes":21,"retentionSizeInMB":22}"#,
    ],
    [
        "POST persistent/public/default/orders/messageTTL?messageTTL=0 ",
        "persistent/public/default/orders/messageTTL",
        "0",
    ],
    [
        r#"POST persistent/public/default/orders/backlogQuota {"limitSize":23000,"policy":"producer_request_hold"}"#,
        "persistent/public/default/orders/backlogQuotaMap",
        r#"{"destination_storage":{"limitSize":23000,"policy":"producer_request_hold"}}"#,
    ],
    [
        r#"POST persistent/public/default/orders/publishRate {"publishThrottlingRateInMsg":24}"#,
        "persistent/public/default/orders/publishRate",
        r#"{"publishThrottlingRateInMsg":24}"#,
    ],
    [
        r#"POST persistent/public/default/orders/subscriptionDispatchRate {"dispatchThrottlingRateInMsg":25}"#,
        "persistent/public/default/orders/subscriptionDispatchRate",
        r#"{"dispatchThrottlingRateInMsg":25}"#,
    ],
    ["PUT namespaces/shop/empty/compactionThreshold 26", "namespaces/shop/empty/compactionThreshold", "26"],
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
    if settings >= 39 {
        snapshot::verify(server);
    }
}

pub(crate) fn unpack(name: &str) -> tempfile::TempDir {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/serve/stores/{name}.tar.gz"));
    let (file, data) = (std::fs::File::open(archive).unwrap(), tempfile::tempdir().unwrap());
    tar::Archive::new(flate2::read::GzDecoder::new(file)).unpack(data.path()).unwrap();
    data
}

#[test]
fn the_stores_of_earlier_releases_open_whole() {
    for (name, settings) in STORES {
        let data = unpack(name);
        for _restart in 0..2 {
            verify(&secured(&[]).open(data.path()).unwrap(), settings);
        }
    }
}

#[test]
fn an_embedded_broker_recognizes_the_stores_of_earlier_servers() {
    for (name, settings) in STORES {
        let data = unpack(name);
        let broker = Broker::open(data.path()).unwrap();
        drop(wait(broker.reader("orders")).unwrap());
        assert!(is_guest_of_server(broker.ledger_factory()), "{name}");
        wait(broker.close()).unwrap();

        verify(&secured(&[]).open(data.path()).unwrap(), settings);
    }
}

#[test]
#[ignore = "slow"]
fn the_stores_of_earlier_releases_are_imported_whole() {
    for (name, settings) in STORES {
        verify(&join(secured(&[]), &imported(unpack(name).path())), settings);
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
    // This stores the record `server/deleted`.
    for method in ["DELETE", "PUT"] {
        assert_eq!(http_as(&server, "root", method, "namespaces/public/default", "").0, 204);
    }
    let mut client = connect_as(&server, "root");
    client.succeed(&subscribe("orders", "billing", ID));
    assert!(matches!(client.request(&producer("orders", ID)), Command::ProducerSuccess(_)));
    client.publish(0, b"kept");
    drop(client);
    snapshot::fill(&server);
    for [request, ..] in SETTINGS {
        let parts: Vec<_> = request.splitn(3, ' ').collect();
        let (status, body) = http_as(&server, "root", parts[0], parts[1], parts[2]);
        assert!((200..300).contains(&status), "{request}: {status} {body}");
    }
    verify(&server, SETTINGS.len());
    server.shutdown().unwrap();
}
