//! The routes that find a topic's bundle, and move bundles between the brokers of a cluster.
//!
//! Pulsar names a bundle by a range of 32-bit hashes. Here, each of a cluster's bundles has an equal share of
//! that range, and a name selects those of them that have topics of the namespace.

use std::ops::Range;
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use folio_cluster::Ownership;
use folio_service::names::TopicName;
use folio_service::service::steps::Step;
use folio_service::transport::Client;

use super::{Access, Admin, Failure, NAMESPACE, NamespacePath, Routes, TopicPath, namespaces};

/// The number of hashes in each bundle.
const HASHES: u64 = (1 << 32) / Ownership::BUNDLES as u64;

#[derive(serde::Deserialize)]
struct BundlePath {
    bundle: String,
    #[serde(flatten)]
    namespace: NamespacePath,
}

#[derive(Default, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Parameters {
    destination_broker: String,
}

pub(super) fn add_routes(routes: &mut Routes) {
    routes.at("/lookup/v2/topic/{domain}/{tenant}/{namespace}/{topic}/bundle").get(Access::Lookup, find);
    routes.at(&format!("{NAMESPACE}/{{bundle}}/unload")).put(Access::Superuser, unload);
}

fn name(bundles: Range<u16>) -> String {
    let [start, end] =
        [bundles.start, bundles.end].map(|bundle| (u64::from(bundle) * HASHES).min(u32::MAX.into()));
    format!("{start:#010x}_{end:#010x}")
}

/// Returns the name of the bundle that has `topic`. A single server has one bundle.
pub(super) fn name_of(topic: &TopicName, is_single: bool) -> String {
    let bundle = Ownership::bundle_of(&topic.stored());
    name(if is_single { 0..Ownership::BUNDLES } else { bundle..bundle + 1 })
}

fn parse(name: &str) -> Option<Range<u16>> {
    let boundary = |text: &str| {
        let digits = text.strip_prefix("0x").filter(|digits| !digits.starts_with('+'))?;
        let hash = u32::from_str_radix(digits, 16).ok()?;
        let hash = u64::from(hash) + u64::from(hash == u32::MAX);
        u16::try_from(hash / HASHES).ok().filter(|_| hash.is_multiple_of(HASHES))
    };
    let (start, end) = name.split_once('_')?;
    Some(boundary(start)?..boundary(end)?).filter(|bundles| !bundles.is_empty())
}

async fn find(State(admin): State<Admin>, Path(path): Path<TopicPath>) -> Result<impl IntoResponse, Failure> {
    let (topic, service) = (path.name()?, &admin.service);
    if !service.member.is_single() && service.topics.partitions(&topic) > 0 {
        let reason = format!("each partition has its own bundle; name one, such as {}", topic.partition(0));
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
    }
    // Pulsar labels it as JSON, but sends no quotes.
    Ok(([(header::CONTENT_TYPE, "application/json")], name_of(&topic, service.member.is_single())))
}

async fn unload(
    State(admin): State<Admin>,
    Path(path): Path<BundlePath>,
    Query(Parameters { destination_broker }): Query<Parameters>,
    client: Extension<Arc<Client>>,
) -> Result<StatusCode, Failure> {
    let (service, namespace) = (&admin.service, namespaces::existing(&admin, &path.namespace).await?);
    let bundles = parse(&path.bundle).ok_or_else(|| {
        let reason = format!("the bundle must be a range such as {}, in steps of {HASHES:#x}", name(0..1));
        Failure::new(StatusCode::PRECONDITION_FAILED, reason)
    })?;
    // Pulsar also accepts the URL of the broker.
    let destination = destination_broker.split_once("://").map_or(&*destination_broker, |(_, id)| id);
    let destination = Some(destination.trim_end_matches('/')).filter(|id| !id.is_empty());
    let live = super::brokers::brokers(&admin, &client).await?;
    if let Some(id) = destination.filter(|id| !live.contains_key(*id)) {
        let ids = live.into_keys().collect::<Vec<_>>().join(", ");
        let reason = format!("{id:?} is not a live broker; the brokers are: {ids}");
        return Err(Failure::new(StatusCode::CONFLICT, reason));
    }
    let mut topics = Vec::from_iter(service.all_topics(&namespace).await?);
    topics.retain(|topic| bundles.contains(&Ownership::bundle_of(&topic.stored())));
    if live.len() > 1 {
        service.member.transfer(&topics, destination).await?;
    } else {
        service.on_owners::<()>(&topics, Step::Unload).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_ranges_of_whole_bundles() {
        for (bundles, text) in [
            (0..4_096, "0x00000000_0xffffffff"),
            (60..61, "0x03c00000_0x03d00000"),
            (3_072..4_096, "0xc0000000_0xffffffff"),
        ] {
            assert_eq!((name(bundles.clone()), parse(text)), (text.to_owned(), Some(bundles)));
        }
        for text in [
            "",
            "0x0_0x0",
            "0x00200000_0x00100000",
            "0x0_0x1",
            "0_100000",
            "0x0_0x100000000",
            "0x0_0x+100000",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
