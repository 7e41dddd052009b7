//! Decides when a request is given up, and when a second copy of it is sent.
//!
//! A request fails after a time without *progress*, not after a total time, so a slow link only makes it slow.
//! All requests are safe to repeat, so one that is silent for unusually long is *hedged* with a copy.

use std::sync::Arc;
use std::time::Duration;

use folio_sync::Mutex;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};

use crate::objects::{LARGE_BYTES, SMALL_BYTES};

/// How long a request without a payload may be silent.
pub(super) const SILENCE: Duration = Duration::from_secs(15);
const MAX_SILENCE: Duration = Duration::from_secs(300);
/// The silence after which a small request is hedged, and the time between two of its copies.
const HEDGE_DELAY: Duration = Duration::from_secs(1);
const MAX_COPIES: usize = 3;
/// The bytes per second that the copies of each size may add, so that they do not overload a link that is merely slow.
const HEDGE_RATE: u64 = 128 << 10;
const HEDGE_BURST: Duration = Duration::from_secs(8);
const MIN_HEDGE_BYTES: u64 = 16 << 10;

/// When a request began, or last passed a part of its payload to the connection.
#[derive(Clone)]
pub(super) struct Progress(Arc<Mutex<Instant>>);

impl Progress {
    pub(super) fn record(&self) {
        *self.0.lock() = Instant::now();
    }

    fn last(&self) -> Instant {
        *self.0.lock()
    }
}

/// What is known about the requests of one size.
#[derive(Default)]
struct History {
    /// How long the latest was silent before it ended. Buffers can hold a whole object.
    silence: Mutex<Option<Duration>>,
    /// When the copies so far will have been paid for.
    hedged_until: Mutex<Option<Instant>>,
}

/// The histories of the small, the medium and the large requests.
#[derive(Default)]
pub(super) struct Transfers([History; 3]);

impl Transfers {
    /// Sends a request with a payload of `bytes`, and returns the first result that `is_final` accepts, or the last.
    ///
    /// Fails with the time for which the request has been silent.
    pub(super) async fn run<T, F: Future<Output = T>>(
        &self,
        bytes: u64,
        request: impl Fn(Progress) -> F,
        is_final: impl Fn(&T) -> bool,
    ) -> Result<T, Duration> {
        let size = [SMALL_BYTES, LARGE_BYTES].partition_point(|limit| bytes > *limit as u64);
        let (history, usual) = (&self.0[size], *self.0[size].silence.lock());
        let learned = (2 * usual.unwrap_or_default()).min(MAX_SILENCE);
        let limit =
            (SILENCE + Duration::from_secs(bytes >> 20)).max(if bytes > 0 { learned } else { SILENCE });
        let hedge_delay = match (size, usual) {
            (0, _) | (1, None) => HEDGE_DELAY,
            (_, Some(usual)) => HEDGE_DELAY + 2 * usual,
            (_, None) => limit,
        };
        let progress = Progress(Arc::new(Mutex::new(Instant::now())));
        let (mut copies, mut copied_at) =
            (FuturesUnordered::from_iter([request(progress.clone())]), Instant::now());
        let result = loop {
            let (deadline, hedge_at) =
                (progress.last() + limit, copied_at.max(progress.last()) + hedge_delay);
            if deadline <= Instant::now() {
                break Err(limit);
            }
            if hedge_at <= Instant::now() {
                copied_at = Instant::now();
                if copies.len() < MAX_COPIES && history.may_hedge(bytes) {
                    copies.push(request(progress.clone()));
                }
                continue;
            }
            tokio::select! {
                biased;
                Some(result) = copies.next() => match result {
                    result if is_final(&result) => break Ok(result),
                    // A failure says nothing about the speed of the link.
                    result if copies.is_empty() => return Ok(result),
                    _ => {}
                },
                () = sleep_until(deadline.min(hedge_at)) => {}
            }
        };
        if bytes > 0 {
            *history.silence.lock() = Some(progress.last().elapsed());
        }
        result
    }
}

impl History {
    fn may_hedge(&self, bytes: u64) -> bool {
        let (mut hedged_until, now) = (self.hedged_until.lock(), Instant::now());
        let paid_at = hedged_until.unwrap_or(now).max(now);
        let is_allowed = paid_at <= now + HEDGE_BURST;
        if is_allowed {
            *hedged_until =
                Some(paid_at + Duration::from_millis(bytes.max(MIN_HEDGE_BYTES) * 1_000 / HEDGE_RATE));
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const NEVER: u32 = 1_000_000;

    /// Sends a request whose copies take the given seconds. Returns whether it was answered, and after how long.
    async fn send(transfers: &Transfers, bytes: u64, seconds: &[u32]) -> (bool, u64) {
        let (started, copy) = (Instant::now(), Cell::new(0));
        let request = |_| sleep(SECOND * seconds.get(copy.replace(copy.get() + 1)).copied().unwrap_or(NEVER));
        (transfers.run(bytes, request, |()| true).await.is_ok(), started.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn an_unanswered_request_is_hedged_and_then_given_up() {
        let transfers = Transfers::default();
        assert_eq!(send(&transfers, 100, &[NEVER, 0]).await, (true, 1));
        assert_eq!(send(&transfers, 100, &[NEVER, NEVER, 0]).await, (true, 2));
        assert_eq!(send(&transfers, 100, &[NEVER, NEVER, NEVER, 0]).await, (false, 15));
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_upload_is_hedged_and_given_up_according_to_the_previous_one() {
        let transfers = Transfers::default();
        assert_eq!(send(&transfers, 8 << 20, &[60, 0]).await, (false, 23));
        assert_eq!(send(&transfers, 8 << 20, &[60, 0]).await, (false, 46));
        assert_eq!(send(&transfers, 8 << 20, &[60, 0]).await, (true, 60));
        assert_eq!(send(&transfers, 8 << 20, &[1]).await, (true, 1));
        assert_eq!(send(&transfers, 8 << 20, &[NEVER, 1]).await, (true, 4));
    }

    #[tokio::test(start_paused = true)]
    async fn every_size_adapts_to_a_slow_link_by_itself() {
        let transfers = Transfers::default();
        assert_eq!(send(&transfers, 8 << 20, &[0]).await, (true, 0));
        assert_eq!(send(&transfers, 8 << 20, &[NEVER, 0]).await, (true, 1));
        for bytes in [100, 400 << 10] {
            assert_eq!(send(&transfers, bytes, &[NEVER, 0]).await, (true, 1));
            assert_eq!(send(&transfers, bytes, &[20]).await, (false, 15));
            assert_eq!(send(&transfers, bytes, &[20]).await, (true, 20));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_that_makes_progress_has_no_time_limit() {
        let request = |progress: Progress| async move {
            for _ in 0..100 {
                sleep(10 * SECOND).await;
                progress.record();
            }
        };
        assert_eq!(Transfers::default().run(8 << 20, request, |()| true).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn copies_add_a_bounded_load_to_a_slow_link() {
        let (transfers, copies) = (Transfers::default(), Cell::new(0));
        let request = |_| {
            copies.set(copies.get() + 1);
            sleep(10 * SECOND)
        };
        join_all((0..16).map(|_| transfers.run(LARGE_BYTES as u64, request, |()| true))).await;
        assert!((17..=22).contains(&copies.get()), "{}", copies.get());
    }
}
