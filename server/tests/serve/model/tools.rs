//! Analyzes backlogs, trims topics, and grants on several topics at once.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::state::{namespace_of, topic_of};
use super::world::World;

pub(super) fn analyze_backlog(world: &mut World) -> Option<()> {
    let (log, name) = world.pick_durable()?;
    world.note(format_args!("analyze the backlog of {name} of {log}"));
    let (status, body) =
        world.request("POST", &format!("persistent/{log}/subscription/{name}/analyzeBacklog"), "");
    assert_eq!(status, 200, "{body}");

    // An acknowledgement without a receipt may be in flight, so only the lower bound is exact.
    let log = &world.model.logs[&log];
    let required = log.subscriptions[&name].required().map(|index| &log.entries[index].1);
    let min = required.map(|message| message.slots().count() as u64).sum::<u64>();
    let stored = log.entries.iter().map(|(_, message)| message).chain(&log.aborted);
    let max = stored.map(|message| message.slots().count() as u64).sum::<u64>();

    let result: Value = serde_json::from_str(&body).unwrap();
    let messages = result["messages"].as_u64().unwrap() - result["markerMessages"].as_u64().unwrap();
    assert!((min..=max).contains(&messages), "expected {min} to {max} messages: {body}");
    Some(())
}

/// Leaves the model unchanged, because neither request may drop what the policies retain.
pub(super) fn trim(world: &mut World) -> Option<()> {
    let name = world.pick_log(|_, _| true)?;
    world.change("GET", "brokers/backlog-quota-check", "");
    world.expect(200, "POST", &format!("persistent/{}/trim", topic_of(&name)), "");

    let info = world.get(&format!("persistent/{name}/internal-info"));
    let log = &world.model.logs[&name];
    for ((ledger, entry), _) in &log.entries[log.retained_from..] {
        let listed = info["ledgers"].as_array().unwrap().iter().find(|listed| listed["ledgerId"] == *ledger);
        assert!(
            listed.and_then(|listed| listed["entries"].as_i64()) > Some(*entry),
            "{ledger}:{entry}: {info}"
        );
    }
    Some(())
}

pub(super) fn grant_on_topics(world: &mut World) -> Option<()> {
    let picked = world.pick_log(|_, _| true)?;
    let logs = world.model.logs.keys().filter(|log| namespace_of(log) == namespace_of(&picked));
    let topics: BTreeSet<_> = logs.map(|log| topic_of(log).to_owned()).collect();
    let list: Value = topics
        .iter()
        .map(|topic| json!({ "topic": topic, "role": "bulk", "actions": ["produce"] }))
        .collect();

    for (verb, expected) in [("grant", json!(["produce"])), ("revoke", Value::Null)] {
        world.change("POST", &format!("namespaces/{verb}PermissionsOnTopics"), &list.to_string());
        for topic in &topics {
            assert_eq!(world.get(&format!("persistent/{topic}/permissions"))["bulk"], expected, "{topic}");
        }
    }
    Some(())
}
