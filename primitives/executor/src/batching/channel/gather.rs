//! Decides when an async receiver that finds no task yields to the runtime, instead of waiting to be woken.
//!
//! A runtime tends to run a task right after the one that woke it. The receiver then gets each task alone, although
//! other producers are ready to run. If it yields instead, it runs after them, and finds all their tasks. A yield costs
//! a lone producer time, so the receiver tries one only after many small batches, and goes on while that pays.
//!
//! The receiver never yields while it has a batch, because another branch of a biased `select!` would then overtake it.

/// A batch with fewer tasks than this is small.
const SMALL_BATCH: usize = 16;
/// The number of consecutive small batches before the first try. Each try that gains nothing doubles it.
const MIN_STREAK: u32 = 128;
const MAX_STREAK: u32 = 4096;
/// The number of consecutive yields that gain nothing, after which the receiver stops gathering.
const PATIENCE: u32 = 4;

/// See the [module documentation](self).
pub(super) struct Gather {
    /// The size below which a batch is small, and could have been larger.
    small_batch: usize,
    small_batches: u32,
    /// The number of small batches that the next try needs.
    streak: u32,
    /// The number of yields that may still gain nothing.
    patience: u32,
    /// Set from a yield until the receiver is polled again.
    has_yielded: bool,
}

impl Gather {
    pub(super) fn new(max_items: u32) -> Self {
        let small_batch = SMALL_BATCH.min(max_items as usize);
        Self { small_batch, small_batches: 0, streak: MIN_STREAK, patience: 0, has_yielded: false }
    }

    /// Returns `true` if a receiver that finds no task should yield. Never returns `true` twice in a row.
    #[inline]
    pub(super) fn should_yield(&mut self) -> bool {
        self.has_yielded = !self.has_yielded && self.patience > 0;
        if self.has_yielded {
            self.patience -= 1;
        }
        self.has_yielded
    }

    #[inline]
    pub(super) fn record_batch(&mut self, tasks: usize) {
        if std::mem::take(&mut self.has_yielded) && tasks > 1 {
            self.patience = PATIENCE;
            self.streak = MIN_STREAK;
        }

        self.small_batches = if tasks < self.small_batch { self.small_batches + 1 } else { 0 };
        if self.small_batches >= self.streak {
            self.small_batches = 0;
            self.streak = MAX_STREAK.min(self.streak * 2);
            self.patience = self.patience.max(1);
        }
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::Gather;

    /// Returns the rounds in which the receiver yields. A wake-up finds one task, and a yield `gathered` tasks.
    fn yields(gather: &mut Gather, rounds: usize, gathered: usize) -> Vec<usize> {
        let run_round = |_: &usize| {
            let has_yielded = gather.should_yield();
            gather.record_batch(if has_yielded { gathered } else { 1 });
            has_yielded
        };
        (0..rounds).filter(run_round).collect()
    }

    #[test]
    fn lone_producer_causes_ever_fewer_yields() {
        assert_eq!(yields(&mut Gather::new(1024), 13_000, 1), [128, 384, 896, 1_920, 3_968, 8_064, 12_160]);
    }

    #[test]
    fn receiver_yields_for_as_long_as_that_gathers_tasks() {
        let mut gather = Gather::new(1024);
        assert!(yields(&mut gather, 1_000, 50).into_iter().eq(128..1_000));
        assert_eq!(yields(&mut gather, 100, 1), [0, 1, 2, 3]);
    }

    #[test]
    fn receiver_waits_after_a_yield_that_finds_nothing() {
        let mut gather = Gather::new(1024);
        yields(&mut gather, 200, 50);
        assert_eq!([gather.should_yield(), gather.should_yield()], [true, false]);
    }

    #[test]
    fn receiver_without_batching_never_yields() {
        assert_eq!(yields(&mut Gather::new(1), 1_000, 1), []);
    }
}
