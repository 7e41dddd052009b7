//! `folio migrate`, with a mock of Pulsar. `ci/migration` runs it with the real one.

mod cutover;
mod downtime;
mod mock;
mod refusals;
mod routes;
mod rules;
mod surplus;

use std::process;

use folio::Server;
use folio_test_support::TempDir;
use folio_wire::protocol::{Command, command};
use folio_wire::{Entry, Metadata, Properties, message};
use serde_json::{Value, json};

use self::mock::{Pulsar, SETTINGS};
use crate::client::{Client, ID, change, http, send_entry};
use crate::http::Request;
use crate::replication::start;

const NAMESPACE: &str = "namespaces/shop/eu";
const TOPIC: &str = "persistent/shop/eu/orders";
const TOPIC_NAME: &str = "persistent://shop/eu/orders";

/// Stores each letter with the position 7:0 for `a` to 7:3 for `d`, and 9:0 for `e` and so on.
///
/// With an `origin`, they are copies from that cluster. Otherwise an application imitates copies from `old`.
fn store(server: &Server, origin: Option<&str>, letters: &str) {
    let mut client = Client::connect(server.address());
    let response = client.request(&Command::Producer(message!(command::Producer {
        topic: TOPIC_NAME.to_owned(),
        producer_id: ID,
        producer_name: origin.map(|origin| format!("pulsar.repl.{origin}-->new")),
    })));
    assert!(matches!(response, Command::ProducerSuccess(_)), "{response:?}");

    for letter in letters.bytes() {
        let index = letter.to_ascii_lowercase() - b'a';
        let position = format!("{}:{}", 7 + index / 4 * 2, index % 4);
        let properties = ["1:1", &position].map(|value| ("__MSG_PROP_REPL_SOURCE_POSITION", value));
        let mut metadata = Metadata::new("application", 0, 1);
        metadata.properties = Properties::from(&properties);
        metadata.replicated_from = origin.or(Some("old"));

        client.write(&send_entry(0, &Entry::new(metadata, &[letter]).encode().unwrap()));
        assert!(matches!(client.response(), Command::SendReceipt(_)));
    }
}

fn get(server: &Server, path: &str) -> Value {
    let (status, body) = http(server, "GET", path, "");
    assert_eq!(status, 200, "{path}: {body}");
    serde_json::from_str(&body).unwrap_or_default()
}

/// Returns the payloads in the backlog of the subscription `s`.
fn backlog(server: &Server) -> String {
    let peek = |number| {
        let path = format!("/admin/v2/{TOPIC}/subscription/s/position/{number}?createIfMissing=false");
        let response = Request::get(&path).send(server.http_address());
        (response.status == 200).then(|| response.text())
    };
    (1..100).map_while(peek).collect()
}

struct Fixture {
    pulsar: Pulsar,
    folio: Server,
    /// The value of `--to`.
    to: String,
    directory: TempDir,
}

impl Fixture {
    /// Starts both sides. The mock has no replicator, so Folio gets the copies of `letters` in advance.
    fn new(letters: &str) -> Self {
        Self::with_folio(start("new"), letters)
    }

    fn with_folio(folio: Server, letters: &str) -> Self {
        let directory = TempDir::new("migrate");
        std::fs::write(directory.path().join("pulsar.jwt"), mock::TOKEN).unwrap();
        std::fs::write(directory.path().join("replicator.jwt"), "token-for-folio").unwrap();

        if !letters.is_empty() {
            store(&folio, Some("old"), letters);
        }
        let to = format!("http://{}", folio.http_address());
        Self { pulsar: Pulsar::start(folio.http_address()), folio, to, directory }
    }

