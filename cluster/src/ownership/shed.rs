//! Publishes a broker's load, and transfers bundles from a busy broker to less busy ones.
//!
//! Bundles do not move back and forth, for four reasons. An imbalance must be large and must last. Every move
//! narrows the gap between its two brokers by a margin, so a bundle that is busy by itself stays. Any change of
//! owners makes all brokers start to measure again. And a bundle that has been transferred rests for a while.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use super::bundle::Bundle;
use super::host::TopicHost;
use super::membership::Task;
use super::record::{Member, read_loads, store_load};
use super::transfer::{MAX_REQUESTED, request};
use crate::error::Error;
use crate::kv::LeaseId;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The number of consecutive samples that must show an imbalance.
const LASTING_SAMPLES: u32 = 6;
/// The smallest difference in load that is worth disconnecting clients for.
const MIN_GAP: u64 = 200;
/// How long a bundle is not shed after it has been transferred.
const REST_TIME: Duration = Duration::from_secs(600);

/// Returns the moves that even out the loads, or none if this broker is not much busier than another.
///
/// `bundles` are those that may move, with their part of `own`.
fn plan(
    mut own: u64,
    mut bundles: Vec<(u64, Bundle)>,
    mut others: BTreeMap<LeaseId, u64>,
) -> Vec<(Bundle, LeaseId)> {
    let (before, mut moves) = (own, Vec::new());
    if others.values().all(|other| own.saturating_sub(*other) < MIN_GAP.max(own / 3)) {
        return moves;
    }
    bundles.sort_unstable_by(|a, b| b.cmp(a));
    for (load, bundle) in bundles.into_iter().filter(|(load, _)| *load > 0) {
        let Some((&lease, other)) = others.iter_mut().min_by_key(|(_, load)| **load) else { break };
        let gap = own.saturating_sub(*other);
        if gap > own / 8 && load <= gap / 3 * 2 && moves.len() < MAX_REQUESTED {
            (own, *other) = (own - load, *other + load);
            moves.push((bundle, lease));
        }
    }
    if before - own < before / 20 { Vec::new() } else { moves }
}

impl<H: TopicHost> Task<H> {
    pub(super) async fn shed(&self, lease: LeaseId) -> Infallible {
        let (mut loads, mut published) = (BTreeMap::<Bundle, u64>::new(), 0);
        let (mut samples, mut generation) = (0, 0);
        loop {
            sleep(SAMPLE_INTERVAL).await;
            for (topic, load) in self.host.loads() {
                let sum = loads.entry(Bundle::of(&topic)).or_default();
                *sum = sum.saturating_add(load.min(u32::MAX.into()));
            }
            let current = {
                let state = self.shared.state.lock();
                // Each is the mean of the new sample and the previous value.
                loads.retain(|bundle, load| {
                    *load /= 2;
                    *load > 0 && state.owns(*bundle)
                });
                state.generation
            };
            let own: u64 = loads.values().sum();
            if own.abs_diff(published) > (published / 10).max(MIN_GAP / 10)
                && self.shared.kv.apply([store_load(lease, own)]).await.is_ok()
            {
                published = own;
            }
            samples = if std::mem::replace(&mut generation, current) == current { samples + 1 } else { 1 };
            match self.try_shed(lease, &loads, samples >= LASTING_SAMPLES).await {
                Ok(true) => {}
                Ok(false) | Err(_) => samples = 0,
            }
        }
    }

    /// Returns `true` if bundles should move. Asks for that if `is_lasting`.
    async fn try_shed(
        &self,
        lease: LeaseId,
        loads: &BTreeMap<Bundle, u64>,
        is_lasting: bool,
    ) -> Result<bool, Error> {
        let (kv, own) = (&*self.shared.kv, loads.values().sum());
        if !self.sheds_load || own < MIN_GAP || !self.host.may_shed() {
            return Ok(false);
        }
        let is_unchanged = self.shared.state.lock().view.is_unchanged();
        let mut others = read_loads(kv, &Member::read_all(kv).await?).await?;
        others.remove(&lease);
        let moves: Vec<_> = {
            let state = self.shared.state.lock();
            let movable = loads
                .iter()
                .filter(|(bundle, _)| state.pinned_for(**bundle).is_none_or(|time| time >= REST_TIME));
            let moves =
                plan(own, movable.map(|(bundle, load)| (*load, *bundle)).collect(), others).into_iter();
            moves.filter_map(|(bundle, to)| Some((bundle, Some(state.claim(bundle)?), to))).collect()
        };
        if is_lasting && !moves.is_empty() {
            let mut txn = request(&moves);
            // Otherwise two busy brokers could choose the same destination.
            txn.when.push(is_unchanged);
            if kv.txn(txn).await?.succeeded {
                tracing::info!(bundles = moves.len(), load = own, "shedding topics to less busy brokers");
            }
        }
        Ok(!is_lasting && !moves.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// Lets the brokers shed until none does, without any rest time. Returns their loads and the number of moves.
    fn settle(brokers: i64, mut bundles: Vec<(u64, i64)>) -> (Vec<u64>, usize) {
        let load =
            |bundles: &[(u64, i64)], broker| bundles.iter().filter(|of| of.1 == broker).map(|of| of.0).sum();
        let mut total = 0;
        for round in 0..100 * brokers {
            let own = round % brokers;
            let others = (0..brokers)
                .filter(|other| *other != own)
                .map(|other| (LeaseId(other), load(&bundles, other)));
            let movable =
                (0..).zip(&bundles).filter(|(_, of)| of.1 == own).map(|(index, of)| (of.0, Bundle(index)));
            let moves = plan(load(&bundles, own), movable.collect(), others.collect());
            assert!(moves.is_empty() || round < 10 * brokers, "bundles keep moving");
            total += moves.len();
            for (bundle, to) in moves {
                bundles[usize::from(bundle.0)].1 = to.0;
            }
        }
        ((0..brokers).map(|broker| load(&bundles, broker)).collect(), total)
    }

    #[test]
    fn only_moves_that_help_are_made() {
        assert_eq!(settle(3, vec![(1_000, 0); 6]), (vec![2_000; 3], 4));
        assert_eq!(settle(3, vec![(1_000, 0); 2]), (vec![1_000, 1_000, 0], 1));
        assert_eq!(settle(2, vec![(10, 0); 10]).1, 0, "the load is small");
        assert_eq!(settle(2, [vec![(100, 0); 10], vec![(100, 1); 8]].concat()).1, 0, "the gap is small");
        assert_eq!(
            settle(2, [vec![(10_000, 0)], vec![(1, 0); 1_000]].concat()).1,
            0,
            "one bundle is the load"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn steady_loads_settle(bundles in vec((0..5_000_u64, 0..2_i64), 0..30)) {
            let count = bundles.len();
            prop_assert!(settle(4, bundles).1 <= 2 * count);
        }
    }
}
