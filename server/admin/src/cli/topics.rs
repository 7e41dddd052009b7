//! The group `topics`, without the policies and the commands that read messages.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use folio_service::policy::command::Opt;
use folio_service::policy::command::kinds::{
    FLAG, INTEGER, Kind, LIST, MILLISECONDS, NEGATION, PAIRS, SECONDS,
};
use serde_json::{Value, json};

use super::call::{Arguments, Call, Failure};
use super::namespaces::{ACTIONS, KEY, ROLE, SUBSCRIPTION, SYSTEM_TOPICS};
use super::policies::APPLIED;
use super::spec::Target::{Namespace, Topic};
use super::spec::{Show, Spec};
use super::{backlog, messages, print};

const FORCE: Opt = Opt::new("--force -f", FLAG, "Disconnect its clients first");
const DELETE_SCHEMA: Opt = Opt::new("--deleteSchema -d", FLAG, "Has no effect: the schema is always deleted");
const PARTITIONS: Opt = Opt::new("--partitions -p", INTEGER, "The number of partitions").required();
const METADATA: Opt = Opt::new("--metadata -m", PAIRS, "A property; can be repeated");
const PROPERTY: Opt = METADATA.named("--property -p");
const EXCLUDE: Opt = Opt::new("--exclude-reset-position -e", FLAG, "Use the position after the ID");
const EXPIRE_TIME: Opt = Opt::new("--expireTime -t", SECONDS, "The age, such as 90, 5m or 2d");

pub(super) const MESSAGE_ID: Kind = Kind::new("LEDGER:ENTRY", |text| {
    let id = match &*text.trim().to_ascii_lowercase() {
        "earliest" => Some((-1, -1)),
        "latest" => Some((i64::MAX, i64::MAX)),
        id => id.split_once(':').and_then(|(ledger, entry)| ledger.parse().ok().zip(entry.parse().ok())),
    };
    let (ledger, entry) = id.ok_or("expected LEDGER:ENTRY, earliest or latest")?;
    Ok(json!({ "ledgerId": ledger, "entryId": entry, "partitionIndex": -1, "batchIndex": -1 }))
});

/// Returns the commands for a topic's replication clusters, which are not in the policy table.
pub(super) fn replication() -> Vec<Spec> {
    vec![
        Topic
            .command("get-replication-clusters", "Print the topic's replication clusters")
            .options(&[APPLIED])
            .show("GET {T}/replication?applied={applied}", Show::Json),
        Topic
            .command("set-replication-clusters", "Set the topic's replication clusters")
            .send("POST {T}/replication", &[Opt::new("--clusters -c", LIST, "The clusters").required()]),
        Topic
            .command("remove-replication-clusters", "Unset the topic's replication clusters")
            .send("DELETE {T}/replication", &[]),
    ]
}

pub(super) fn commands() -> Vec<Spec> {
    [lifecycle(), descriptions(), subscriptions(), backlog::commands(), messages::commands(), replication()]
        .into_iter()
        .flatten()
        .collect()
}