    /// Runs the command, and checks its exit code and that its output has each of `texts`.
    #[track_caller]
    fn run(&self, flags: &[&str], code: i32, texts: &[&str]) {
        let output = process::Command::new(env!("CARGO_BIN_EXE_folio"))
            .current_dir(self.directory.path())
            .args(["migrate", "--from-token-file", "pulsar.jwt"])
            .args(["--from", &format!("http://{}", self.pulsar.address)])
            .args(["--to", &self.to])
            .args(flags)
            .output()
            .unwrap();

        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{printed}");
        assert!(!printed.contains("token-for"), "{printed}");
        for text in texts {
            assert!(printed.contains(text), "expected {text:?} in:\n{printed}");
        }
    }

    #[track_caller]
    fn apply(&self, code: i32, texts: &[&str]) {
        self.run(&["--apply"], code, texts);
    }

    #[track_caller]
    fn finish(&self, code: i32, texts: &[&str]) {
        self.run(&["--apply", "--final"], code, texts);
    }
}

#[test]
fn the_plan_changes_nothing() {
    let fixture = Fixture::new("");
    fixture.pulsar.state().at(NAMESPACE)["subscription_auth_mode"] = json!("Prefix");
    fixture.pulsar.state().at(NAMESPACE)["offload_policies"] = json!({ "secret": "token-for-bucket" });

    let texts = [
        r#"Pulsar   shop/eu: set the replication clusters to ["new","old"]"#,
        "Pulsar   replicationStartAt: set it on all brokers to earliest",
        "warning  shop/eu: subscription_auth_mode is left out",
        "warning  shop/eu: offloadPolicies is left out",
        "warning  maxMessageSize: Folio's exceeds 1008192",
        "orders: 8 of 8 entries",
    ];
    fixture.run(&["--replicator-token-file", "replicator.jwt", "--accept=subscription-auth-mode"], 0, &texts);
    fixture.run(&[], 1, &["differs  shop/eu: subscription_auth_mode"]);
    assert_eq!(fixture.pulsar.state().changes, [""; 0]);
    assert_eq!(get(&fixture.folio, "tenants"), json!(["public"]));
}

#[test]
fn only_copies_that_pulsar_has_acknowledged_or_resent_are_acknowledged() {
    let fixture = Fixture::new("ab");
    store(&fixture.folio, None, "A");
    store(&fixture.folio, Some("third"), "B");
    store(&fixture.folio, Some("old"), "cdcdefgh");

    fixture.pulsar.state().set_cursor("s", "7:1", "[(7:2..9:0], (9:1..9:2]]");
    fixture.apply(1, &["2 entries on Folio that have no original", "Copies compared: 10."]);
    assert_eq!(backlog(&fixture.folio), "ABcfh");
    assert_eq!(get(&fixture.folio, "persistent/shop/eu"), json!([TOPIC_NAME]));

    fixture.pulsar.state().set_cursor("s", "9:2", "[]");
    fixture.run(&["--apply", "--accept=unmatched"], 0, &["Changes: 0.", "Copies compared: 3."]);
    assert_eq!(backlog(&fixture.folio), "ABh");

    // A seek on Pulsar.
    fixture.pulsar.state().set_cursor("s", "9:0", "[]");
    fixture.apply(1, &["lacks 2 of Pulsar's entries, from 9:1 on"]);
}

#[test]
fn an_unknown_form_of_ranges_is_not_guessed() {
    let fixture = Fixture::new("abcdefgh");
    fixture.pulsar.state().set_cursor("s", "7:1", "[[7:2..7:3)]");
    fixture.apply(1, &["the acknowledged ranges of s have an unknown form"]);
}

