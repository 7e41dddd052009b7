//! Moves bundles to another broker than the one that their hash prefers.
//!
//! Any broker can name a destination in a bundle's key. The owner then [hands it over](super::handover), and the
//! destination's claim is *pinned*: it lasts until that broker leaves or the bundle is transferred again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::bundle::Bundle;
use super::record::{Claim, Member, OwnerRecord, announce_change, encode, owner_key, read_loads};
use super::{Ownership, Shared};
use crate::error::Error;
use crate::kv::{Compare, KvError, LeaseId, Op, Txn};

/// The number of bundles in one request.
pub(super) const MAX_REQUESTED: usize = 64;
/// How long a transfer waits without any bundle arriving.
const STALL_LIMIT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Ownership {
    /// The number of bundles. The topics of one bundle always have the same owner.
    pub const BUNDLES: u16 = super::bundle::BUNDLES;

    /// Returns the number of the bundle that has `topic`, which is below [`BUNDLES`](Self::BUNDLES).
    pub fn bundle_of(topic: &str) -> u16 {
        Bundle::of(topic).0
    }

    /// Moves the bundles of `topics` to the broker with the address `destination`, and waits until it owns them.
    ///
    /// Without a destination, each goes to the least loaded of the other brokers, if there is one. They stay there
    /// until that broker leaves, or sheds them after ten minutes or more.
    ///
    /// # Errors
    /// Fails if etcd is unavailable, if the destination is not alive, if an earlier release runs on it or on an
    /// owner, or if no bundle has arrived for 20 seconds. Some of the bundles may have moved.
    pub async fn transfer(&self, topics: &[String], destination: Option<&str>) -> Result<(), Error> {
        let bundles = topics.iter().map(|topic| Bundle::of(topic)).collect();
        let (shared, destination) = (Arc::clone(&self.shared), destination.map(str::to_owned));
        self.threads.run(async move { shared.transfer(bundles, destination.as_deref()).await }).await
    }
}

/// Returns a transaction that asks for bundles to be moved. Each has its claim, unless it is free.
pub(super) fn request(moves: &[(Bundle, Option<Claim>, LeaseId)]) -> Txn {
    let mut txn = Txn::always(vec![announce_change()]);
    for &(bundle, claim, destination) in moves {
        let (lease, record) = match claim.filter(|claim| claim.lease != destination) {
            Some(claim) => (claim.lease, OwnerRecord { move_to: Some(destination.0), ..claim.record }),
            None => (destination, OwnerRecord::PINNED),
        };
        txn.when.push(Compare::Revision(owner_key(bundle), claim.map_or(0, |claim| claim.revision)));
        txn.then.push(Op::Put(owner_key(bundle), encode(&record), Some(lease)));
    }
    txn
}

fn check_release(member: &Member) -> Result<(), Error> {
    if member.record.can_transfer {
        return Ok(());
    }
    Err(Error::Mismatch(
        "a broker has an earlier release, which cannot transfer topics; upgrade it".to_owned(),
    ))
}

impl Shared {
    async fn transfer(&self, bundles: BTreeSet<Bundle>, destination: Option<&str>) -> Result<(), Error> {
        let mut pending = self.choose_destinations(bundles, destination).await?;
        let mut deadline = Instant::now() + STALL_LIMIT;
        loop {
            let (claims, members) = (Claim::read_all(&*self.kv).await?, Member::read_all(&*self.kv).await?);
            let member = |lease| members.iter().find(|member| member.lease == lease);
            let count = pending.len();
            pending.retain(|bundle, to| {
                claims
                    .get(bundle)
                    .is_none_or(|claim| (claim.lease, claim.record) != (*to, OwnerRecord::PINNED))
            });
            if pending.is_empty() {
                return Ok(());
            } else if pending.len() < count {
                deadline = Instant::now() + STALL_LIMIT;
            } else if Instant::now() >= deadline {
                return Err(Error::Etcd(format!("the topics have not moved within {STALL_LIMIT:?}")));
            }
            let mut moves = Vec::new();
            for (&bundle, &to) in &pending {
                member(to).ok_or_else(|| Error::Etcd("the destination has left the cluster".to_owned()))?;
                let claim = claims.get(&bundle).copied();
                claim.and_then(|claim| member(claim.lease)).map_or(Ok(()), check_release)?;
                if claim.is_none_or(|claim| !claim.record.is_moving && claim.record.move_to != Some(to.0)) {
                    moves.push((bundle, claim, to));
                }
            }
            for moves in moves.chunks(MAX_REQUESTED) {
                match self.kv.txn(request(moves)).await {
                    Ok(_) | Err(KvError::NoLease) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn choose_destinations(
        &self,
        bundles: BTreeSet<Bundle>,
        destination: Option<&str>,
    ) -> Result<BTreeMap<Bundle, LeaseId>, Error> {
        let members = Member::read_all(&*self.kv).await?;
        if let Some(address) = destination {
            let member = members.iter().find(|member| member.record.address == address);
            let member =
                member.ok_or_else(|| Error::Config(format!("no live broker has the address {address}")))?;
            check_release(member)?;
            return Ok(bundles.into_iter().map(|bundle| (bundle, member.lease)).collect());
        }
        let (claims, loads) = (Claim::read_all(&*self.kv).await?, read_loads(&*self.kv, &members).await?);
        if loads.len() < 2 {
            members.iter().try_for_each(check_release)?;
        }
        let mut by_load: Vec<_> = loads.into_iter().map(|(lease, load)| (load, lease)).collect();
        by_load.sort_unstable();
        // The load of each bundle is known only to its owner, so many are spread evenly.
        let choose = |(turn, bundle): (usize, Bundle)| {
            let owner = claims
                .get(&bundle)
                .map(|claim| claim.lease)
                .or(bundle.preferred(&members).map(|member| member.lease));
            let mut others =
                by_load.iter().map(|(_, lease)| *lease).filter(|lease| Some(*lease) != owner).cycle();
            Some((bundle, others.nth(turn % by_load.len().saturating_sub(1).max(1))?))
        };
        Ok(bundles.into_iter().enumerate().filter_map(choose).collect())
    }
}