fn lifecycle() -> Vec<Spec> {
    vec![
        Topic.command("create", "Create a topic without partitions").send("PUT {T}", &[METADATA]),
        Topic
            .command("create-partitioned-topic", "Create a partitioned topic")
            .options(&[PARTITIONS, METADATA])
            .handler(create_partitioned),
        Topic
            .command("update-partitioned-topic", "Add partitions")
            .options(&[
                Opt::new("--update-local-only -ulo", FLAG, "Only in this cluster"),
                Opt::new("--force -f", FLAG, "Skip Pulsar's checks of the existing partitions"),
            ])
            .send(
                "POST {T}/partitions?updateLocalTopicOnly={update-local-only}&force={force}",
                &[PARTITIONS],
            ),
        Topic
            .command("create-missed-partitions", "Store all partitions now")
            .send("POST {T}/createMissedPartitions", &[]),
        Topic
            .command("delete", "Delete a topic")
            .options(&[FORCE, DELETE_SCHEMA])
            .send("DELETE {T}?force={force}&deleteSchema=true", &[]),
        Topic
            .command("delete-partitioned-topic", "Delete a partitioned topic")
            .options(&[FORCE, DELETE_SCHEMA])
            .send("DELETE {T}/partitions?force={force}&deleteSchema=true", &[]),
        Topic.command("unload", "Close a topic; clients reconnect").send("PUT {T}/unload", &[]),
        Topic
            .command("truncate", "Acknowledge all backlogs, and delete the closed ledgers")
            .send("DELETE {T}/truncate", &[]),
        Topic
            .command("trim-topic", "Delete the ledgers that are neither needed nor retained")
            .send("POST {T}/trim", &[]),
        Topic.command("compact", "Start compacting a topic").send("PUT {T}/compaction", &[]).handler(
            |call| print::line(format_args!("Topic compaction requested for {}", call.arguments.topic()?)),
        ),
        Topic
            .command("compaction-status", "Print the state of the last compaction")
            .options(&[Opt::new("--wait-complete -w", FLAG, "Wait until it has ended")])
            .handler(compaction_status),
        Topic.command("terminate", "Close a topic to new messages, permanently").show(
            "POST {T}/terminate",
            Show::With(|id| format!("Topic successfully terminated at {}", format_id(id))),
        ),
        Topic.command("partitioned-terminate", "Terminate all partitions").handler(terminate_partitions),
        Topic
            .command("enable-deduplication", "Switch deduplication on")
            .handler(|call| call.send("POST {T}/deduplicationEnabled", &json!(true)).map(drop)),
        Topic
            .command("disable-deduplication", "Switch deduplication off")
            .handler(|call| call.send("POST {T}/deduplicationEnabled", &json!(false)).map(drop)),
        Topic
            .command("get-deduplication-enabled", "Print deduplication")
            .show("GET {T}/deduplicationEnabled", Show::Json),
        Topic
            .command("permissions", "List the actions of each role")
            .show("GET {T}/permissions", Show::Lines),
        Topic
            .command("grant-permission", "Set the actions of a role")
            .options(&[ROLE])
            .send("POST {T}/permissions/{role}", &[ACTIONS]),
        Topic
            .command("revoke-permission", "Remove the actions of a role")
            .options(&[ROLE])
            .send("DELETE {T}/permissions/{role}", &[]),
    ]
}

fn descriptions() -> Vec<Spec> {
    let domain = Opt::new(
        "--topic-domain -td",
        Kind::choice(&["persistent", "non-persistent", "non_persistent"]),
        "List only these",
    );
    let statistics = &[
        Opt::new("--get-precise-backlog -gpb", FLAG, "Count the backlog exactly"),
        Opt::new("--get-subscription-backlog-size -sbs", FLAG, "Measure each subscription's backlog")
            .or("true"),
        Opt::new("--get-earliest-time-in-backlog -etb", FLAG, "Find the time of the oldest message"),
    ];
    let query = "getPreciseBacklog={get-precise-backlog}&subscriptionBacklogSize={get-subscription-backlog-size}\
                 &getEarliestTimeInBacklog={get-earliest-time-in-backlog}";
    vec![
        Namespace
            .command("list", "List a namespace's topics and partitions")
            .options(&[domain, SYSTEM_TOPICS])
            .handler(|call| list(call, "")),
        Namespace
            .command("list-partitioned-topics", "List a namespace's partitioned topics")
            .options(&[SYSTEM_TOPICS])
            .handler(|call| list(call, "/partitioned")),
        Topic
            .command("get-partitioned-topic-metadata", "Print the number of partitions")
            .show("GET {T}/partitions", Show::Json),
        Topic
            .command("lookup", "Print the URL of the topic's broker")
            .handler(|call| print::line(look_up(call, &call.arguments)?)),
        Topic
            .command("bundle-range", "Print the topic's bundle")
            .show("GET /lookup/v2/topic/{T}/bundle", Show::Text),
        Topic
            .command("partitioned-lookup", "Print the URL of each partition's broker")
            .options(&[Opt::new("--sort-by-broker -s", FLAG, "List the partitions of each broker")])
            .handler(look_up_partitions),
        Topic
            .command("stats", "Print the statistics")
            .options(statistics)
            .show(&format!("GET {{T}}/stats?{query}"), Show::Json),
        Topic
            .command("partitioned-stats", "Print the statistics of all partitions")
            .options(statistics)
            .options(&[Opt::new("--per-partition", FLAG, "Also print those of each").or("false")])
            .show(&format!("GET {{T}}/partitioned-stats?perPartition={{per-partition}}&{query}"), Show::Json),
        Topic
            .command("stats-internal", "Print the ledgers and cursors")
            .options(&[Opt::new("--metadata -m", FLAG, "Include BookKeeper's metadata")])
            .show("GET {T}/internalStats?metadata={metadata}", Show::Json),
        Topic
            .command("partitioned-stats-internal", "Print the ledgers and cursors of each partition")
            .show("GET {T}/partitioned-internalStats", Show::Json),
        Topic
            .command("info-internal", "Print the metadata of the ledgers and cursors")
            .show("GET {T}/internal-info", Show::Gson),
        Topic.command("get-properties", "Print the properties").show("GET {T}/properties", Show::Lines),
        Topic
            .command("update-properties", "Add properties")
            .send("PUT {T}/properties", &[PROPERTY.required()]),
        Topic
            .command("remove-properties", "Remove a property")
            .options(&[KEY])
            .send("DELETE {T}/properties?key={key}", &[]),
    ]
}

