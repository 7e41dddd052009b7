//! The topic that a page is about, and the heading and tabs that its pages share.

use axum::extract::{FromRequestParts, Path};
use axum::http::request::Parts;
use folio_service::names::TopicName;
use maud::{Markup, html};

use super::dialogs;
use super::format::number;
use super::layout::{Page, document, topic_link};
use super::paths::topic_path;
use crate::admin::topics::existing;
use crate::admin::{Admin, Failure, TopicPath};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tab {
    Summary,
    Messages,
    Policies,
    Schemas,
}

/// The topic in the path of a page. Extracting it fails if it does not exist.
pub(super) struct Subject {
    pub(super) name: TopicName,
    /// 0 if it is not partitioned.
    pub(super) partitions: u32,
    /// The partitioned topic, if this is one of its partitions.
    pub(super) parent: Option<TopicName>,
    /// The [`topic_path`].
    pub(super) path: String,
    cluster: String,
}

impl FromRequestParts<Admin> for Subject {
    type Rejection = Failure;

    async fn from_request_parts(request: &mut Parts, admin: &Admin) -> Result<Self, Failure> {
        let path = Path::<TopicPath>::from_request_parts(request, admin).await;
        let name = path.map_err(|error| Failure::new(error.status(), error))?.name()?;
        let partitions = existing(admin, &name).await?;
        let path = topic_path(&name).ok_or_else(|| Failure::not_found(&name))?;

        // A topic can have the name of a partition without being one.
        let parent = match name.parent() {
            Some((parent, _)) if admin.service.topics.is_partition(&name) => Some(parent),
            _ => None,
        };

        Ok(Self { name, partitions, parent, path, cluster: admin.service.settings.cluster.clone() })
    }
}

impl Subject {
    pub(super) fn is_partitioned(&self) -> bool {
        self.partitions > 0
    }

    /// Returns the path of one of its pages. `rest` is empty or starts with a slash.
    pub(super) fn link(&self, rest: &str) -> String {
        format!("/console/{}{rest}", self.path)
    }

    /// Returns the whole page that shows `content` under `current_tab`.
    pub(super) fn page(&self, current_tab: Tab, content: &Markup) -> Page {
        let tabs = [
            (Tab::Summary, "Summary", ""),
            (Tab::Messages, "Messages", "/messages"),
            (Tab::Policies, "Policies", "/policies"),
            (Tab::Schemas, "Schemas", "/schemas"),
        ];
        let name = self.name.to_string();
        let prefix = &name[..name.len() - self.name.local.len()];

        let main = html! {
            div.bar {
                h1 { bdi { (prefix) wbr; (self.name.local) } }
                @if self.is_partitioned() { span.tag { (number(self.partitions)) " partitions" } }
                @if let Some(parent) = &self.parent {
                    span.muted { "partition of " (topic_link(parent, &parent.local)) }
                }
                div.buttons { (dialogs::topic_buttons(self, current_tab)) }
            }
            nav.tabs {
                @for (tab, title, rest) in tabs {
                    a href=(self.link(rest)) aria-current=[(tab == current_tab).then_some("page")] { (title) }
                }
            }
            (content)
            (dialogs::dialogs(self, current_tab))
        };

        document(&name, &html! { "cluster " bdi { (self.cluster) } }, &main)
    }
}
