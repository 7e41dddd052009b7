//! Changes dynamic settings, to values under which the other operations behave the same.

use serde_json::json;

use super::world::World;

const ROUTE: &str = "brokers/configuration";
const CLOSES_TOPICS: &str = "brokerCloseInactiveTopicsEnabled";
const MAX_PARTITIONS: &str = "maxNumPartitionsPerPartitionedTopic";

const SETTINGS: [(&str, [&str; 2]); 11] = [
    ("brokerPublisherThrottlingMaxMessageRate", ["0", "100000"]),
    ("maxPublishRatePerTopicInMessages", ["0", "100000"]),
    ("dispatchThrottlingRatePerTopicInMsg", ["0", "100000"]),
    ("dispatchThrottlingRatePerSubscriptionInMsg", ["0", "100000"]),
    ("dispatcherMaxReadBatchSize", ["2", "100"]),
    ("managedLedgerCacheSizeMB", ["0", "8"]),
    // The only size that a cluster with the small budget accepts. Deleting it restores the configured one.
    ("maxMessagePublishBufferSizeInMB", ["6", "6"]),
    ("loadBalancerSheddingEnabled", ["false", "true"]),
    ("brokerDeleteInactiveTopicsMaxInactiveDurationSeconds", ["-1", "3600"]),
    (CLOSES_TOPICS, ["false", "true"]),
    (MAX_PARTITIONS, ["100", "200"]),
];

pub(super) fn change(world: &mut World) -> Option<()> {
    let (name, values) = world.random.pick(SETTINGS)?;
    if world.random.one_in(3) {
        world.expect(200, "DELETE", &format!("{ROUTE}/{name}"), "");
        world.model.settings.remove(&(String::new(), name));
    } else {
        let value = world.random.pick(values)?;
        world.expect(200, "POST", &format!("{ROUTE}/{name}/{value}"), "");
        world.model.settings.insert((String::new(), name), json!(value));
    }

    check(world);
    Some(())
}

/// Removes the setting under which inactive topics are closed instead of deleted, if it is stored.
pub(super) fn allow_deleting_topics(world: &mut World) {
    if world.model.settings.remove(&(String::new(), CLOSES_TOPICS)).is_some() {
        world.expect(200, "DELETE", &format!("{ROUTE}/{CLOSES_TOPICS}"), "");
    }
}

/// Checks that the stored values are in effect, including those from before a restart or a failover.
pub(super) fn check(world: &World) {
    let stored = world.get(&format!("{ROUTE}/values"));
    let current = world.get(&format!("{ROUTE}/runtime"));
    for (name, _) in SETTINGS {
        let expected = world.model.settings.get(&(String::new(), name));
        assert_eq!(stored.get(name), expected, "{name}");
        assert!(expected.is_none_or(|value| current[name] == *value), "{name} is {}", current[name]);
    }

    if stored.get(MAX_PARTITIONS).is_some()
        && let Some(namespace) = world.model.namespaces.first()
    {
        assert_eq!(
            world.request("PUT", &format!("persistent/{namespace}/too-wide/partitions"), "201").0,
            406
        );
    }
}
