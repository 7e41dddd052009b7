//! A client for etcd's v3 gRPC API.

mod failover;
mod health;
mod keys;
mod member;
mod proto;
mod status;
#[cfg(test)]
mod tests;

use std::time::Duration;

use folio_sync::Mutex;

use self::failover::{Attempt, Failover, Failure, Hedge};
use self::health::Health;
use self::keys::KeySpace;
use self::member::Member;
use self::proto::{
    Call, GrantRequest, KeepAliveRequest, RangeRequest, RequestOp, ResponseOp, RevokeRequest,
    TimeToLiveRequest, TxnResponse,
};
use crate::error::Error;
use crate::kv::{Kv, KvError, KvFuture, LeaseId, Op, Reply, Txn};
use crate::options::{EtcdOptions, read_password};

/// A key that is never written. Reading it checks that a member can reach a quorum.
const PROBE_KEY: &str = "probe";

pub(crate) struct Etcd {
    keys: KeySpace,
    members: Vec<Member>,
    failover: Failover,
    probe: RangeRequest,
    /// The ID of the etcd cluster that answered first.
    cluster_id: Mutex<Option<u64>>,
    health: Mutex<Health>,
}

impl Etcd {
    /// Validates the settings, without connecting. Must be called within a tokio runtime.
    pub(crate) fn new(options: &EtcdOptions) -> Result<Self, Error> {
        if options.endpoints.is_empty() {
            return Err(Error::Config("at least one etcd endpoint is required".to_owned()));
        }
        if options
            .credentials
            .as_ref()
            .is_some_and(|(user, password)| user.is_empty() || password.0.is_empty())
        {
            return Err(Error::Config("the etcd user name and password must not be empty".to_owned()));
        }
        if let Some(path) = &options.password_file {
            read_password(path).map_err(Error::Config)?;
        }

        let keys = KeySpace::new(&options.prefix)?;
        let members: Vec<_> =
            options.endpoints.iter().map(|url| Member::new(url, options)).collect::<Result<_, _>>()?;
        Ok(Self {
            failover: Failover::new(members.iter().map(|member| member.url.clone()).collect()),
            probe: keys.get(PROBE_KEY),
            keys,
            members,
            cluster_id: Mutex::default(),
            health: Mutex::default(),
        })
    }

    fn attempt<'a, C: Call>(&'a self, request: &'a C) -> Box<Attempt<'a, C::Response>> {
        Box::new(move |member| {
            Box::pin(async move {
                let response = self.members[member].call(request).await?;
                let header = C::header(&response);
                // Failing over to an unrelated etcd would split the cluster's state.
                if *self.cluster_id.lock().get_or_insert(header.cluster_id) != header.cluster_id {
                    let cause = "it belongs to another etcd cluster; after a restore, restart the broker";
                    return Err(Failure::Uncertain(cause.to_owned()));
                }
                Ok((response, header.raft_term))
            })
        })
    }

    async fn hedged<C: Call>(&self, hedge: Hedge, request: C) -> Result<C::Response, KvError> {
        let result = self.failover.hedged(hedge, &*self.attempt(&request)).await;
        self.health.lock().record(result.as_ref().err(), false);
        result
    }

    async fn read(&self, mut txn: Txn) -> Result<Reply, KvError> {
        // etcd evaluates a transaction without operations locally, which may give a stale result.
        let is_empty = txn.then.is_empty() && txn.otherwise.is_empty();
        if is_empty {
            txn.then.push(Op::Get(PROBE_KEY.to_owned()));
        }
        let request = self.keys.request(txn);
        // Unlike a transaction, a plain range also works while etcd 3.4 is over its quota.
        let response =
            if let ([], [RequestOp { range: Some(range), .. }]) = (&*request.compare, &*request.success) {
                let range = self.hedged(Hedge::READ, range.clone()).await?;
                TxnResponse {
                    header: range.header,
                    succeeded: true,
                    responses: vec![ResponseOp { range: Some(range), txn: None }],
                }
            } else {
                self.hedged(Hedge::READ, request).await?
            };
        let mut reply = self.keys.reply(response);
        if is_empty {
            reply.results.clear();
        }
        Ok(reply)
    }

    async fn write(&self, txn: Txn) -> Result<Reply, KvError> {
        let needs_space = needs_space(&txn);
        let was_alarm_raised = self.health.lock().is_alarm_raised();
        let request = self.keys.request(txn);
        let result = self.failover.write(&*self.attempt(&request), &*self.attempt(&self.probe)).await;
        self.health.lock().record(result.as_ref().err(), needs_space);
        match result {
            Ok(response) => Ok(self.keys.reply(response)),
            // etcd applies the writes that take it over its quota, and still reports them as refused. It has
            // raised the alarm by then, so later writes are refused before they are applied.
            Err(error @ KvError::Full) if !was_alarm_raised => Err(KvError::Unknown(error.to_string())),
            Err(error) => Err(error),
        }
    }
}

fn needs_space(txn: &Txn) -> bool {
    let mut operations = txn.then.iter().chain(&txn.otherwise);
    operations.any(|op| matches!(op, Op::Put(..)) || matches!(op, Op::Txn(nested) if needs_space(nested)))
}

// Lease calls are safe to repeat. A lease that was granted twice has no keys, and expires.
impl Kv for Etcd {
    fn txn(&self, txn: Txn) -> KvFuture<'_, Reply> {
        if txn.is_read_only() { Box::pin(self.read(txn)) } else { Box::pin(self.write(txn)) }
    }

    fn grant(&self, ttl: Duration) -> KvFuture<'_, LeaseId> {
        let ttl = ttl.as_nanos().div_ceil(1_000_000_000).try_into().unwrap_or(i64::MAX);
        Box::pin(async move { Ok(LeaseId(self.hedged(Hedge::LEASE, GrantRequest { ttl }).await?.id)) })
    }

    fn renew(&self, lease: LeaseId) -> KvFuture<'_, ()> {
        Box::pin(async move {
            let response = self.hedged(Hedge::LEASE, KeepAliveRequest { id: lease.0 }).await?;
            if response.ttl > 0 { Ok(()) } else { Err(KvError::NoLease) }
        })
    }

    fn remaining(&self, lease: LeaseId) -> KvFuture<'_, Duration> {
        Box::pin(async move {
            let response = self.hedged(Hedge::LEASE, TimeToLiveRequest { id: lease.0 }).await?;
            response.ttl.try_into().map(Duration::from_secs).map_err(|_| KvError::NoLease)
        })
    }

    fn revoke(&self, lease: LeaseId) -> KvFuture<'_, ()> {
        Box::pin(async move {
            match self.hedged(Hedge::LEASE, RevokeRequest { id: lease.0 }).await {
                Ok(_) | Err(KvError::NoLease) => Ok(()),
                Err(error) => Err(error),
            }
        })
    }
}
