//! Several processes that compete for ledgers while requests and replies are lost or late.
//!
//! `FOLIO_SEED=7` runs one seed, and `FOLIO_SEEDS=1000` that many. A seed fixes the actions and fault rates.
//! Writer IDs and the order of tasks can still differ between runs.

mod ledgers;
mod managed;
mod paused;
mod scale;
mod transactions;

use std::ops::Range;
use std::time::Duration;

use folio_ledger::storage::Seed;
use folio_test_support::{count, env_number};

use crate::test_util::Faults;

pub(crate) fn seeds(quick: u64, long: u64) -> Range<u64> {
    env_number::<u64>("FOLIO_SEED")
        .map_or_else(|| 0..count("FOLIO_SEEDS", quick, long), |seed| seed..seed + 1)
}

/// Draws fault rates of up to 5% each. A late request takes up to 100 times `latency`.
fn faults(seed: &mut Seed, latency: Duration) -> Faults {
    Faults {
        seed: seed.draw(),
        latency,
        lost_requests: seed.below(50),
        lost_replies: 5 + seed.below(45),
        late_requests: 5 + seed.below(45),
        lateness: latency * 100,
    }
}

fn index(seed: &mut Seed, length: usize) -> usize {
    usize::try_from(seed.below(length as u64)).unwrap()
}
