//! When withheld entries became readable, so that a quota on the age of backlogs counts from then.

use std::time::Duration;

use folio_ledger::Position;

use super::Participants;
use crate::util::time::millis;

/// The number of periods in a quota's age. The releases of one period are merged, which bounds the list.
const PERIODS_PER_AGE: u64 = 10;

/// An advance of the stable position.
#[derive(Clone, Copy)]
pub(crate) struct Release {
    /// The first entry that had been withheld.
    pub(crate) first: Position,
    /// In milliseconds since the Unix epoch.
    pub(crate) time_ms: u64,
}

/// The recent releases of a topic that has an age quota, oldest first.
#[derive(Default)]
pub(super) struct Releases(Vec<Release>);

impl Releases {
    /// Adds `release`, and forgets those that are more than `age` older.
    pub(super) fn add(&mut self, release: Release, age: Duration) {
        let cutoff_ms = release.time_ms.saturating_sub(millis(age));
        self.0.retain(|earlier| earlier.time_ms >= cutoff_ms);

        let period_ms = (millis(age) / PERIODS_PER_AGE).max(1);
        match self.0.last_mut() {
            Some(last) if release.time_ms / period_ms <= last.time_ms / period_ms => {
                last.time_ms = last.time_ms.max(release.time_ms);
            }
            _ => self.0.push(release),
        }
    }
}

impl Participants {
    pub(crate) fn releases(&self) -> Vec<Release> {
        self.state.lock().releases.0.clone()
    }

    /// Restores the next stored release when the topic is opened.
    pub(crate) fn restore_release(&self, release: Release) {
        self.state.lock().releases.0.push(release);
    }

    /// Returns the first entry that is withheld, or that was released at `cutoff_ms` or later.
    pub(crate) fn first_withheld_since(&self, cutoff_ms: u64) -> Option<Position> {
        let state = self.state.lock();
        let withheld = (state.stable != Position::LATEST).then(|| state.stable.next());
        let recent = state.releases.0.iter().filter(|release| release.time_ms >= cutoff_ms);
        recent.map(|release| release.first).chain(withheld).min()
    }
}
