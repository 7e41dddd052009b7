//! The commands of each policy, as `pulsar-admin` spells them.

mod inert;

use serde_json::{Value, json};

use super::command::kinds::{self, BYTES, FLAG, INTEGER, Kind, LIST, MILLISECONDS, NEGATION, SECONDS};
use super::command::{Command, Opt};

pub(super) use self::inert::*;

const ENABLE: Opt = Opt::new("--enable -e", FLAG, "Switch it on").one_of();
const DISABLE: Opt = Opt::new("--disable -d", NEGATION, "Switch it off").one_of();
const SWITCH: &[Opt] = &[ENABLE, DISABLE];
/// For the commands that have no `--disable`.
const ENABLE_ONLY: Opt = Opt::new("--enable -e", FLAG, "Switch it on instead of off").or("false");

const fn limit(names: &'static str) -> Opt {
    Opt::new(names, INTEGER, "The limit, or 0 for none").required()
}

/// Converts a retention to a larger unit. A negative amount is left as it is.
///
/// This rounds up, because less than was asked for would delete messages early, and 0 would retain none.
fn whole(amount: i64, unit: u64) -> Value {
    u64::try_from(amount).map_or_else(|_| json!(amount), |amount| json!(amount.div_ceil(unit)))
}

const MINUTES: Kind = Kind { parse: |text| Ok(whole(kinds::time(text, 1)?, 60)), ..SECONDS };
const MEGABYTES: Kind = Kind { parse: |text| Ok(whole(kinds::bytes(text)?, 1 << 20)), ..BYTES };

pub(super) const RETENTION: Command = Command::new("the retention of acknowledged messages").everywhere(
    "retention",
    &[
        Opt::new("--time -t", MINUTES, "Such as 3h or 2d, rounded up to minutes; -1 for no limit")
            .required()
            .field("retentionTimeInMinutes"),
        Opt::new("--size -s", MEGABYTES, "Such as 10M or 16G, rounded up to MiB; -1 for no limit")
            .required()
            .field("retentionSizeInMB"),
    ],
);

const TTL: Opt = Opt::new("--ttl -t", SECONDS, "Such as 90, 5m or 2d; 0 for no limit").required();
pub(super) const MESSAGE_TTL: Command = Command::new("the time after which messages expire")
    .namespaces("message-ttl", &[TTL.named("--messageTTL -ttl")])
    .any_topic("message-ttl", &[TTL]);

const QUOTA_TYPE: Kind = Kind::choice(&["destination_storage", "message_age"]);
const QUOTA_POLICY: Kind =
    Kind::choice(&["producer_request_hold", "producer_exception", "consumer_backlog_eviction"]);
pub(super) const BACKLOG_QUOTA: Command = Command::new("the backlog quota")
    .everywhere(
        "backlog-quota",
        &[
            Opt::new("--limit -l", BYTES, "The size, such as 10M; -1 for no limit").field("limitSize"),
            Opt::new("--limitTime -lt", SECONDS, "The age, for the type message_age").field("limitTime"),
            Opt::new("--policy -p", QUOTA_POLICY, "What happens at the limit").required().field("policy"),
            Opt::new("--type -t", QUOTA_TYPE, "The type of quota").or("destination_storage").field("type"),
        ],
    )
    .finish(|given| {
        let (field, option) =
            if given["type"] == "message_age" { ("limitTime", "--limitTime") } else { ("limitSize", "--limit") };
        let mut quota = json!({ "limitSize": -1, "limitTime": -1, "policy": given["policy"] });
        quota[field] = given.get(field).ok_or_else(|| format!("the type {} needs {option}", given["type"]))?.clone();
        Ok(quota)
    })
    .print(|quotas| {
        let line = |(kind, quota): (&String, &Value)| {
            let [limit, size, time] = ["limit", "limitSize", "limitTime"].map(|field| &quota[field]);
            let policy = quota["policy"].as_str().unwrap_or_default();
            format!("{kind}    BacklogQuotaImpl(limit={limit}, limitSize={size}, limitTime={time}, policy={policy})")
        };
        quotas.as_object().into_iter().flatten().map(line).collect::<Vec<_>>().join("\n")
    });

pub(super) const DEDUPLICATION: Command = Command::new("deduplication").everywhere("deduplication", SWITCH);

pub(super) const COMPACTION_THRESHOLD: Command = Command::new("the size at which new messages are compacted")
    .everywhere(
        "compaction-threshold",
        &[Opt::new("--threshold -t", BYTES, "Such as 10M; 0 for never").required()],
    );

const fn rate(names: &'static str, help: &'static str, field: &'static str) -> Opt {
    Opt::new(names, INTEGER, help).or("-1").field(field)
}