#[test]
fn an_entry_without_a_copy_is_a_difference_if_a_consumer_needs_it() {
    for (header, code, text) in [
        ("X-Pulsar-marker-type: 10", 0, "agree"),
        ("X-Pulsar-txn-aborted: true", 0, "agree"),
        ("X-Pulsar-replicated-from: new", 1, "1 on Pulsar that came from Folio"),
        ("X-Pulsar-publish-time: 2020-01-02T03:04:05.6-08:00", 0, "agree"),
        ("X-Pulsar-publish-time: 2999-01-02T03:04:05Z", 1, "9:2: published before replication began"),
        ("X-Pulsar-txn-aborted: false", 1, "9:2: published before replication began"),
        ("X-Pulsar-replicated-from: third", 1, "9:2: Pulsar does not pass on copies from the cluster third"),
        ("X-Pulsar-replicated-to: __local__", 1, "9:2: the producer has disabled"),
    ] {
        let fixture = Fixture::new("abcdefh");
        *fixture.pulsar.state().at(&format!("{NAMESPACE}/messageTTL")) = json!(60);
        fixture.pulsar.state().headers.insert(format!("{TOPIC}/ledger/9/entry/2"), header);
        fixture.apply(code, &[text]);
    }
}

#[test]
fn another_order_is_a_difference() {
    Fixture::new("efghabcd").apply(1, &["another order"]);
}

#[test]
fn a_replicator_that_does_not_advance_is_an_error() {
    let fixture = Fixture::new("abcdefgh");
    fixture.apply(0, &[]);

    fixture.pulsar.state().set_cursor("pulsar.repl.new", "9:0", "[]");
    fixture.run(&["--apply", "--timeout", "1"], 1, &["3 entries left; it is not connected"]);
}

