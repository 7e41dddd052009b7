//! The nearest expiry deadlines of the stored topics, in bounded memory.

use std::collections::BTreeSet;

/// Has the next deadline of every topic for which that is before the horizon. The default knows nothing.
#[derive(Default)]
pub(super) struct Calendar {
    /// Times in milliseconds since the Unix epoch, each with a topic's name.
    deadlines: BTreeSet<(u64, String)>,
    /// The time of the scan that filled the calendar.
    pub(super) scanned_at_ms: u64,
    horizon_ms: u64,
    capacity: usize,
}

impl Calendar {
    pub(super) fn new(scanned_at_ms: u64, horizon_ms: u64, capacity: usize) -> Self {
        Self { deadlines: BTreeSet::new(), scanned_at_ms, horizon_ms, capacity }
    }

    /// Adds a deadline. A full calendar drops its last deadline, and moves the horizon there.
    pub(super) fn insert(&mut self, deadline_ms: u64, name: &str) {
        if deadline_ms < self.horizon_ms {
            self.deadlines.insert((deadline_ms, name.to_owned()));
        }
        if self.deadlines.len() > self.capacity
            && let Some((last_ms, _)) = self.deadlines.pop_last()
        {
            self.horizon_ms = last_ms;
        }
    }

    /// Removes and returns the topics that are due. Returns `None` if the calendar may lack some.
    pub(super) fn take_due(&mut self, now_ms: u64) -> Option<Vec<String>> {
        if now_ms >= self.horizon_ms {
            return None;
        }

        let later = self.deadlines.split_off(&(now_ms + 1, String::new()));
        let due = std::mem::replace(&mut self.deadlines, later);
        Some(due.into_iter().map(|(_, name)| name).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::Calendar;

    #[test]
    fn full_calendar_ends_before_the_first_deadline_that_it_dropped() {
        let mut calendar = Calendar::new(0, 100, 2);
        for (deadline, name) in [(30, "c"), (10, "a"), (40, "d"), (20, "b")] {
            calendar.insert(deadline, name);
        }

        assert_eq!(calendar.take_due(10).unwrap(), ["a"]);
        assert_eq!(calendar.take_due(29).unwrap(), ["b"]);
        assert_eq!(calendar.take_due(30), None);
    }
}
