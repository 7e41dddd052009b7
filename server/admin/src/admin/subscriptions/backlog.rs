//! The routes that measure a backlog.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use serde_json::Value;

use super::{SubscriptionPath, Target, find_single};
use crate::admin::topics::require_single;
use crate::admin::{Access, Admin, Failure, Routes, TOPIC, TopicPath};

pub(super) fn add_routes(routes: &mut Routes) {
    routes
        .at(&format!("{TOPIC}/subscription/{{subscription}}/analyzeBacklog"))
        .post(Access::Consume, analyze);
    routes.at(&format!("{TOPIC}/backlogSize")).put(Access::Consume, size_after);
}

async fn analyze(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    body: Bytes,
) -> Result<Json<Value>, Failure> {
    let name = path.name()?;
    let start = Target::parse_optional(&body)?
        .map(|target| if target.excluded { target.position().next() } else { target.position() });

    let (topic, subscription) = find_single(&admin, &name, &subscription.name()).await?;
    Ok(Json(admin.service.analyze_backlog(&name, &topic, subscription, start).await?))
}

/// Responds with the estimated size of the entries after the ID in the body.
async fn size_after(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    body: Bytes,
) -> Result<Json<u64>, Failure> {
    let name = path.name()?;
    let first = Target::parse(&body)?.position().next();
    require_single(&admin, &name).await?;

    // A partition is not stored until it is used.
    let topic = admin.service.topics.stored(&name).await?;
    Ok(Json(topic.map_or(0, |topic| topic.ledger().bytes_from(first))))
}
