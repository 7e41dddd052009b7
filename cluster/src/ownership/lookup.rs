//! Finds the owner of a bundle, and claims a free one.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::bundle::Bundle;
use super::record::{Claim, Member, OwnerRecord, broker_key, encode, owner_key};
use super::{Owner, Shared};
use crate::error::Error;
use crate::kv::{Compare, KvError, LeaseId, Op, Txn};

/// How long a lookup waits for an owner. It outlasts the default lease, but not the timeouts of clients.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_millis(320);
/// How long the remaining time of a lease is reused.
const SHARED_TIME: Duration = Duration::from_millis(100);
/// The number of times that `acquire` tries to claim a bundle while the brokers keep changing.
const CLAIM_ATTEMPTS: usize = 3;

/// Returns `true` if a lease that has `remaining` left, in whole seconds, has missed several renewals.
fn is_overdue(remaining: Duration, lease_time: Duration) -> bool {
    remaining + Duration::from_secs(1) <= lease_time * 3 / 5
}

impl Shared {
    pub(super) async fn lookup(&self, bundle: Bundle) -> Result<Owner, Error> {
        let found = timeout(LOOKUP_TIMEOUT, async {
            let mut pause = MIN_PAUSE;
            loop {
                if let Some(owner) = self.live_owner(bundle).await? {
                    return Ok(owner);
                }
                sleep(pause).await;
                pause = MAX_PAUSE.min(2 * pause);
            }
        });
        found.await.unwrap_or_else(|_| {
            Err(Error::Etcd(format!(
                "the topic has no owner after {LOOKUP_TIMEOUT:?}: it is moving, its broker has stopped \
                 responding, or etcd is slow"
            )))
        })
    }

    pub(super) async fn acquire(&self, bundle: Bundle) -> Result<bool, Error> {
        let Some(lease) = self.state.lock().lease() else { return Ok(false) };
        for _ in 0..CLAIM_ATTEMPTS {
            match self.claim(bundle, Some(lease)).await? {
                Claimed::By(claim) => return Ok(self.state.lock().adopt(claim)),
                Claimed::NotWanted => break,
                Claimed::Interrupted => {}
            }
        }
        Ok(false)
    }

    /// Returns the owner of `bundle`, or `None` if the caller should wait for one.
    async fn live_owner(&self, bundle: Bundle) -> Result<Option<Owner>, Error> {
        let Claimed::By(claim) = self.claim(bundle, None).await? else { return Ok(None) };
        if self.state.lock().adopt(claim) {
            return Ok(Some(Owner::This));
        }
        if claim.record.is_moving {
            return Ok(None);
        }
        let key = broker_key(claim.lease);
        let (found, remaining) = match tokio::try_join!(self.kv.get(&key), self.remaining(claim.lease)) {
            Ok((Some(found), remaining)) => (found, remaining),
            // The owner is leaving, or has just left.
            Ok((None, _)) | Err(KvError::NoLease) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let record = Member::decode(&found)?.record;
        let is_own = self.state.lock().address.as_ref() == Some(&record.address);
        // A client that is sent to a dead broker doubles its backoff, and so overshoots the lease's end.
        Ok((!is_own && !is_overdue(remaining, record.lease_time())).then_some(Owner::Other(record.address)))
    }

    /// Returns the time until a lease expires. The lookups of thousands of topics share their requests.
    async fn remaining(&self, lease: LeaseId) -> Result<Duration, KvError> {
        let period = self.started_at.elapsed().as_millis() / SHARED_TIME.as_millis();
        self.remaining.get_or_insert_async(&(lease, period), self.kv.remaining(lease)).await
    }

    /// Reads the claim on `bundle`. A free bundle is claimed for the preferred broker, if `only` allows it.
    async fn claim(&self, bundle: Bundle, only: Option<LeaseId>) -> Result<Claimed, Error> {
        let key = owner_key(bundle);
        if let Some(found) = self.kv.get(&key).await? {
            return Claim::decode(&found).map(Claimed::By);
        }
        let members = Member::read_all(&*self.kv).await?;
        let preferred = bundle.preferred(&members);
        let Some(member) = preferred.filter(|member| only.is_none_or(|lease| lease == member.lease)) else {
            return Ok(Claimed::NotWanted);
        };
        let record = OwnerRecord::default();
        let txn = Txn {
            when: vec![
                Compare::Revision(key.clone(), 0),
                Compare::Revision(broker_key(member.lease), member.revision),
            ],
            then: vec![Op::Put(key.clone(), encode(&record), Some(member.lease))],
            otherwise: vec![Op::Get(key)],
        };
        let mut reply = match self.kv.txn(txn).await {
            Err(KvError::NoLease) => return Ok(Claimed::Interrupted),
            reply => reply?,
        };
        if reply.succeeded {
            let claim = Claim { bundle, lease: member.lease, revision: reply.revision, record };
            return Ok(Claimed::By(claim));
        }
        reply.take_one(0).map_or(Ok(Claimed::Interrupted), |found| Claim::decode(&found).map(Claimed::By))
    }
}

enum Claimed {
    By(Claim),
    /// The bundle is free, and there is no broker to claim it for.
    NotWanted,
    /// The bundle is free, and the preferred broker's key has changed since it was read.
    Interrupted,
}
