//! Skips entries, or a whole backlog.

use axum::extract::{Path, Query, State};
use folio_service::service::browse::{Change, Tally};
use folio_service::service::steps::Step;
use maud::html;

use super::{compaction_remark, invalid, measure_move, outcome, page};
use crate::admin::console::format::number;
use crate::admin::console::layout::Page;
use crate::admin::console::message_id::PrintedId;
use crate::admin::console::subject::Subject;
use crate::admin::subscriptions::SubscriptionPath;
use crate::admin::{Admin, Failure};

#[derive(Default, serde::Deserialize)]
#[serde(default)]
pub(super) struct Fields {
    choice: String,
    count: String,
    /// Where the entries of an earlier preview end. It replaces `count`, so that no others are skipped, and a
    /// request that is sent twice skips them once.
    end: String,
}

impl Fields {
    fn change(&self, subject: &Subject, subscription: &str) -> Result<Change, Failure> {
        let subscription = subscription.to_owned();
        match &*self.choice {
            "all" => Ok(Change::SkipAll(subscription)),
            "count" if !subject.is_partitioned() && !self.end.is_empty() => {
                Ok(Change::SkipBefore(subscription, PrintedId::parse(&self.end).map_err(invalid)?.place))
            }
            "count" if !subject.is_partitioned() => match self.count.parse() {
                Ok(count @ 1..) => Ok(Change::SkipEntries(subscription, count)),
                _ => Err(invalid("Enter the number of entries.")),
            },
            _ => Err(invalid("Choose what to skip.")),
        }
    }
}

/// Describes `tally` in messages, and also in entries if those differ.
fn describe(tally: Tally) -> String {
    if !tally.differs_from_entries() {
        return tally.to_string();
    }
    let noun = if tally.entries == 1 { "entry" } else { "entries" };
    format!("{tally} in {} {noun}", number(tally.entries))
}

pub(super) async fn preview(
    State(admin): State<Admin>,
    subject: Subject,
    Path(path): Path<SubscriptionPath>,
    Query(fields): Query<Fields>,
) -> Result<Page, Failure> {
    let name = path.name();
    let change = fields.change(&subject, &name)?;
    let is_all = matches!(change, Change::SkipAll(_));
    let effect = measure_move(&admin, &subject, &name, change).await?;
    let skipped = describe(effect.discarded);

    if is_all {
        let remark = compaction_remark(&effect);
        let text = format!("This skips {skipped}, and any that arrive before you confirm.{remark}");
        return Ok(outcome(&subject, &text));
    }

    // A position before a ledger's first entry can have the entry -1, which is not part of a message's ID.
    let mut place = effect.end;
    place.entry = place.entry.max(0);
    let end = PrintedId { place, partition: None }.format(false);
    Ok(page(&subject, &html! { p #outcome .card data-end=(end) { "This skips " (skipped) "." } }))
}

pub(super) async fn perform(
    State(admin): State<Admin>,
    subject: Subject,
    Path(path): Path<SubscriptionPath>,
    Query(fields): Query<Fields>,
) -> Result<Page, Failure> {
    let name = path.name();
    let change = fields.change(&subject, &name)?;
    let is_all = matches!(change, Change::SkipAll(_));

    // Skipped entries may be deleted at once, so they are counted first.
    let effect = measure_move(&admin, &subject, &name, change).await?;
    let step = Step::Skip { subscription: name.clone(), before: (!is_all).then_some(effect.end) };
    let entries: Vec<u64> = admin.service.on_owners(&admin.service.topics.parts(&subject.name), step).await?;

    let skipped = effect.discarded.scaled_to(entries.into_iter().sum());
    let remark = if is_all {
        compaction_remark(&effect)
    } else if skipped.entries == 0 {
        " The backlog was empty, or those entries had already left it."
    } else {
        ""
    };
    Ok(outcome(&subject, &format!("Skipped {} of “{name}”.{remark}", describe(skipped))))
}
