//! Hands over the bundles that another broker should own.
//!
//! The owner stops opening a bundle's topics, marks its key so that lookups wait, unloads the topics, and
//! deletes the key. The next lookup claims it for the preferred broker. For a [transfer](super::transfer), it
//! passes the key to the destination instead. An interrupted handover is always
//! finished, because a request with an unknown outcome may still mark the key.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::bundle::Bundle;
use super::host::{TopicHost, Unloading};
use super::membership::Task;
use super::record::{Claim, Member, OwnerRecord, announce_change, encode, owner_key};
use crate::error::Error;
use crate::kv::{Compare, LeaseId, Op, Txn};

/// The number of bundles that move at once, which is 1/64 of all topics.
const BATCH_BUNDLES: usize = 64;
const BATCH_PAUSE: Duration = Duration::from_millis(100);
/// The interval at which the claims are checked although no broker has joined. This finds those that were
/// made from an outdated list of brokers.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

impl<H: TopicHost> Task<H> {
    /// Hands over bundles whenever the brokers have changed.
    pub(super) async fn rebalance(&self, lease: LeaseId) -> Infallible {
        let mut checked: Option<(u64, Instant)> = None;
        loop {
            sleep(self.interval()).await;
            let generation = self.shared.state.lock().generation;
            if checked.is_some_and(|(seen, at)| seen == generation && at.elapsed() < CHECK_INTERVAL) {
                continue;
            }
            checked = match self.hand_over_misplaced(lease).await {
                Ok(is_complete) => is_complete.then(|| (generation, Instant::now())),
                Err(error) => {
                    tracing::debug!(%error, "cannot hand over topics");
                    None
                }
            };
        }
    }

    /// Returns `false` if a key has changed meanwhile, so that the claims must be read again.
    async fn hand_over_misplaced(&self, lease: LeaseId) -> Result<bool, Error> {
        let kv = &*self.shared.kv;
        let mut claims = Claim::read_all(kv).await?;
        // Read last, because a claim may be due to the departure of a broker that an older list still has.
        let members = Member::read_all(kv).await?;
        self.shared.state.lock().set_pinned(&claims);
        claims.retain(|_, claim| claim.lease == lease);
        for OwnerRecord { move_to, .. } in claims.values_mut().map(|claim| &mut claim.record) {
            move_to.take_if(|to| members.iter().all(|member| member.lease.0 != *to));
        }
        let is_misplaced = |claim: &Claim| {
            let is_owned = self.shared.state.lock().adopt(*claim);
            let prefers_other = claim.bundle.preferred(&members).is_some_and(|member| member.lease != lease);
            !is_owned || claim.record.move_to.is_some() || prefers_other && !claim.record.is_pinned
        };
        let misplaced: Vec<_> = claims.into_values().filter(is_misplaced).collect();
        if !misplaced.is_empty() {
            tracing::info!(bundles = misplaced.len(), "handing over topics");
        }
        let mut batches = misplaced.chunks(BATCH_BUNDLES).peekable();
        while let Some(batch) = batches.next() {
            if !self.hand_over(lease, batch, batches.peek().is_none()).await? {
                return Ok(false);
            }
            sleep(BATCH_PAUSE).await;
        }
        Ok(true)
    }

    async fn hand_over(&self, lease: LeaseId, claims: &[Claim], is_last: bool) -> Result<bool, Error> {
        let bundles: BTreeSet<_> = claims.iter().map(|claim| claim.bundle).collect();
        for bundle in &bundles {
            self.shared.state.lock().release(*bundle);
        }
        let keys = || bundles.iter().copied().map(owner_key);
        let moving = encode(&OwnerRecord { is_moving: true, ..OwnerRecord::default() });
        let mark = Txn {
            when: claims
                .iter()
                .map(|claim| Compare::Revision(owner_key(claim.bundle), claim.revision))
                .collect(),
            then: keys().map(|key| Op::Put(key, moving.clone(), Some(lease))).collect(),
            otherwise: Vec::new(),
        };
        let marked = self.shared.kv.txn(mark).await?;
        if !marked.succeeded {
            return Ok(false);
        }
        let unloading = Unloading::start(&self.host, |topic| bundles.contains(&Bundle::of(topic)));
        if let Err(error) = unloading.finish(self.stall_limit()).await {
            tracing::warn!(%error, "handing over unclosed topics; the next owner will recover them");
        }
        let pass_on = |claim: &Claim| match claim.record.move_to {
            Some(to) => Op::Put(owner_key(claim.bundle), encode(&OwnerRecord::PINNED), Some(LeaseId(to))),
            None => Op::Delete(owner_key(claim.bundle)),
        };
        let mut delete = Txn {
            when: keys().map(|key| Compare::Revision(key, marked.revision)).collect(),
            then: claims.iter().map(pass_on).collect(),
            otherwise: Vec::new(),
        };
        if is_last {
            // The new owners must look for the topics that no client asks for.
            delete.then.push(announce_change());
        }
        Ok(self.shared.kv.txn(delete).await?.succeeded)
    }
}
