//! The routes that `folio migrate` uses.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::world::World;

pub(super) fn acknowledge_entry(world: &mut World) -> Option<()> {
    let (log, name) = world.pick_durable()?;
    let required: Vec<_> = world.model.subscription(&log, &name).required().collect();
    let index = world.random.pick(required)?;
    let (ledger, entry) = world.model.logs[&log].entries[index].0;

    let path = format!("persistent/{log}/subscription/{name}");
    let spans = json!([{ "ledger": ledger, "entry": entry, "count": 1 }]);
    let unacknowledged = |world: &mut World| {
        let (_, body) = world.request("POST", &format!("{path}/unacknowledged"), &spans.to_string());
        serde_json::from_str::<Value>(&body).unwrap()
    };

    assert_eq!(unacknowledged(world), spans);
    world.expect(200, "POST", &format!("{path}/acknowledge"), &spans.to_string());
    assert_eq!(unacknowledged(world), json!([]));

    let step = world.step;
    world.model.subscription(&log, &name).acknowledge(index..index + 1, step, true);
    Some(())
}

/// No entry is a copy from Pulsar, so the whole backlog must be listed, without markers or aborted messages.
pub(super) fn list_others(world: &mut World) -> Option<()> {
    let (log, name) = world.pick_durable()?;
    world.note(format!("list the entries of {log} that are not copies"));

    let mut listed = BTreeSet::new();
    let mut start = String::new();
    loop {
        let page = world.get(&format!("persistent/{log}/copies?cluster=pulsar&backlog=true{start}"));
        assert_eq!(page["runs"], json!([]));
        for span in page["others"].as_array().unwrap() {
            let [ledger, first, count] =
                ["ledger", "entry", "count"].map(|field| span[field].as_i64().unwrap());
            listed.extend((first..first + count).map(|entry| (ledger, entry)));
        }
        if page["complete"] == true {
            break;
        }
        start = format!("&start={}", page["next"].as_str().unwrap());
    }

    let log = &world.model.logs[&log];
    let stored: BTreeSet<_> = log.entries.iter().map(|(id, _)| *id).collect();
    let required: BTreeSet<_> =
        log.subscriptions[&name].required().map(|index| log.entries[index].0).collect();
    assert!(listed.is_superset(&required), "listed {listed:?}, but the backlog has {required:?}");
    assert!(listed.is_subset(&stored), "listed {listed:?}, but the topic has {stored:?}");
    Some(())
}

/// A policy must be listed exactly if its own route has a value, whether the catalogue or the broker stores it.
pub(super) fn list_policy_names(world: &mut World) -> Option<()> {
    let topics: Vec<_> = world.model.topics.keys().cloned().collect();
    let topic = world.random.pick(topics)?;
    world.note(format!("list the policies of {topic}"));

    let names = world.get(&format!("persistent/{topic}/policyNames"));
    for name in ["retention", "messageTTL", "compactionThreshold", "maxMessageSize", "subscribeRate"] {
        let (_, value) = world.request("GET", &format!("persistent/{topic}/{name}"), "");
        let is_set = !matches!(value.as_str(), "" | "null");
        assert_eq!(names.as_array().unwrap().contains(&json!(name)), is_set, "{name} is {value}: {names}");
    }
    Some(())
}
