//! Spaces out syncs under a steady stream of small appends.
//!
//! On a fast disk, syncing as soon as possible commits only a few entries at a time, and most CPU time goes
//! to the syncs and to waking threads. Fewer, larger commits are cheaper. However, they would slow down
//! writers that wait for one append before they send the next. The pacer therefore measures throughput
//! without delays, and keeps delaying commits only while throughput stays near that level.
//!
//! Only the store's total is measured. A waiting writer with a small share of it is still delayed.

use std::time::Duration;

use folio_sync::time::Instant;

use super::FileOptions;
use crate::storage::log::Durability;

/// The minimum time between the starts of two paced commits.
pub(super) const INTERVAL: Duration = Duration::from_micros(400);
/// The same for a writer that also runs the work after each commit, which makes a commit take twice as long.
pub(super) const INLINE_INTERVAL: Duration = Duration::from_micros(900);
/// A commit of this many bytes is already efficient, and ends pacing.
pub(super) const LARGE_COMMIT_BYTES: usize = 32 << 10;
/// The number of commits over which throughput is measured without delays.
const BASELINE_COMMITS: u32 = 128;
/// The number of paced commits after which the baseline is measured again.
const PACED_COMMITS: u32 = 2_048;
/// The fraction of the baseline throughput that paced commits must reach.
const MIN_THROUGHPUT: f64 = 0.9;
/// How far paced commits may fall behind that throughput, which allows for irregular arrivals.
const TOLERANCE: Duration = Duration::from_millis(2);
/// The maximum number of baselines that are skipped after pacing has reduced throughput.
const MAX_BACKOFF: u32 = 64;

/// Decides when the writer may start its next commit.
#[derive(Debug, Default)]
pub(super) struct CommitPacer {
    interval: Duration,
    previous_start: Option<Instant>,
    period: Period,
    /// The baseline throughput in bytes per second, while commits are paced.
    baseline: Option<f64>,
    /// The number of baselines still to skip.
    skip: u32,
    /// The number of baselines to skip when pacing next reduces throughput.
    backoff: u32,
}

/// Totals since the current baseline or paced period began.
#[derive(Debug, Default)]
struct Period {
    commits: u32,
    bytes: f64,
    elapsed: Duration,
    /// Whether any commit combined several appends. If none did, there is only one waiting writer.
    has_groups: bool,
    /// The seconds by which paced commits are behind the minimum throughput.
    deficit: f64,
}

impl CommitPacer {
    /// Returns a pacer if the store is synced, has no `linger`, and has room to queue requests meanwhile.
    pub(super) fn for_store(options: &FileOptions, interval: Duration) -> Option<Self> {
        let defaults = FileOptions::default();
        let has_room = options.max_queued >= defaults.max_queued
            && options.max_queued_bytes >= defaults.max_queued_bytes;
        (options.durability == Durability::Synced && options.linger.is_zero() && has_room)
            .then(|| Self { interval, ..Self::default() })
    }

    /// Records the start of a commit of `requests` that total `bytes`.
    ///
    /// Returns the earliest start of the next commit, or `None` if it need not wait.
    pub(super) fn on_commit(&mut self, now: Instant, requests: usize, bytes: usize) -> Option<Instant> {
        let elapsed = now.since(self.previous_start.replace(now)?);
        // Disk stalls and idle times, and the bursts after them, say nothing about the effect of pacing.
        if elapsed > 4 * self.interval {
            return None;
        }
        if bytes >= LARGE_COMMIT_BYTES {
            (self.baseline, self.period) = (None, Period::default());
            return None;
        }
        let (period, bytes) = (&mut self.period, f64::from(u32::try_from(bytes).ok()?));
        period.commits += 1;
        if let Some(baseline) = self.baseline {
            period.deficit =
                (period.deficit + MIN_THROUGHPUT * elapsed.as_secs_f64() - bytes / baseline).max(0.0);
            if period.deficit > TOLERANCE.as_secs_f64() {
                (self.skip, self.backoff) = (self.backoff, (2 * self.backoff).clamp(1, MAX_BACKOFF));
                (self.baseline, self.period) = (None, Period::default());
            } else if period.commits == PACED_COMMITS {
                (self.baseline, self.period, self.backoff) = (None, Period::default(), 0);
            }
        } else {
            period.bytes += bytes;
            period.elapsed += elapsed;
            period.has_groups |= requests > 1;
            if period.commits == BASELINE_COMMITS {
                self.finish_baseline();
            }
        }
        self.baseline.map(|_| now + self.interval)
    }

