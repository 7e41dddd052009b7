//! The routes that describe and trim the ledgers of a topic.

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::response::Response;
use folio_service::service::steps::Step;
use serde_json::value::to_raw_value;

use super::require_persistent;
use crate::admin::monitoring::{PARTITIONS_PER_ROUND, respond, run_blocking};
use crate::admin::{Access, Admin, Failure, Routes, TOPIC, TopicPath};

pub(super) fn add_routes(routes: &mut Routes) {
    routes.at(&format!("{TOPIC}/trim")).post(Access::NamespaceAdmin, trim);
    routes.at(&format!("{TOPIC}/internal-info")).get(Access::Lookup, info);
}

async fn trim(State(admin): State<Admin>, Path(path): Path<TopicPath>) -> Result<(), Failure> {
    let name = path.name()?;
    require_persistent(&admin, &name).await?;
    admin.service.on_owners::<()>(&admin.service.topics.parts(&name), Step::Trim).await?;
    Ok(())
}

async fn info(State(admin): State<Admin>, Path(path): Path<TopicPath>) -> Result<Response, Failure> {
    let service = &admin.service;
    let name = path.name()?;
    require_persistent(&admin, &name).await?;

    if service.topics.partitions(&name) == 0 {
        let mut infos = service.values_from_owners(&[name], Step::LedgerInfo).await?;
        return respond(move || infos.pop()).await;
    }

    // Each round is converted to text, which is much smaller than parsed JSON.
    let mut partitions = BTreeMap::new();
    for names in service.topics.parts(&name).chunks(PARTITIONS_PER_ROUND) {
        let infos = service.values_from_owners(names, Step::LedgerInfo).await?;
        let render =
            move || infos.iter().map(|info| to_raw_value(info).expect("all keys are strings")).collect();
        let texts: Vec<_> = run_blocking(render).await?;
        partitions.extend(names.iter().map(ToString::to_string).zip(texts));
    }
    respond(move || BTreeMap::from([("partitions", partitions)])).await
}
