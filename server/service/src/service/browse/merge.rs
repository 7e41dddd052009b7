//! Merges the pages of several partitions into one result.

use std::collections::{BTreeMap, VecDeque};

use super::{Found, Message, Page, Place, Places};

/// A partition's page, with the messages that have not been merged yet.
struct Input {
    partition: u32,
    unmerged: VecDeque<Message>,
    page: Page,
}

/// Decides which input continues the result. The lowest rank is next.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The publish time, which is inverted in a backward search.
    time: u64,
    /// At equal times, a message comes before the point at which another partition's scan has stopped.
    is_scan_limit: bool,
    partition: u32,
}

impl Input {
    /// Returns `None` if the partition has no message left, and does not hold back the others.
    fn rank(&self, is_backward: bool) -> Option<Rank> {
        let time_ms = match self.unmerged.front() {
            Some(message) => message.publish_time_ms,
            None if self.page.is_complete => return None,
            None => self.page.reached_ms?,
        };

        let time = if is_backward { u64::MAX - time_ms } else { time_ms };
        Some(Rank { time, is_scan_limit: self.unmerged.is_empty(), partition: self.partition })
    }

    /// Returns where the next search must start so that it finds the unmerged messages again.
    fn resume_place(&self, is_backward: bool) -> Place {
        match self.unmerged.front() {
            // A backward search finds only the messages before its start.
            Some(Message { place, .. }) if is_backward => {
                Place { batch_index: place.batch_index + 1, ..*place }
            }
            Some(message) => message.place,
            None => self.page.stop,
        }
    }
}

/// Merges up to `limit` messages by publish time. The messages of each partition keep their order.
pub(super) fn merge(pages: BTreeMap<u32, Page>, limit: usize, is_backward: bool) -> Found {
    let mut found = Found::default();
    let mut inputs = Vec::new();
    for (partition, mut page) in pages {
        found.scanned += page.scanned;
        found.partly_scanned += page.partly_scanned;
        found.is_compacted |= page.is_compacted;
        found.end.insert(partition, page.end);
        inputs.push(Input { partition, unmerged: std::mem::take(&mut page.messages).into(), page });
    }

    while found.messages.len() < limit {
        let candidates = inputs.iter_mut().filter(|input| input.rank(is_backward).is_some());
        let Some(next) = candidates.min_by_key(|input| input.rank(is_backward)) else { break };

        // The result ends where a scan has stopped early, because that partition may have the next message.
        let Some(message) = next.unmerged.pop_front() else { break };
        found.messages.push((next.partition, message));
    }

    let is_complete = inputs.iter().all(|input| input.page.is_complete && input.unmerged.is_empty());
    if !is_complete {
        let places: Places =
            inputs.iter().map(|input| (input.partition, input.resume_place(is_backward))).collect();
        found.rest = Some(places);
    }
    found
}