#[test]
fn a_repetition_restores_the_setting_that_a_failed_run_has_left() {
    let fixture = Fixture::new("abcdefgh");
    let own_list = format!("{TOPIC}/replication");
    *fixture.pulsar.state().at(&own_list) = json!(["old", "third"]);
    *fixture.pulsar.state().at("clusters/third") = json!({});
    fixture.pulsar.state().at("tenants/shop")["allowedClusters"] = json!(["old", "third"]);
    fixture.pulsar.state().refused = Some(own_list.clone());
    fixture.apply(1, &["stays `earliest`"]);
    assert_eq!(fixture.pulsar.state().at(SETTINGS)["replicationStartAt"], "earliest");

    fixture.pulsar.state().refused = None;
    fixture.pulsar.state().changes.clear();
    fixture.finish(0, &[]);
    let expected = [
        "POST brokers/configuration/replicationStartAt/earliest",
        &format!(r#"POST {own_list} ["new","old","third"]"#),
        "POST brokers/configuration/replicationStartAt/latest",
        "DELETE brokers/configuration/replicationStartAt",
    ];
    assert_eq!(fixture.pulsar.state().changes, expected);
    assert_eq!(
        get(&fixture.folio, &format!("{NAMESPACE}/properties")),
        json!({ "folio.migrate.stage": r#""finished""# })
    );
}

#[test]
fn a_repetition_keeps_the_way_back() {
    let fixture = Fixture::new("abcdefgh");
    fixture.apply(0, &[]);

    let old = start("old");
    let cluster = json!({ "brokerServiceUrl": format!("pulsar://{}", old.address()) });
    assert_eq!(http(&fixture.folio, "PUT", "clusters/old", &cluster.to_string()).0, 200);
    change(&fixture.folio, "POST", "tenants/shop", r#"{"allowedClusters": ["new", "old"]}"#);
    assert_eq!(http(&fixture.folio, "POST", &format!("{NAMESPACE}/replication"), r#"["new", "old"]"#).0, 200);

    fixture.apply(0, &["Changes: 1."]);
    assert_eq!(
        get(&fixture.folio, "tenants/shop"),
        json!({ "adminRoles": ["ops"], "allowedClusters": ["new", "old"] })
    );
    assert_eq!(get(&fixture.folio, &format!("{NAMESPACE}/replication")), json!(["new", "old"]));
}

#[test]
fn replication_does_not_start_if_it_could_harm_either_side() {
    let quota = json!({ "limitSize": 500 });
    for (path, field, value, code, text) in [
        (SETTINGS, "clusterName", json!("new"), 2, "needs another `clusterName`"),
        (SETTINGS, "replicatorPrefix", json!("other"), 2, "must be pulsar.repl"),
        (SETTINGS, "maxMessageSize", json!("5242880"), 2, "`maxMessageSize` of at least 5243904"),
        (SETTINGS, "backlogQuotaDefaultLimitBytes", json!("700"), 1, "its backlog quota is 700"),
        (&format!("{TOPIC}/backlogQuotaMap"), "destination_storage", quota, 1, "its backlog quota is 500"),
        (NAMESPACE, "allowed_clusters", json!(["third"]), 1, "do not include old"),
        ("tenants/shop", "allowedClusters", json!(["third"]), 1, "do not include old"),
        (NAMESPACE, "replication_clusters", json!(["third"]), 1, "do not include old"),
    ] {
        let fixture = Fixture::new("");
        fixture.pulsar.state().at(path)[field] = value;
        fixture.apply(code, &[text]);
        assert_eq!(fixture.pulsar.state().changes, [""; 0]);
    }
}

#[test]
fn bad_arguments_and_refusals_name_their_cause_but_no_secret() {
    let fixture = Fixture::new("");
    fixture.run(&["--namespace", "shop/us"], 2, &["Pulsar has no namespace shop/us"]);
    fixture.run(&["--to-token-file", "token-for-folio"], 2, &["--to-token-file must name a readable file"]);
    fixture.run(&["--replicator-url", "token-for"], 2, &["--replicator-url must be"]);

    fixture.pulsar.state().refused = Some("clusters/new".to_owned());
    fixture.run(&["--apply", "--replicator-token-file", "replicator.jwt"], 1, &["token:<secret>"]);
}

#[test]
fn pulsar_is_not_made_to_replicate_to_itself() {
    let fixture = Fixture::new("");
    fixture.pulsar.state().at(SETTINGS)["brokerServicePort"] =
        json!(fixture.folio.address().port().to_string());
    fixture.apply(2, &["is Pulsar's own address"]);

    fixture.pulsar.state().at("clusters/old")["brokerServiceUrl"] =
        json!("pulsar://a.invalid:1,b.invalid:1/");
    fixture.run(&["--apply", "--replicator-url=pulsar://b.invalid:1"], 2, &["is Pulsar's own address"]);
    assert_eq!(fixture.pulsar.state().changes, [""; 0]);
}

#[test]
fn a_registration_with_another_url_needs_confirmation() {
    let fixture = Fixture::new("abcdefgh");
    *fixture.pulsar.state().at("clusters/new") =
        json!({ "brokerServiceUrl": "pulsar://a.invalid:1", "serviceUrl": "http://a.invalid:2" });
    let url = format!("pulsar://{}", fixture.folio.address());
    let moved = &format!("--replicator-url={url}");
    fixture.apply(2, &["already has a cluster new"]);
    fixture.run(&["--apply", moved], 2, &["already has a cluster new"]);
    assert_eq!(fixture.pulsar.state().changes, [""; 0]);

    fixture.run(&["--apply", "--replicator-url=pulsar://a.invalid:1"], 0, &[]);
    fixture.run(&["--apply", "--update-cluster", moved, "--replicator-admin-url", &fixture.to], 0, &[]);
    assert_eq!(fixture.pulsar.state().at("clusters/new")["brokerServiceUrl"], url);
}

#[test]
fn a_property_on_pulsar_cannot_change_its_settings() {
    let fixture = Fixture::new("abcdefgh");
    fixture.pulsar.state().at(SETTINGS)["replicationStartAt"] = json!("earliest");
    fixture.pulsar.state().at(NAMESPACE)["properties"] = json!({ "folio.migrate.replicationStartAt": "{}" });
    fixture.apply(0, &[]);
    assert_eq!(fixture.pulsar.state().at(SETTINGS)["replicationStartAt"], "earliest");
}

#[test]
fn the_plan_warns_before_hiding_a_global_list_of_clusters() {
    let fixture = Fixture::new("");
    *fixture.pulsar.state().at(&format!("{TOPIC}/replication?isGlobal=true")) = json!(["old"]);
    fixture.run(&[], 0, &["hides its global list"]);
}
