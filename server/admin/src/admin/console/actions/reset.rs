//! Resets a subscription to the oldest message, a time or a message.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::extract::{Path, Query, State};
use folio_service::service::browse::{Change, Place};
use folio_service::service::steps::Destination;

use super::{compaction_remark, invalid, measure_move, outcome};
use crate::admin::console::layout::Page;
use crate::admin::console::message_id::PrintedId;
use crate::admin::console::subject::Subject;
use crate::admin::console::time::parse_time;
use crate::admin::subscriptions::{MessageTarget, SubscriptionPath, move_all, reset_to_message};
use crate::admin::{Admin, Failure};

#[derive(Default, serde::Deserialize)]
#[serde(default)]
pub(super) struct Fields {
    choice: String,
    time: String,
    id: String,
}

#[derive(Clone, Copy)]
enum Target {
    /// In milliseconds since the Unix epoch.
    Time(u64),
    Message(Place),
}

impl Target {
    fn parse(fields: &Fields, subject: &Subject) -> Result<Self, String> {
        match &*fields.choice {
            "oldest" => Ok(Self::Time(0)),
            "time" if fields.time.is_empty() => Err("Enter a date and a time.".to_owned()),
            "time" => {
                let now = SystemTime::now();
                let time_ms = parse_time(&fields.time, now)?;

                // A mistake in the time zone would acknowledge the whole backlog.
                if UNIX_EPOCH + Duration::from_millis(time_ms) > now {
                    return Err(
                        "In UTC, this time is in the future. To discard the backlog, use Skip.".to_owned()
                    );
                }
                Ok(Self::Time(time_ms))
            }
            "id" if fields.id.is_empty() => Err("Enter a message ID.".to_owned()),
            "id" if !subject.is_partitioned() => {
                let id = PrintedId::parse(&fields.id)?;
                id.partition_in(subject)?;
                Ok(Self::Message(id.place))
            }
            _ => Err("Choose where to reset to.".to_owned()),
        }
    }

    fn change(self, subscription: &str) -> Change {
        match self {
            Self::Time(time_ms) => Change::ResetToTime(subscription.to_owned(), time_ms),
            Self::Message(place) => Change::ResetToMessage(subscription.to_owned(), place),
        }
    }
}

pub(super) async fn preview(
    State(admin): State<Admin>,
    subject: Subject,
    Path(path): Path<SubscriptionPath>,
    Query(fields): Query<Fields>,
) -> Result<Page, Failure> {
    let name = path.name();
    let target = Target::parse(&fields, &subject).map_err(invalid)?;
    let effect = measure_move(&admin, &subject, &name, target.change(&name)).await?;

    let remark = compaction_remark(&effect);
    let text = format!("This brings back {}, and skips {}.{remark}", effect.restored, effect.discarded);
    Ok(outcome(&subject, &text))
}

pub(super) async fn perform(
    State(admin): State<Admin>,
    subject: Subject,
    Path(path): Path<SubscriptionPath>,
    Query(fields): Query<Fields>,
) -> Result<Page, Failure> {
    let name = path.name();
    let target = Target::parse(&fields, &subject).map_err(invalid)?;
    let effect = measure_move(&admin, &subject, &name, target.change(&name)).await?;

    match target {
        Target::Time(time_ms) => {
            move_all(&admin, &subject.name, name.clone(), Destination::Time(time_ms)).await?
        }
        Target::Message(place) => {
            let batch_index = Some(place.batch_index);
            let message = MessageTarget { position: place.position(), batch_index, is_excluded: false };
            reset_to_message(&admin, &subject.name, &name, message).await?
        }
    };

    let remark = compaction_remark(&effect);
    let text = format!(
        "Reset “{name}”, which brought back {}, and skipped {}.{remark}",
        effect.restored, effect.discarded
    );
    Ok(outcome(&subject, &text))
}
