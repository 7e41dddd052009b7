//! The topic that a page is about, and the heading and tabs that its pages share.

use folio_service::names::TopicName;
use maud::{Markup, html};

use super::actions;
use super::format::number;
use super::layout::{document, topic_link};
use super::paths::topic_path;
use crate::admin::topics::existing;
use crate::admin::{Admin, Failure};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tab {
    Summary,
    Messages,
    Policies,
    Schemas,
}

/// The topic that a page is about.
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

impl Subject {
    /// Looks up the topic `name`. Fails if it does not exist.
    pub(super) async fn find(admin: &Admin, name: TopicName) -> Result<Self, Failure> {
        let partitions = existing(admin, &name).await?;
        let path = topic_path(&name).ok_or_else(|| Failure::not_found(&name))?;

        // A topic can have the name of a partition without being one.
        let parent = match name.parent() {
            Some((parent, _)) if admin.service.topics.is_partition(&name) => Some(parent),
            _ => None,
        };

        Ok(Self { name, partitions, parent, path, cluster: admin.service.settings.cluster.clone() })
    }

    pub(super) fn is_partitioned(&self) -> bool {
        self.partitions > 0
    }

    /// Returns the path of one of its pages. `rest` is empty or starts with a slash.
    pub(super) fn link(&self, rest: &str) -> String {
        format!("/console/{}{rest}", self.path)
    }

    /// Returns the whole page that shows `content` under `current_tab`.
    pub(super) fn page(&self, current_tab: Tab, content: &Markup) -> Markup {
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
                div.buttons { (actions::topic_buttons(self, current_tab)) }
            }
            nav.tabs {
                @for (tab, title, rest) in tabs {
                    a href=(self.link(rest)) aria-current=[(tab == current_tab).then_some("page")] { (title) }
                }
            }
            (content)
            (actions::dialogs(self, current_tab))
        };

        document(&name, &html! { "cluster " bdi { (self.cluster) } }, &main)
    }
}
