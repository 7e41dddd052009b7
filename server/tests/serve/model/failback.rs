//! Checks what `folio failback` reads about a subscription.

use folio_service::service::failback::{Needs, NeedsPage, TopicStatus};

use super::world::World;

/// Checks that the needs of a subscription include each entry that it must still deliver.
pub(super) fn check_needs(world: &mut World) -> Option<()> {
    let (log, name) = world.pick_durable()?;
    let required = world.model.subscription(&log, &name).required().count() as u64;
    world.note(format!("read the failback needs of {name} of {log}"));

    let status = world.get(&format!("persistent/{log}/failbackStatus?cluster=remote"));
    let status: TopicStatus = serde_json::from_value(status).unwrap();
    let backlog = status.subscriptions.get(&name).map_or(0, |subscription| subscription.backlog);
    assert!(backlog >= required, "{required} entries are required: {status:?}");

    let mut needs = Needs::default();
    let mut start = Some("0:0".to_owned());
    while let Some(position) = start {
        let page = world.get(&format!("persistent/{log}/failbackNeeds?cluster=remote&start={position}"));
        let mut page: NeedsPage = serde_json::from_value(page).unwrap();
        needs.append(page.subscriptions.remove(&name).unwrap_or_default());
        start = page.next.map(|next| next.0.to_string());
    }

    assert!(needs.sent + needs.early >= required, "{required} entries are required: {needs:?}");
    assert_eq!(needs.first_sent.is_some(), needs.sent > 0, "{needs:?}");
    if !world.model.replicates(&log) && status.replicator.is_none() {
        assert_eq!(needs.sent, 0, "{log} is not replicated");
    }
    Some(())
}
