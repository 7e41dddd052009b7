//! Says what a search has left out.

use folio_service::service::browse::Found;
use maud::{Markup, html};

use super::View;
use super::query::StartAt;
use crate::admin::console::format::number;
use crate::admin::console::message_id::PrintedId;
use crate::admin::console::paths::topic_path;

impl View {
    /// Returns the one partition of a partitioned topic that the search covers, if it covers no other.
    fn only_partition(&self) -> Option<u32> {
        if self.subject.parent.is_some() {
            return self.subject.name.parent().map(|(_, index)| index);
        }

        let is_narrowed = self.subject.is_partitioned() && self.start_at == StartAt::Id;
        PrintedId::parse(&self.query.at).ok().filter(|_| is_narrowed)?.partition
    }

    /// Returns the sentence below the last page. `further` is the direction, such as `older`.
    pub(super) fn end_notice(&self, further: &str) -> String {
        let scope =
            self.only_partition().map_or("The topic".to_owned(), |index| format!("Partition {index}"));
        let condition = if self.query.has_filter() { " that match" } else { "" };
        format!("{scope} retains no {further} messages{condition}.")
    }

    /// Returns a link to the same search of all messages of the whole topic.
    fn whole_search_link(&self) -> Markup {
        let parent = self.subject.parent.as_ref().and_then(topic_path);
        let page = parent.map_or_default(|path| format!("/console/{path}/messages"));
        html! { a href={ (page) (self.query.link_to_all()) } { "Search the whole topic" } }
    }

    /// Lists the messages that a filter was not applied to.
    pub(super) fn omissions(&self, found: &Found) -> Markup {
        if !self.query.has_filter() {
            return html! {};
        }

        let start = match self.start_at {
            StartAt::Newest | StartAt::Oldest => None,
            StartAt::Time => Some("this time"),
            StartAt::Id => Some("this ID"),
            StartAt::Backlog => Some("the subscription's position"),
        };
        let partition = self.only_partition();

        html! {
            @if start.is_some() || partition.is_some() {
                p.stall {
                    @if let Some(index) = partition { "Only partition " (index) " is searched. " }
                    @if let Some(start) = start { "Messages before " (start) " are not searched. " }
                    (self.whole_search_link())
                }
            }
            @if found.rest.is_some() {
                p.stall { "The search is not finished. Continue it below." }
            }
            @if found.partly_scanned > 0 {
                p.stall {
                    "Messages not searched in full: " (number(found.partly_scanned))
                    ". They are encrypted, damaged, very long, or split into chunks."
                }
            }
            @if found.is_compacted {
                p.stall { "Compacted values are searched only while the topic's log retains them." }
            }
        }
    }
}