    fn finish_baseline(&mut self) {
        let Period { bytes, elapsed, has_groups, .. } = std::mem::take(&mut self.period);
        if self.skip > 0 {
            self.skip -= 1;
        } else if has_groups && bytes > 0.0 && elapsed < BASELINE_COMMITS * self.interval {
            self.baseline = Some(bytes / elapsed.as_secs_f64());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pacer(interval: Duration) -> CommitPacer {
        CommitPacer::for_store(&FileOptions::default(), interval).unwrap()
    }

    /// Simulates ten seconds and returns the number of commits.
    ///
    /// `arrivals` maps the microseconds since the previous commit to a number of 200-byte appends.
    fn commits(pacer: &mut CommitPacer, sync_micros: u64, mut arrivals: impl FnMut(u128) -> u128) -> u64 {
        let start = pacer.previous_start.unwrap_or(Instant::ORIGIN);
        let (mut previous, mut now, mut commits) = (start, start, 0);
        while now.since(start) < Duration::from_secs(10) {
            let requests = usize::try_from(arrivals(now.since(previous).as_micros())).unwrap();
            let earliest = pacer.on_commit(now, requests, requests * 200).unwrap_or(now);
            (previous, now) = (now, earliest.max(now + Duration::from_micros(sync_micros)));
            commits += 1;
        }
        commits
    }

    #[test]
    fn steady_arrivals_share_fewer_syncs() {
        let commits = commits(&mut pacer(INTERVAL), 100, |micros| micros / 25);
        assert!((25_000..27_000).contains(&commits), "{commits}");
    }

    #[test]
    fn waiting_writers_keep_their_throughput() {
        for (writers, min_commits) in [(1, 100_000), (2, 99_000), (40, 99_000), (1_000, 100_000)] {
            let commits = commits(&mut pacer(INTERVAL), 100, |_| writers);
            assert!(commits >= min_commits, "{commits} commits with {writers} writers");
        }
    }

    #[test]
    fn the_longer_interval_paces_steady_arrivals_but_not_waiting_writers() {
        let steady = commits(&mut pacer(INLINE_INTERVAL), 100, |micros| micros / 25);
        assert!((11_000..12_000).contains(&steady), "{steady}");
        for writers in [1, 2, 40] {
            let commits = commits(&mut pacer(INLINE_INTERVAL), 100, |_| writers);
            assert!(commits >= 99_000, "{commits} commits with {writers} writers");
        }
    }

    #[test]
    fn occasional_large_commits_prevent_pacing() {
        let mut sizes = [2, 2, 2, 400].into_iter().cycle();
        assert_eq!(commits(&mut pacer(INTERVAL), 100, |_| sizes.next().unwrap()), 100_000);
    }

    #[test]
    fn options_turn_pacing_off() {
        let defaults = FileOptions::default;
        assert!(CommitPacer::for_store(&defaults(), INTERVAL).is_some());
        for options in [
            FileOptions { linger: Duration::from_nanos(1), ..defaults() },
            FileOptions { durability: Durability::Written, ..defaults() },
            FileOptions { max_queued: 100, ..defaults() },
            FileOptions { max_queued_bytes: 1 << 20, ..defaults() },
        ] {
            assert!(CommitPacer::for_store(&options, INTERVAL).is_none(), "{options:?}");
        }
    }

    #[test]
    fn slow_disks_are_not_paced() {
        assert_eq!(commits(&mut pacer(INTERVAL), 500, |micros| micros / 25), 20_000);
    }

    #[test]
    fn pacing_follows_a_change_of_workload() {
        let mut pacer = pacer(INTERVAL);
        for _ in 0..2 {
            assert!(commits(&mut pacer, 100, |micros| micros / 25) < 34_000);
            assert!(commits(&mut pacer, 100, |_| 40) > 92_000);
        }
    }
}
