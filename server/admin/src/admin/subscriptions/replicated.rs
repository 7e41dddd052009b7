//! The routes that read and set whether a subscription is replicated.

use std::collections::BTreeMap;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use folio_service::service::steps::Step;

use super::{SubscriptionPath, missing};
use crate::admin::topics::require_persistent;
use crate::admin::{Access, Admin, Failure, Routes, TOPIC, TopicPath, parse_body};

pub(super) fn add_routes(routes: &mut Routes) {
    routes
        .at(&format!("{TOPIC}/subscription/{{subscription}}/replicatedSubscriptionStatus"))
        .get(Access::Consume, get)
        .post(Access::Consume, set);
}

/// Responds with the flag for the topic, or for each of its partitions that has the subscription.
async fn get(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
) -> Result<Json<BTreeMap<String, bool>>, Failure> {
    let name = path.name()?;
    let subscription = subscription.name();
    require_persistent(&admin, &name).await?;

    let mut states = admin.service.inspect(&admin.service.topics.parts(&name)).await?;
    states.retain(|(_, state)| {
        state.listed().contains_key(&subscription) || state.transient.contains(&subscription)
    });
    if states.is_empty() {
        return Err(missing(&name, &subscription));
    }

    let flags =
        states.iter().map(|(name, state)| (name.to_string(), state.replicated.contains(&subscription)));
    Ok(Json(flags.collect()))
}

async fn set(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let name = path.name()?;
    let subscription = subscription.name();
    let is_enabled = parse_body(&body, "true or false")?;
    require_persistent(&admin, &name).await?;
    if is_enabled {
        admin.service.check_replicated_subscriptions()?;
    }

    let step =
        Step::SetReplicated { subscription: subscription.clone(), is_enabled, releases_hold: is_enabled };
    let found = admin.service.for_each_part(&name, step).await?;
    if found.contains(&true) { Ok(StatusCode::NO_CONTENT) } else { Err(missing(&name, &subscription)) }
}
