//! The policies for unacknowledged and delayed messages, relative rates, and the replication of single topics.

use serde_json::Value;

use super::replication;
use super::world::World;

const LIMITS: &[&str] = &["0", "3", "12"];
const DELAYS: &[&str] = &[
    r#"{"active":false,"tickTime":5,"maxDeliveryDelayInMillis":1}"#,
    r#"{"active":true,"tickTime":5,"maxDeliveryDelayInMillis":60000}"#,
];
const RELATIVE_RATE: &[&str] = &[r#"{"dispatchThrottlingRateInMsg":5000,"dispatchThrottlingRateInByte":-1,
    "ratePeriodInSecond":1,"relativeToPublishRate":true}"#];

/// The route of each policy, whether it is for topics instead of namespaces, and its values.
const POLICIES: &[(&str, bool, &[&str])] = &[
    ("maxUnackedMessagesPerConsumer", false, LIMITS),
    ("maxUnackedMessagesOnConsumer", true, LIMITS),
    ("maxUnackedMessagesPerSubscription", false, LIMITS),
    ("maxUnackedMessagesOnSubscription", true, LIMITS),
    ("delayedDelivery", false, DELAYS),
    ("delayedDelivery", true, DELAYS),
    ("dispatchRate", true, RELATIVE_RATE),
    ("subscriptionDispatchRate", false, RELATIVE_RATE),
    ("replicatorDispatchRate", true, RELATIVE_RATE),
    ("replication", true, &[r#"["local","remote"]"#, r#"["local"]"#]),
];

/// Returns each namespace or topic, with the path of its policy `name`.
fn scopes(world: &World, name: &str, is_for_topics: bool) -> Vec<(String, String)> {
    let with_path = |kind, scope: &String| (scope.clone(), format!("{kind}/{scope}/{name}"));
    if is_for_topics {
        world.model.topics.keys().map(|topic| with_path("persistent", topic)).collect()
    } else {
        world.model.namespaces.iter().map(|namespace| with_path("namespaces", namespace)).collect()
    }
}

pub(super) fn change(world: &mut World) -> Option<()> {
    // The last one decides what the remote cluster must receive, so it is chosen more often.
    let &(name, is_for_topics, values) = world.random.pick(POLICIES.iter().chain(POLICIES.last()))?;
    let candidates = scopes(world, name, is_for_topics);
    let (scope, path) = world.random.pick(candidates)?;
    if world.random.one_in(2) && world.model.settings.remove(&(scope.clone(), name)).is_some() {
        world.change("DELETE", &path, "");
    } else {
        let value = world.random.pick(values)?;
        if name == "replication" {
            replication::hide_other_partitions(world, &scope);
        }
        world.change("POST", &path, value);
        world.model.settings.insert((scope, name), serde_json::from_str(value).unwrap());
    }
    world.model.apply_policies();
    Some(())
}

/// Compares the policies with the model. An absolute rate is in the model without all its fields.
pub(super) fn check(world: &World) {
    for &(name, is_for_topics, _) in POLICIES {
        for (scope, path) in scopes(world, name, is_for_topics) {
            let mut expected = world.model.settings.get(&(scope, name)).cloned().unwrap_or_default();
            if let Some(rate) = expected.as_object_mut().filter(|_| name.ends_with("Rate")) {
                rate.entry("relativeToPublishRate").or_insert(Value::Bool(false));
            }
            assert_eq!(world.get(&path), expected, "{path}");
        }
    }
}