fn subscriptions() -> Vec<Spec> {
    let command = |name, about| Topic.command(name, about).options(&[SUBSCRIPTION]);
    let no_properties = Kind {
        parse: |text| if text == "true" { Ok(json!({})) } else { Err("expected true".into()) },
        ..FLAG
    };
    vec![
        Topic.command("subscriptions", "List the subscriptions").show("GET {T}/subscriptions", Show::Lines),
        command("create-subscription", "Create a subscription")
            .options(&[Opt::new("--replicated -r", FLAG, "Replicate its position")])
            .send(
                "PUT {S}?replicated={replicated}",
                &[
                    Opt::new("--messageId -m", MESSAGE_ID, "Where it starts").or("latest"),
                    PROPERTY.field("properties"),
                ],
            ),
        command("unsubscribe", "Delete a subscription")
            .options(&[FORCE])
            .send("DELETE {S}?force={force}", &[]),
        command("get-subscription-properties", "Print a subscription's properties")
            .show("GET {S}/properties", Show::Text),
        command("update-subscription-properties", "Replace a subscription's properties").send(
            "PUT {S}/properties",
            &[PROPERTY.one_of(), Opt::new("--clear -c", no_properties, "Remove all").one_of()],
        ),
        command("get-replicated-subscription-status", "Print whether a subscription is replicated")
            .show("GET {S}/replicatedSubscriptionStatus", Show::Lines),
        command("set-replicated-subscription-status", "Set whether a subscription is replicated").send(
            "POST {S}/replicatedSubscriptionStatus",
            &[
                Opt::new("--enable -e", FLAG, "Replicate its position").one_of(),
                Opt::new("--disable -d", NEGATION, "Stop replicating it").one_of(),
            ],
        ),
        command("skip", "Acknowledge the oldest messages of a backlog")
            .options(&[Opt::new("--count -n", INTEGER, "The number of messages").required()])
            .send("POST {S}/skip/{count}", &[]),
        command("clear-backlog", "Acknowledge a whole backlog").send("POST {S}/skip_all", &[]),
        command("expire-messages", "Acknowledge a backlog up to an age or an ID")
            .options(&[
                EXPIRE_TIME.one_of(),
                Opt::new("--position -p", MESSAGE_ID, "The last ID").one_of(),
                EXCLUDE,
            ])
            .handler(|call| match position(call, "position") {
                Some(position) => call.send("POST {S}/expireMessages", &position).map(drop),
                None => call.fetch("POST {S}/expireMessages/{expireTime}").map(drop),
            }),
        Topic
            .command("expire-messages-all-subscriptions", "Acknowledge all backlogs up to an age")
            .options(&[EXPIRE_TIME.required()])
            .send("POST {T}/all_subscription/expireMessages/{expireTime}", &[]),
        command("reset-cursor", "Move a subscription to a time or an ID")
            .options(&[
                Opt::new("--time -t", MILLISECONDS, "How long ago, such as 90, 5m or 2d").one_of(),
                Opt::new("--messageId -m", MESSAGE_ID, "The ID, earliest or latest").one_of(),
                EXCLUDE,
            ])
            .handler(reset_cursor),
    ]
}

