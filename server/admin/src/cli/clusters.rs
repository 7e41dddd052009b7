//! The groups `brokers`, `broker-stats` and `clusters`.

use folio_service::policy::command::Opt;
use folio_service::policy::command::kinds::{FLAG, LIST, TEXT};
use serde_json::Value;

use super::call::{Call, Failure};
use super::print::{self, Layout};
use super::spec::Target::{Cluster, Nothing};
use super::spec::{Show, Spec};

pub(super) fn brokers() -> Vec<Spec> {
    let setting = Opt::new("--config -c", TEXT, "The setting's name").required();
    vec![
        Nothing
            .command("healthcheck", "Print `ok` if the broker is healthy")
            .show("GET brokers/health", Show::Text),
        Nothing.command("version", "Print the broker's version").show("GET brokers/version", Show::Text),
        Cluster
            .command("list", "List the live brokers of a cluster")
            .show("GET brokers/{target}", Show::Lines),
        Nothing.command("leader-broker", "Print the leader").show("GET brokers/leaderBroker", Show::Json),
        Cluster
            .command("namespaces", "List the bundles that a broker serves")
            .options(&[Opt::new("--url -u", TEXT, "The broker, as `brokers list` prints it").required()])
            .show("GET brokers/{target}/{url}/ownedNamespaces", Show::With(format_bundles)),
        Nothing
            .command("backlog-quota-check", "Check the backlog quotas now")
            .send("GET brokers/backlog-quota-check", &[])
            .handler(|_| print::line("ok")),
        Nothing
            .command("resume-replication", "Let a restored, repaired or imported store replicate")
            .send("POST brokers/resume-replication", &[]),
        Nothing
            .command("get-internal-config", "Print the address of the metadata store")
            .show("GET brokers/internal-configuration", Show::Json),
        Nothing
            .command("list-dynamic-config", "List the settings that can change at run time")
            .show("GET brokers/configuration", Show::Lines),
        Nothing
            .command("get-all-dynamic-config", "Print the settings that were changed at run time")
            .show("GET brokers/configuration/values", Show::Lines),
        Nothing
            .command("get-runtime-config", "Print the settings in effect")
            .show("GET brokers/configuration/runtime", Show::Lines),
        Nothing
            .command("update-dynamic-config", "Change a setting")
            .options(&[setting, Opt::new("--value -v", TEXT, "Its new value").required()])
            .send("POST brokers/configuration/{config}/{value}", &[]),
        Nothing
            .command("delete-dynamic-config", "Undo the change of a setting")
            .options(&[setting])
            .send("DELETE brokers/configuration/{config}", &[]),
    ]
}

fn format_bundles(bundles: &Value) -> String {
    let mut lines = Vec::new();
    for (bundle, status) in bundles.as_object().into_iter().flatten() {
        let fields = ["broker_assignment", "is_controlled", "is_active"]
            .map(|field| format!("{field}={}", print::plain(&status[field])));
        lines.push(format!("{bundle}    [{}]", fields.join(" ")));
    }
    lines.join("\n")
}

pub(super) fn broker_stats() -> Vec<Spec> {
    let indent = Opt::new("--indent -i", FLAG, "Indent the JSON");
    vec![
        Nothing
            .command("monitoring-metrics", "Print the totals of each namespace")
            .options(&[indent])
            .handler(print_metrics),
        Nothing
            .command("topics", "Print the statistics of the open topics")
            .options(&[indent])
            .handler(print_topics),
        Nothing
            .command("load-report", "Print the broker's load")
            .show("GET broker-stats/load-report", Show::Json),
    ]
}

/// Prints the objects without the list around them, as `pulsar-admin` does.
fn print_metrics(call: &Call) -> Result<(), Failure> {
    for object in call.fetch("GET broker-stats/metrics")?.as_array().into_iter().flatten() {
        let text = object.to_string();
        print::line(if call.arguments.is_set("indent") { print::indent(&text, Layout::Gson) } else { text })?;
    }
    Ok(())
}

fn print_topics(call: &Call) -> Result<(), Failure> {
    let response = call.send("GET broker-stats/topics", &Value::Null)?;
    print::response(&response, if call.arguments.is_set("indent") { Show::Gson } else { Show::Text })
}

const CLUSTER: &[Opt] = &[
    Opt::new("--url", TEXT, "Its http:// URL").field("serviceUrl"),
    Opt::new("--url-secure", TEXT, "Its https:// URL").field("serviceUrlTls"),
    Opt::new("--broker-url", TEXT, "Its pulsar:// URL").field("brokerServiceUrl"),
    Opt::new("--broker-url-secure", TEXT, "Its pulsar+ssl:// URL").field("brokerServiceUrlTls"),
    Opt::new("--listener-name", TEXT, "The listener to connect to").field("listenerName"),
    Opt::new("--auth-plugin", TEXT, "The plugin with which brokers log in to it")
        .field("authenticationPlugin"),
    Opt::new("--auth-parameters", TEXT, "The plugin's parameters").field("authenticationParameters"),
    Opt::new("--tls-enable", FLAG, "Connect to it with TLS").or("false").field("brokerClientTlsEnabled"),
    Opt::new("--tls-allow-insecure", FLAG, "Accept any certificate")
        .or("false")
        .field("tlsAllowInsecureConnection"),
    Opt::new("--tls-trust-certs-filepath", TEXT, "The brokers' file of trusted certificates")
        .field("brokerClientTrustCertsFilePath"),
    Opt::new("--tls-certs-filepath", TEXT, "The brokers' certificate file")
        .field("brokerClientCertificateFilePath"),
    Opt::new("--tls-key-filepath", TEXT, "The brokers' key file").field("brokerClientKeyFilePath"),
    Opt::new("--tls-trust-store-type", TEXT, "For Pulsar's brokers")
        .or("JKS")
        .field("brokerClientTlsTrustStoreType"),
    Opt::new("--tls-key-store-type", TEXT, "For Pulsar's brokers")
        .or("JKS")
        .field("brokerClientTlsKeyStoreType"),
];

pub(super) fn clusters() -> Vec<Spec> {
    vec![
        Nothing
            .command("list", "List the clusters")
            .options(&[Opt::new("--current -c", FLAG, "Mark the broker's own cluster with (*)")])
            .handler(list),
        Cluster.command("get", "Print a cluster's URLs").show("GET clusters/{target}", Show::Json),
        Cluster.command("create", "Add a cluster").send("PUT clusters/{target}", CLUSTER),
        Cluster
            .command("update", "Replace a cluster's URLs and credentials")
            .send("POST clusters/{target}", CLUSTER),
        Cluster
            .command("get-peer-clusters", "List a cluster's peers")
            .show("GET clusters/{target}/peers", Show::Json),
        Cluster.command("update-peer-clusters", "Replace a cluster's peers").send(
            "POST clusters/{target}/peers",
            &[Opt::new("--peer-clusters", LIST, "The peers").required()],
        ),
        Cluster.command("delete", "Remove a cluster").send("DELETE clusters/{target}", &[]),
    ]
}

fn list(call: &Call) -> Result<(), Failure> {
    let mut clusters = call.fetch("GET clusters")?;
    if call.arguments.is_set("current") {
        let settings = call.fetch("GET brokers/configuration/runtime")?;
        for name in
            clusters.as_array_mut().into_iter().flatten().filter(|name| **name == settings["clusterName"])
        {
            *name = format!("{}(*)", print::plain(name)).into();
        }
    }
    print::lines(&clusters)
}
