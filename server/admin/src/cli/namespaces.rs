//! The groups `tenants` and `namespaces`, without the policies.

use std::io;

use folio_service::policy::command::Opt;
use folio_service::policy::command::kinds::{FLAG, INTEGER, Kind, LIST, PAIRS, TEXT};
use serde_json::{Value, json};

use super::call::{Call, Failure};
use super::print;
use super::spec::Target::{Namespace, Nothing, Tenant};
use super::spec::{Show, Spec};

pub(super) const ROLE: Opt = Opt::new("--role -r", TEXT, "The role").required();
pub(super) const ACTIONS: Opt = Opt::new("--actions -a", LIST, "Such as produce,consume").required();
pub(super) const SUBSCRIPTION: Opt = Opt::new("--subscription -s", TEXT, "The subscription").required();
pub(super) const KEY: Opt = Opt::new("--key -k", TEXT, "The property's key").required();
pub(super) const SYSTEM_TOPICS: Opt =
    Opt::new("--include-system-topic -ist", FLAG, "Include Pulsar's system topics");
const FORCE: Opt = Opt::new("--force -f", FLAG, "Also delete everything in it");
const CLUSTERS: Opt = Opt::new("--clusters -c", LIST, "The clusters that its topics are replicated to");

const TENANT: &[Opt] = &[
    Opt::new("--admin-roles -r", LIST, "The roles that manage it").field("adminRoles"),
    Opt::new("--allowed-clusters -c", LIST, "The clusters that it may use; at first, all")
        .field("allowedClusters"),
];

pub(super) fn tenants() -> Vec<Spec> {
    vec![
        Nothing.command("list", "List the tenants").show("GET tenants", Show::Lines),
        Tenant.command("get", "Print a tenant's roles and clusters").show("GET tenants/{target}", Show::Json),
        Tenant.command("create", "Create a tenant").options(TENANT).handler(create_tenant),
        Tenant
            .command("update", "Change a tenant's roles or clusters")
            .options(TENANT)
            .handler(update_tenant),
        Tenant
            .command("delete", "Delete a tenant")
            .options(&[FORCE])
            .send("DELETE tenants/{target}?force={force}", &[]),
    ]
}

fn create_tenant(call: &Call) -> Result<(), Failure> {
    let mut tenant = call.arguments.body(TENANT);
    if tenant["adminRoles"].is_null() {
        tenant["adminRoles"] = json!([]);
    }
    if tenant["allowedClusters"].as_array().is_none_or(Vec::is_empty) {
        tenant["allowedClusters"] = call.fetch("GET clusters")?;
    }
    call.send("PUT tenants/{target}", &tenant).map(drop)
}

fn update_tenant(call: &Call) -> Result<(), Failure> {
    let mut tenant = call.arguments.body(TENANT);
    for field in TENANT.iter().filter_map(|option| option.field) {
        if tenant[field].is_null() {
            tenant[field] = call.fetch("GET tenants/{target}")?[field].clone();
        }
    }
    call.send("POST tenants/{target}", &tenant).map(drop)
}

pub(super) fn commands() -> Vec<Spec> {
    let sub = SUBSCRIPTION.named("--sub -s");
    let mode =
        Opt::new("--mode -m", Kind::choice(&["PERSISTENT", "NON_PERSISTENT", "ALL"]), "Which topics to list");
    let mut commands = vec![
        Tenant.command("list", "List a tenant's namespaces").show("GET namespaces/{target}", Show::Lines),
        Namespace
            .command("create", "Create a namespace")
            .options(&[CLUSTERS, Opt::new("--bundles -b", INTEGER, "The number of bundles")])
            .handler(create),
        Namespace
            .command("delete", "Delete a namespace")
            .options(&[FORCE])
            .send("DELETE {N}?force={force}", &[]),
        Namespace
            .command("topics", "List the topics and partitions")
            .options(&[mode, SYSTEM_TOPICS])
            .show("GET {N}/topics?mode={mode}&includeSystemTopic={include-system-topic}", Show::Lines),
        Namespace.command("policies", "Print all policies").show("GET {N}", Show::Json),
        Namespace.command("bundles", "Print the bundles").show("GET {N}/bundles", Show::Json),
        Namespace
            .command("unload", "Close all topics, or move a bundle; clients reconnect")
            .options(&[
                Opt::new("--bundle -b", TEXT, "Move only this range, as `topics bundle-range` prints it"),
                Opt::new(
                    "--destinationBroker -d",
                    TEXT,
                    "The broker to move it to, as `brokers list` prints it",
                ),
            ])
            .handler(unload),
        Namespace
            .command("clear-backlog", "Acknowledge the backlogs of all topics")
            .options(&[
                Opt::new("--sub -s", TEXT, "Only those of this subscription"),
                Opt::new("--force -force", FLAG, "Do not ask for confirmation"),
            ])
            .handler(clear_backlog),
        Namespace
            .command("unsubscribe", "Delete a subscription from all topics")
            .options(&[sub])
            .send("POST {N}/unsubscribe/{sub}", &[]),
        Namespace
            .command("get-clusters", "List the replication clusters")
            .show("GET {N}/replication", Show::Lines),
        Namespace
            .command("set-clusters", "Set the replication clusters")
            .send("POST {N}/replication", &[CLUSTERS.required()]),
    ];
    commands.extend(permissions().into_iter().chain(properties()));
    commands
}