fn list(call: &Call, suffix: &str) -> Result<(), Failure> {
    for domain in ["persistent", "non-persistent"] {
        if call.arguments.text("topic-domain").is_none_or(|selected| selected.replace('_', "-") == domain) {
            let path = format!("{domain}/{{namespace}}{suffix}");
            print::lines(&call.fetch(&format!("GET {path}?includeSystemTopic={{include-system-topic}}"))?)?;
        }
    }
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "the command has nothing else to do")]
fn compaction_status(call: &Call) -> Result<(), Failure> {
    loop {
        let state = call.fetch("GET {T}/compaction")?;
        return match state["status"].as_str() {
            Some("RUNNING") if call.arguments.is_set("wait-complete") => {
                std::thread::sleep(Duration::from_millis(100));
                continue;
            }
            Some("RUNNING") => print::line("Compaction is currently running"),
            Some("SUCCESS") => print::line("Compaction was a success"),
            Some("NOT_RUN") => {
                let topic = call.arguments.topic()?;
                print::line(format_args!("Compaction has not been run for {topic} since broker startup"))
            }
            _ => {
                print::line("Error in compaction")?;
                Err(format!("compaction failed: {}", print::plain(&state["lastError"])).into())
            }
        };
    }
}

fn create_partitioned(call: &Call) -> Result<(), Failure> {
    let (template, count) = ("PUT {T}/partitions", call.arguments.get("partitions"));
    let properties @ Value::Object(_) = call.arguments.get("metadata") else {
        return call.send(template, count).map(drop);
    };
    let (method, path) = call.arguments.expand(template)?;
    let body = json!({ "partitions": count, "properties": properties }).to_string();
    call.client.send(method, &path, "application/vnd.partitioned-topic-metadata+json", body).map(drop)
}

fn format_id(id: &Value) -> String {
    format!("{}:{}:{}", id["ledgerId"], id["entryId"], id["partitionIndex"].as_i64().unwrap_or(-1))
}

fn terminate_partitions(call: &Call) -> Result<(), Failure> {
    let (topic, ids) = (call.arguments.topic()?, call.fetch("POST {T}/terminate/partitions")?);
    let ids = ids.as_object().into_iter().flatten().filter_map(|(index, id)| Some((index.parse().ok()?, id)));
    ids.collect::<BTreeMap<u32, _>>().into_iter().try_for_each(|(index, id)| {
        print::line(format_args!(
            "Topic {} successfully terminated at {}",
            topic.partition(index),
            format_id(id)
        ))
    })
}

/// Returns the URL of the broker of the topic in `arguments`. It is one for TLS if the request used TLS.
fn look_up(call: &Call, arguments: &Arguments) -> Result<String, Failure> {
    let (method, path) = arguments.expand("GET /lookup/v2/topic/{T}")?;
    let urls = call.client.send(method, &path, "", String::new())?.json()?;
    let secure = urls.get("brokerUrlTls").filter(|url| url.is_string() && call.client.uses_tls());
    Ok(print::plain(secure.unwrap_or(&urls["brokerUrl"])))
}

fn look_up_partitions(call: &Call) -> Result<(), Failure> {
    let (topic, metadata) = (call.arguments.topic()?, call.fetch("GET {T}/partitions")?);
    let count = metadata["partitions"].as_u64().and_then(|count| u32::try_from(count).ok());
    let count =
        count.filter(|count| *count > 0).ok_or_else(|| format!("{topic} is not a partitioned topic"))?;
    let mut by_broker = BTreeMap::<_, Vec<_>>::new();
    for partition in (0..count).map(|index| topic.partition(index).to_string()) {
        let url = look_up(call, &Arguments([("target", json!(partition))].into()))?;
        if call.arguments.is_set("sort-by-broker") {
            by_broker.entry(url).or_default().push(partition);
        } else {
            print::line(format_args!("{partition}    {url}"))?;
        }
    }
    print::lines(&json!(by_broker))
}

/// Returns the body that names the position in the option `id`, if that is present.
fn position(call: &Call, id: &str) -> Option<Value> {
    let mut position = call.arguments.0.get(id)?.clone();
    position["excluded"] = call.arguments.is_set(EXCLUDE.id()).into();
    Some(position)
}

fn reset_cursor(call: &Call) -> Result<(), Failure> {
    if let Some(position) = position(call, "messageId") {
        return call.send("POST {S}/resetcursor", &position).map(drop);
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let ago = call.arguments.get("time").as_i64().unwrap_or_default();
    let time = i64::try_from(now).unwrap_or(i64::MAX).saturating_sub(ago).max(0);
    call.fetch(&format!("POST {{S}}/resetcursor/{time}")).map(drop)
}