pub(super) const PUBLISH_RATE: Command = Command::new("the publish rate").everywhere(
    "publish-rate",
    &[
        rate("--msg-publish-rate -m", "Messages per second", "publishThrottlingRateInMsg"),
        rate("--byte-publish-rate -b", "Bytes per second", "publishThrottlingRateInByte"),
    ],
);

const PERIOD: Opt = Opt::new("--dispatch-rate-period -dt", INTEGER, "The period in seconds")
    .or("1")
    .field("ratePeriodInSecond");
const DISPATCH: &[Opt] = &[
    rate("--msg-dispatch-rate -md", "Messages per period", "dispatchThrottlingRateInMsg"),
    rate("--byte-dispatch-rate -bd", "Bytes per period", "dispatchThrottlingRateInByte"),
    PERIOD,
    Opt::new("--relative-to-publish-rate -rp", FLAG, "Add the publish rate to the limits")
        .or("false")
        .field("relativeToPublishRate"),
];
pub(super) const DISPATCH_RATE: Command =
    Command::new("the dispatch rate of a topic").everywhere("dispatch-rate", DISPATCH);
pub(super) const SUBSCRIPTION_DISPATCH_RATE: Command =
    Command::new("the dispatch rate of each subscription").everywhere("subscription-dispatch-rate", DISPATCH);
pub(super) const REPLICATOR_RATE: Command =
    Command::new("the rate of replication").everywhere("replicator-dispatch-rate", DISPATCH);

const STRATEGIES: Kind = Kind::choice(&[
    "UNDEFINED",
    "ALWAYS_INCOMPATIBLE",
    "ALWAYS_COMPATIBLE",
    "BACKWARD",
    "FORWARD",
    "FULL",
    "BACKWARD_TRANSITIVE",
    "FORWARD_TRANSITIVE",
    "FULL_TRANSITIVE",
]);
const STRATEGY: Opt = Opt::new("--compatibility -c", STRATEGIES, "The strategy").required();
pub(super) const SCHEMA_STRATEGY: Command = Command::new("the compatibility strategy of schemas")
    .namespaces("schema-compatibility-strategy", &[STRATEGY])
    .topic_policies("schema-compatibility-strategy", &[STRATEGY.named("--strategy -s")]);

const DEPRECATED_STRATEGIES: Kind = Kind {
    parse: |name| Ok(json!(if name == "None" { "AlwaysCompatible" } else { name })),
    ..Kind::choice(&["Full", "Backward", "Forward", "None"])
};
const NO_UPDATES: Kind = Kind {
    parse: |text| {
        kinds::flag(text)?.then(|| json!("AutoUpdateDisabled")).ok_or_else(|| "expected true".to_owned())
    },
    ..FLAG
};
pub(super) const DEPRECATED_SCHEMA_STRATEGY: Command = Command::new("the deprecated strategy of schemas")
    .namespaces(
        "schema-autoupdate-strategy",
        &[
            Opt::new("--compatibility -c", DEPRECATED_STRATEGIES, "The strategy").one_of(),
            Opt::new("--disabled -d", NO_UPDATES, "Refuse all new versions").one_of(),
        ],
    )
    .print(|strategy| strategy.as_str().map_or_else(|| strategy.to_string(), str::to_uppercase));

pub(super) const SCHEMA_AUTO_UPDATE: Command =
    Command::new("whether clients may register schemas").namespaces("is-allow-auto-update-schema", SWITCH);

pub(super) const SCHEMA_VALIDATION: Command = Command::new("whether producers need the topic's schema")
    .namespaces("schema-validation-enforce", SWITCH)
    .topics("schema-validation-enforce", &[ENABLE_ONLY]);

pub(super) const TOPIC_CREATION: Command = Command::new("the automatic creation of topics").namespaces(
    "auto-topic-creation",
    &[
        ENABLE.field("allowAutoTopicCreation"),
        DISABLE.field("allowAutoTopicCreation"),
        Opt::new("--type -t", Kind::choice(&["partitioned", "non-partitioned"]), "The type of new topics")
            .or("non-partitioned")
            .field("topicType"),
        Opt::new("--num-partitions -n", INTEGER, "The partitions of new topics")
            .field("defaultNumPartitions"),
    ],
);

const CREATE_SUBSCRIPTIONS: &[Opt] = &[ENABLE_ONLY.field("allowAutoSubscriptionCreation")];
pub(super) const SUBSCRIPTION_CREATION: Command = Command::new("the automatic creation of subscriptions")
    .namespaces("auto-subscription-creation", CREATE_SUBSCRIPTIONS)
    .topic_policies("auto-subscription-creation", CREATE_SUBSCRIPTIONS);

pub(super) const MAX_TOPICS: Command = Command::new("the maximum number of topics")
    .namespaces("max-topics-per-namespace", &[limit("--max-topics-per-namespace -t")]);

