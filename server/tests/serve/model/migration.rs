//! Acknowledges single entries without a consumer, as `folio migrate` does.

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
