//! Coverage counts, and the minimum counts that a long run must reach.

use std::collections::BTreeMap;

/// The number of occurrences of each labelled situation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts(BTreeMap<&'static str, u64>);

impl Counts {
    pub(crate) fn add(&mut self, label: &'static str) {
        self.add_many(label, 1);
    }

    pub(crate) fn add_many(&mut self, label: &'static str, count: u64) {
        *self.0.entry(label).or_default() += count;
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (&label, &count) in &other.0 {
            self.add_many(label, count);
        }
    }

    pub(crate) fn get(&self, label: &str) -> u64 {
        self.0.get(label).copied().unwrap_or(0)
    }

    pub(crate) fn print(&self) {
        for (label, count) in &self.0 {
            println!("{count:>12}  {label}");
        }
    }

    /// Asserts that every count reaches its floor, scaled to `seeds`.
    pub(crate) fn check(&self, seeds: u64) {
        let missing: Vec<_> = FLOORS
            .iter()
            .map(|&(label, per_thousand)| (label, self.get(label), per_thousand * seeds / 1000))
            .filter(|(_, count, floor)| count < floor)
            .collect();
        assert!(missing.is_empty(), "coverage is too low (label, count, floor): {missing:?}");
    }
}

/// The minimum count of each label per thousand seeds, about half of the usual count.
pub(crate) const FLOORS: &[(&str, u64)] = &[
    ("acknowledged", 47_000),
    ("acknowledged: trimmed", 22),
    ("appends", 130_000),
    ("appends resumed", 480),
    ("backlogs cleared", 550),
    ("batch index deletes", 1300),
    ("clock: jump", 1900),
    ("clock: wall clock set back", 1200),
    ("closed", 420),
    ("closed with an error", 61),
    ("closes", 480),
    ("completed after a crash", 14_000),
    ("completed inline", 9900),
    ("crash: append torn", 51),
    ("crash: applied without a response", 460),
    ("crash: not applied", 880),
    ("crashes", 1500),
    ("crashes: appends in flight", 610),
    ("cursor changes rejected", 780),
    ("cursor deletions requested", 730),
    ("cursor opens failed", 740),
    ("cursor properties set", 270),
    ("cursor record: created", 1300),
    ("cursor record: created late", 3),
    ("cursor record: deleted", 230),
    ("cursor record: deleted with the ledger", 200),
    ("cursor record: taken over", 2200),
    ("cursor record: written", 1300),
    ("cursors", 9000),
    ("cursors already open", 1500),
    ("cursors closed", 120),
    ("cursors created by an open", 1300),
    ("cursors deleted", 190),
    ("cursors flushed", 210),
    ("cursors notified", 810),
    ("cursors reopened", 1300),
    ("deleted", 290),
    ("deletes", 5400),
    ("deletion failed", 120),
    ("deletions", 410),
    ("drops", 460),
    ("drops: appends in flight", 300),
    ("empty reads", 7200),
    ("entries at the end", 18_000),
    ("entries of durable cursors at the end", 22_000),
    ("entries read", 66_000),
    ("entries replayed", 560),
    ("failed: closed", 10_000),
    ("failed: fenced", 33_000),
    ("failed: storage", 15_000),
    ("failed: terminated", 18_000),
    ("fault: append applied, dropped", 54),
    ("fault: append applied, failed", 60),
    ("fault: append busy", 55),
    ("fault: append full", 53),
    ("fault: append not applied", 57),
    ("fault: append torn", 58),
    ("fault: close applied", 84),
    ("fault: close busy", 37),
    ("fault: close not applied", 62),
    ("fault: commit applied, conflict", 330),
    ("fault: commit applied, dropped", 150),
    ("fault: commit applied, failed", 160),
    ("fault: commit busy", 140),
    ("fault: commit not applied", 170),
    ("fault: create applied, dropped", 54),
    ("fault: create applied, failed", 54),
    ("fault: create full", 56),
    ("fault: create not applied", 120),
    ("fault: create refused", 55),
    ("fault: delete applied", 90),
    ("fault: delete busy", 34),
    ("fault: delete not applied", 57),
    ("fault: empty ledger lost", 70),
    ("fault: get dropped", 420),
    ("fault: get failed", 410),
    ("fault: late response", 770),
    ("fault: list", 220),
    ("fault: read busy", 4),
    ("fault: read dropped", 4),
    ("fault: read failed", 8),
    ("fault: read short", 22),
    ("fault: recover applied", 79),
    ("fault: recover not applied", 74),
    ("fault: stuck", 710),
    ("finishes", 88),
    ("flushes", 1800),
    ("futures dropped", 8400),
    ("ledgers created", 13_000),
    ("ledgers deleted", 8600),
    ("mark deletes", 5400),
    ("opened", 5000),
    ("opening contended", 900),
    ("opening failed", 3600),
    ("opens", 10_000),
    ("opens committed", 5800),
    ("persist: complete", 470),
    ("persist: failed", 75),
    ("persist: in memory", 7),
    ("properties set", 420),
    ("properties written", 310),
    ("read after the cursor was closed", 650),
    ("read: by an older owner", 4),
    ("read: closed", 98),
    ("read: cursor deleted", 320),
    ("read: failed", 30),
    ("read: fenced", 3500),
    ("read: no more entries", 150),
    ("read: no permit", 110),
    ("read: timed out", 39),
    ("reads", 25_000),
    ("reads cancelled", 74),
    ("reads of several ledgers", 2700),
    ("reads that wait", 2000),
    ("refused: full or busy", 540),
    ("replays", 1400),
    ("resets", 1500),
    ("resets applied", 260),
    ("resets failed", 72),
    ("rollovers", 6100),
    ("second owners", 990),
    ("seeks", 1700),
    ("seeks during a read", 230),
    ("shutdowns", 290),
    ("shutdowns completed", 1400),
    ("shutdowns: while opening", 360),
    ("skips", 570),
    ("terminated", 320),
    ("terminates", 480),
    ("timeout: append", 5),
    ("timeout: ledger creation", 9400),
    ("timeout: metadata", 360),
    ("timers", 14_000),
    ("trims", 2700),
    ("waits", 2800),
];
