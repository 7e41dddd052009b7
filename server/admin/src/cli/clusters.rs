//! The groups `brokers` and `clusters`.

use folio_service::policy::command::Opt;
use folio_service::policy::command::kinds::{FLAG, TEXT};

use super::call::{Call, Failure};
use super::print;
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
