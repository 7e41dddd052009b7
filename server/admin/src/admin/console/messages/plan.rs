//! Turns the query of the message browser into a search. Its errors tell the user what to change.

use std::time::SystemTime;

use folio_service::names::TopicName;
use folio_service::service::browse::{MAX_PARTITIONS, Places, Search, Start};

use super::View;
use super::query::{StartAt, parse_places};
use crate::admin::console::message_id::PrintedId;
use crate::admin::console::time::parse_time;

const MESSAGES_PER_PAGE: usize = 25;
/// The length at which a payload is cut in a list.
const MAX_LISTED_BYTES: usize = 2 << 10;
/// The length at which a payload is cut when its message is shown alone.
const MAX_WHOLE_BYTES: usize = 1 << 20;

pub(super) struct Plan {
    pub(super) partitions: Vec<TopicName>,
    pub(super) search: Search,
}

impl View {
    /// Plans the search of `partitions`, which are the topic's partitions, or the topic itself if it has none.
    pub(super) fn plan(&self, mut partitions: Vec<TopicName>) -> Result<Plan, String> {
        // An ID narrows the search to its own partition, so it is handled before the limit on partitions.
        let mut id_places = Places::new();
        if self.start_at == StartAt::Id {
            let id = PrintedId::parse(&self.query.at)?;
            let index = id.partition_in(&self.subject)?;
            id_places.insert(index, id.place);

            if self.subject.is_partitioned() {
                partitions = vec![self.subject.name.partition(index)];
            }
        }

        if partitions.len() > MAX_PARTITIONS {
            return Err(format!(
                "A search covers at most {MAX_PARTITIONS} partitions. Open one of them, or give an ID."
            ));
        }

        let search = Search {
            start: self.start(id_places)?,
            resume: Places::new(),
            filter: self.query.filter()?,
            subscription: self.subscription.clone(),
            limit: if self.query.whole { 1 } else { MESSAGES_PER_PAGE },
            max_text_bytes: if self.query.whole { MAX_WHOLE_BYTES } else { MAX_LISTED_BYTES },
        };
        Ok(Plan { partitions, search })
    }

    fn start(&self, id_places: Places) -> Result<Start, String> {
        // On a later page, the original start only decides the direction.
        if let Some(places) = &self.query.resume {
            let places = parse_places(places)?;
            return Ok(if self.is_backward() { Start::Before(places) } else { Start::After(places) });
        }

        Ok(match self.start_at {
            StartAt::Newest => match &self.query.since {
                Some(places) => Start::Since(parse_places(places)?),
                None => Start::Since(Places::new()),
            },
            StartAt::Oldest => Start::After(Places::new()),
            StartAt::Id => Start::After(id_places),
            StartAt::Time => Start::Time(parse_time(&self.query.at, SystemTime::now())?),
            StartAt::Backlog if self.subscription.is_some() => Start::Subscription,
            StartAt::Backlog => return Err("Select a subscription in the summary.".to_owned()),
        })
    }
}
