//! The policies that decide which topics, subscriptions, clients and messages are accepted.
//!
//! `config/table.rs` parses their settings.

mod forms;

use serde_json::json;

use self::forms::{SUBSCRIPTION_TYPE_LIST, TopicCreationOverride};
pub(crate) use self::forms::{SUBSCRIPTION_TYPE_NAMES, SubscribeRate, SubscriptionTypes, TopicCreation};
use super::SWITCH;
use crate::policy::forms::{FLAG, LIMIT};
use crate::policy::row::POST;
use crate::policy::{Policy, Route, Shape, Unset, commands};

const NO_CONTENT: Route = Route { unset: Unset::NoContent, ..POST };
const LIST: Route = Route { unset: Unset::Value(|| json!([])), ..POST };

policies! {
    /// The server's value is `Settings::topic_creation`, which has a number of partitions for either type.
    TOPIC_CREATION: TopicCreationOverride = Policy::new("autoTopicCreation", forms::TOPIC_CREATION)
        .command(commands::TOPIC_CREATION)
        .namespace(POST, &["autoTopicCreationOverride"]);

    /// Whether clients may create durable subscriptions.
    SUBSCRIPTION_CREATION: bool = Policy::new("autoSubscriptionCreation", forms::SUBSCRIPTION_CREATION)
        .command(commands::SUBSCRIPTION_CREATION)
        .namespace(POST, &["autoSubscriptionCreationOverride"])
        .topic(POST)
        .server_default(|| true);

    MAX_TOPICS: u32 = Policy::new("maxTopicsPerNamespace", LIMIT)
        .command(commands::MAX_TOPICS)
        .namespace(Route { unset: Unset::Value(|| json!(0)), ..POST }, &["max_topics_per_namespace"])
        .server_default(|| 0);

    MAX_PRODUCERS: u32 = Policy::new("maxProducersPerTopic", LIMIT)
        .command(commands::MAX_PRODUCERS)
        .namespace(POST, &["max_producers_per_topic"])
        .topic(Route { name: Some("maxProducers"), ..POST })
        .server_default(|| 0);

    MAX_CONSUMERS: u32 = Policy::new("maxConsumersPerTopic", LIMIT)
        .command(commands::MAX_CONSUMERS)
        .namespace(POST, &["max_consumers_per_topic"])
        .topic(Route { name: Some("maxConsumers"), ..POST })
        .server_default(|| 0);

    MAX_SUBSCRIPTION_CONSUMERS: u32 = Policy::new("maxConsumersPerSubscription", LIMIT)
        .command(commands::MAX_SUBSCRIPTION_CONSUMERS)
        .namespace(POST, &["max_consumers_per_subscription"])
        .topic(NO_CONTENT)
        .server_default(|| 0);

    MAX_SUBSCRIPTIONS: u32 = Policy::new("maxSubscriptionsPerTopic", LIMIT)
        .command(commands::MAX_SUBSCRIPTIONS)
        .namespace(POST, &["max_subscriptions_per_topic"])
        .topic(NO_CONTENT)
        .server_default(|| 0);

    /// The size of an entry with its metadata. The setting of the same name limits frames in any case.
    MAX_MESSAGE_SIZE: u32 = Policy::new("maxMessageSize", LIMIT)
        .command(commands::MAX_MESSAGE_SIZE)
        .topic(NO_CONTENT);

    SUBSCRIBE_RATE: SubscribeRate = Policy::new("subscribeRate", forms::SUBSCRIBE_RATE)
        .command(commands::SUBSCRIBE_RATE)
        .namespace(POST, &["clusterSubscribeRate"])
        .shape(Shape::ByCluster)
        .topic(POST)
        .server_default(SubscribeRate::default);

    SUBSCRIPTION_TYPES: SubscriptionTypes = Policy::new("subscriptionTypesEnabled", SUBSCRIPTION_TYPE_LIST)
        .command(commands::SUBSCRIPTION_TYPES)
        .namespace(LIST, &["subscription_types_enabled"])
        .topic(LIST)
        .server_default(|| SUBSCRIPTION_TYPE_NAMES.map(|(_, kind)| kind).into());

    /// As in Pulsar, no policy can switch off the server's setting.
    ENCRYPTION_REQUIRED: bool = Policy::new("encryptionRequired", FLAG)
        .command(commands::ENCRYPTION_REQUIRED)
        .namespace(SWITCH, &["encryption_required"])
        .server_default(|| false)
        .inheritance(|levels| levels.namespace.max(levels.server));
}