fn unload(call: &Call) -> Result<(), Failure> {
    let template = match (call.arguments.text("bundle"), call.arguments.text("destinationBroker")) {
        (Some(_), _) => "PUT {N}/{bundle}/unload?destinationBroker={destinationBroker}",
        (None, None) => "PUT {N}/unload",
        (None, Some(_)) => return Err("--destinationBroker needs --bundle".to_owned().into()),
    };
    call.send(template, &Value::Null).map(drop)
}

fn permissions() -> Vec<Spec> {
    let role = ROLE.named("--role");
    vec![
        Namespace
            .command("permissions", "List the actions of each role")
            .show("GET {N}/permissions", Show::Lines),
        Namespace
            .command("grant-permission", "Set the actions of a role")
            .options(&[role])
            .send("POST {N}/permissions/{role}", &[ACTIONS.named("--actions")]),
        Namespace
            .command("revoke-permission", "Remove the actions of a role")
            .options(&[role])
            .send("DELETE {N}/permissions/{role}", &[]),
        Namespace
            .command("subscription-permission", "List the roles of each subscription")
            .show("GET {N}/permissions/subscription", Show::Lines),
        Namespace
            .command("grant-subscription-permission", "Set the roles of a subscription")
            .options(&[SUBSCRIPTION])
            .send(
                "POST {N}/permissions/subscription/{subscription}",
                &[Opt::new("--roles -rs", LIST, "The roles").required()],
            ),
        Namespace
            .command("revoke-subscription-permission", "Remove a role from a subscription")
            .options(&[SUBSCRIPTION, ROLE])
            .send("DELETE {N}/permissions/{subscription}/{role}", &[]),
    ]
}

fn properties() -> Vec<Spec> {
    vec![
        Namespace.command("get-properties", "Print the properties").show("GET {N}/properties", Show::Json),
        Namespace.command("set-properties", "Add properties").send(
            "PUT {N}/properties",
            &[Opt::new("--properties -p", PAIRS, "A property; can be repeated").required()],
        ),
        Namespace.command("clear-properties", "Remove all properties").send("DELETE {N}/properties", &[]),
        Namespace
            .command("get-property", "Print a property")
            .options(&[KEY])
            .show("GET {N}/property/{key}", Show::Text),
        Namespace
            .command("set-property", "Set a property")
            .options(&[KEY, Opt::new("--value -v", TEXT, "Its value").required()])
            .send("PUT {N}/property/{key}/{value}", &[]),
        Namespace
            .command("remove-property", "Remove a property, and print its value")
            .options(&[KEY])
            .show("DELETE {N}/property/{key}", Show::Text),
    ]
}

fn create(call: &Call) -> Result<(), Failure> {
    let mut policies = json!({});
    if let clusters @ Value::Array(_) = call.arguments.get("clusters") {
        policies["replication_clusters"] = clusters.clone();
    }
    match call.arguments.get("bundles").as_i64() {
        None | Some(0) => {}
        Some(count @ 1..) => policies["bundles"] = json!({ "numBundles": count }),
        Some(_) => return Err("--bundles must not be negative".to_owned().into()),
    }
    call.send("PUT {N}", &policies).map(drop)
}

fn clear_backlog(call: &Call) -> Result<(), Failure> {
    if !call.arguments.is_set("force") {
        print::line("Are you sure you want to clear the backlog? (Y or N)")?;
        let answer = io::stdin().lines().next().and_then(Result::ok);
        let answer =
            answer.ok_or_else(|| "there was no answer; pass --force to skip the question".to_owned())?;
        if !matches!(&*answer.trim().to_lowercase(), "y" | "yes") {
            return Ok(());
        }
    }
    let is_for_one = call.arguments.text("sub").is_some();
    call.fetch(if is_for_one { "POST {N}/clearBacklog/{sub}" } else { "POST {N}/clearBacklog" }).map(drop)
}
