//! The topics of a namespace. Users who may not see the overview start here.

use std::collections::BTreeSet;

use axum::extract::{Path, State};
use maud::html;

use super::format::number;
use super::layout::{Page, document, topic_link};
use crate::admin::monitoring::run_blocking;
use crate::admin::{Admin, Failure, NamespacePath, namespaces};

const MAX_LISTED: usize = 1_000;

pub(super) async fn page(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
) -> Result<Page, Failure> {
    let namespace = namespaces::existing(&admin, &path).await?;
    let stored = admin.service.list_topics(&namespace, true).await?;

    run_blocking(move || {
        let topics = &admin.service.topics;
        let mut names: BTreeSet<_> = stored.into_iter().filter(|name| !topics.is_partition(name)).collect();
        names.extend(topics.partitioned_topics(&namespace).into_iter().map(|(name, _)| name));

        let main = html! {
            h1 { "Topics of " bdi { (namespace) } }
            @if names.is_empty() { p.card.muted { "There are none." } }
            ul #topics {
                @for name in names.iter().take(MAX_LISTED) { li { (topic_link(name, &name.to_string())) } }
            }
            @if names.len() > MAX_LISTED { p.muted { (number(names.len() - MAX_LISTED)) " more are not shown." } }
        };
        document(&namespace, &html! {}, &main)
    })
    .await
}
