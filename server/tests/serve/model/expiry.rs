//! The policies that delete inactive topics and subscriptions, and those that have no effect.

use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use serde_json::Value;

use super::link::Link;
use super::world::World;
use super::{catalog, lifecycle};

const INACTIVE: &str = "inactiveTopicPolicies";
const SECRET: &str = "offload-secret";

/// Each policy with a value. The times are long enough that the checks run, but must delete nothing.
const POLICIES: [(&str, &str); 5] = [
    ("subscriptionExpirationTime", "600"),
    (
        INACTIVE,
        r#"{"deleteWhileInactive":true,"maxInactiveDurationSeconds":36000,
            "inactiveTopicDeleteMode":"delete_when_subscriptions_caught_up"}"#,
    ),
    ("persistence", r#"{"bookkeeperEnsemble":3}"#),
    ("deduplicationSnapshotInterval", "5"),
    (
        "offloadPolicies",
        r#"{"managedLedgerOffloadDriver":"filesystem","s3ManagedLedgerOffloadCredentialSecret":"offload-secret"}"#,
    ),
];

/// Returns each namespace and topic with its route.
fn scopes(world: &World) -> Vec<(String, String)> {
    let namespaces = world.model.namespaces.iter().map(|name| (name.clone(), format!("namespaces/{name}")));
    namespaces
        .chain(world.model.topics.keys().map(|name| (name.clone(), format!("persistent/{name}"))))
        .collect()
}

pub(super) fn change(world: &mut World) -> Option<()> {
    let ((scope, route), (name, value)) = (world.random.pick(scopes(world))?, world.random.pick(POLICIES)?);
    let (key, path) = ((scope, name), format!("{route}/{name}"));
    if route.starts_with("persistent") && world.model.settings.remove(&key).is_some() {
        world.change("DELETE", &path, "");
        return Some(());
    }
    world.change("POST", &path, value);
    world.model.settings.insert(key, serde_json::from_str(value).unwrap());
    let log = std::fs::read_to_string(world.path("log")).unwrap();
    let has_warning = log.lines().any(|line| line.contains("has no effect") && line.contains(name));
    assert_eq!(has_warning, POLICIES[2..].iter().any(|(inert, _)| *inert == name), "{name}");
    assert!(!log.contains(SECRET));
    Some(())
}

/// Connects a watcher and a pattern consumer for the topic `idle` of `namespace`.
fn follow_pattern(world: &World, namespace: &str) -> [Link; 2] {
    let watch = message!(command::WatchTopics { namespace: namespace.to_owned(), pattern: ".*".to_owned() });
    let subscribe = crate::watchers::subscribe(&format!("{namespace}/idle"), "pattern");

    [Command::WatchTopics(watch), subscribe].map(|request| {
        let mut link = Link::connect(world.server.address());
        let response = link.request(&request);
        assert!(matches!(response, Command::WatchTopicsSuccess(_) | Command::Success(_)), "{response:?}");
        link
    })
}

/// Creates a topic that is deleted as soon as possible, and checks that nothing else is.
pub(super) fn delete_inactive(world: &mut World) -> Option<()> {
    let namespace = world.random.pick(&world.model.namespaces)?.clone();
    // The deletion takes up to two checks, so it is rare.
    if world.model.replicates(&format!("{namespace}/idle")) || !world.random.one_in(3) {
        return None;
    }
    let (list, path) = (format!("persistent/{namespace}"), format!("persistent/{namespace}/idle"));
    world.change("PUT", &path, "");
    let _clients = world.random.one_in(2).then(|| follow_pattern(world, &namespace));
    world.change("POST", &format!("{path}/{INACTIVE}"), &POLICIES[1].1.replace("36000", "0"));
    if world.random.one_in(2) {
        lifecycle::crash(world);
    }
    super::dynamic::allow_deleting_topics(world);
    wait_until("the inactive topic is deleted", || !world.get(&list).to_string().contains("/idle"));
    catalog::check(world)
}

pub(super) fn check(world: &World) {
    for (scope, route) in scopes(world) {
        for (name, _) in POLICIES {
            let found = world.get(&format!("{route}/{name}"));
            let expected = world.model.settings.get(&(scope.clone(), name)).unwrap_or(&Value::Null);
            let has_fields =
                |fields: &serde_json::Map<_, _>| fields.iter().all(|(key, value)| found[key] == *value);
            assert!(expected.as_object().map_or(found == *expected, has_fields), "{route}/{name} is {found}");
        }
    }
}