pub(super) const MAX_PRODUCERS: Command = Command::new("the maximum number of producers of a topic")
    .namespaces("max-producers-per-topic", &[limit("--max-producers-per-topic -p")])
    .topic_policies("max-producers", &[limit("--max-producers -p")])
    .topics("max-producers maxProducers", &[limit("--max-producers -p")]);

pub(super) const MAX_CONSUMERS: Command = Command::new("the maximum number of consumers of a topic")
    .namespaces("max-consumers-per-topic", &[limit("--max-consumers-per-topic -c")])
    .any_topic("max-consumers", &[limit("--max-consumers -c")]);

pub(super) const MAX_SUBSCRIPTION_CONSUMERS: Command =
    Command::new("the maximum number of consumers of a subscription")
        .everywhere("max-consumers-per-subscription", &[limit("--max-consumers-per-subscription -c")]);

pub(super) const MAX_SUBSCRIPTIONS: Command = Command::new("the maximum number of subscriptions of a topic")
    .namespaces("max-subscriptions-per-topic", &[limit("--max-subscriptions-per-topic -m")])
    .topic_policies("max-subscriptions-per-topic", &[limit("--max-subscriptions-per-topic -s")])
    .topics("max-subscriptions", &[limit("--max-subscriptions-per-topic -m")]);

pub(super) const MAX_MESSAGE_SIZE: Command = Command::new("the maximum size of a message, in bytes")
    .any_topic("max-message-size", &[limit("--max-message-size -m")]);

pub(super) const SUBSCRIBE_RATE: Command = Command::new("the rate at which a consumer may subscribe")
    .everywhere(
        "subscribe-rate",
        &[
            rate("--subscribe-rate -sr", "Attempts per period", "subscribeThrottlingRatePerConsumer"),
            PERIOD.named("--subscribe-rate-period -st").or("30"),
        ],
    );

pub(super) const SUBSCRIPTION_TYPES: Command = Command::new("the allowed subscription types").everywhere(
    "subscription-types-enabled",
    &[Opt::new("--types -t", LIST, "Any of Exclusive, Shared, Failover and Key_Shared").required()],
);

pub(super) const ENCRYPTION_REQUIRED: Command =
    Command::new("whether messages must be encrypted").namespaces("encryption-required", SWITCH);

const MAX_UNACKED: &[Opt] = &[limit("--maxNum -m")];
pub(super) const MAX_UNACKED_PER_CONSUMER: Command =
    Command::new("the maximum number of unacknowledged messages of a consumer")
        .namespaces("max-unacked-messages-per-consumer", &[limit("--max-unacked-messages-per-topic -c")])
        .topic_policies("max-unacked-messages-per-consumer", MAX_UNACKED)
        .topics("max-unacked-messages-per-consumer max-unacked-messages-on-consumer", MAX_UNACKED);

pub(super) const MAX_UNACKED_PER_SUBSCRIPTION: Command =
    Command::new("the maximum number of unacknowledged messages of a subscription")
        .namespaces(
            "max-unacked-messages-per-subscription",
            &[limit("--max-unacked-messages-per-subscription -c")],
        )
        .topic_policies("max-unacked-messages-per-subscription", MAX_UNACKED)
        .topics("max-unacked-messages-per-subscription max-unacked-messages-on-subscription", MAX_UNACKED);

pub(super) const DELAYED_DELIVERY: Command = Command::new("delayed delivery").everywhere(
    "delayed-delivery",
    &[
        ENABLE.field("active"),
        DISABLE.field("active"),
        Opt::new("--time -t", MILLISECONDS, "The precision of delays").or("1s").field("tickTime"),
        Opt::new("--maxDelay -md", MILLISECONDS, "The longest delay, or 0 for no limit")
            .or("0")
            .field("maxDeliveryDelayInMillis"),
    ],
);

const EXPIRATION: &[Opt] = &[Opt::new("--time -t", INTEGER, "In minutes, or 0 for never").required()];
pub(super) const SUBSCRIPTION_EXPIRY: Command =
    Command::new("the time after which unused subscriptions are deleted")
        .namespaces("subscription-expiration-time", EXPIRATION)
        .topic_policies("subscription-expiration-time", EXPIRATION);

const DELETE_MODES: Kind =
    Kind::choice(&["delete_when_no_subscriptions", "delete_when_subscriptions_caught_up"]);
pub(super) const INACTIVE_TOPICS: Command = Command::new("the deletion of inactive topics").everywhere(
    "inactive-topic-policies",
    &[
        ENABLE.named("--enable-delete-while-inactive -e").field("deleteWhileInactive"),
        DISABLE.named("--disable-delete-while-inactive -d").field("deleteWhileInactive"),
        Opt::new("--max-inactive-duration -t", SECONDS, "How long a topic may be inactive")
            .required()
            .field("maxInactiveDurationSeconds"),
        Opt::new("--delete-mode -m", DELETE_MODES, "Which topics count as inactive")
            .required()
            .field("inactiveTopicDeleteMode"),
    ],
);
