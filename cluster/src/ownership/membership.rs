//! Joins a cluster, renews the broker's lease, rejoins after losing it, and leaves.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::oneshot;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout};

use super::host::{TopicHost, Unloading};
use super::record::{BrokerRecord, Member, View, announce_change, broker_key, encode};
use super::{Ownership, Shared};
use crate::error::Error;
use crate::kv::{KvError, LeaseId, Op, Txn};
use crate::threads::Threads;

const DEFAULT_LEASE: Duration = Duration::from_secs(5);
const MAX_LEASE: Duration = Duration::from_secs(600);
/// The maximum time between two renewals, and between two reads of the live brokers.
const MAX_INTERVAL: Duration = Duration::from_millis(500);
const MAX_STALL: Duration = Duration::from_secs(30);
/// How much longer than its time a lease can last, because a new etcd leader extends it.
const LEASE_GRACE: Duration = Duration::from_secs(5);

/// The settings with which a broker [joins](Ownership::join) a cluster.
#[derive(Clone, Debug)]
#[must_use]
pub struct JoinOptions {
    address: String,
    cluster_name: String,
    lease: Duration,
    sheds_load: bool,
}

impl JoinOptions {
    /// Creates the options of the broker that lookups report as `address`.
    ///
    /// The address can be any text that no other live broker uses. It also decides which topics the broker
    /// gets, so it should stay the same across restarts.
    pub fn new(address: impl Into<String>) -> Self {
        Self { address: address.into(), cluster_name: String::new(), lease: DEFAULT_LEASE, sheds_load: true }
    }

    /// Sets a name that all live brokers must agree on. Defaults to the empty name.
    pub fn cluster_name(self, name: impl Into<String>) -> Self {
        Self { cluster_name: name.into(), ..self }
    }

    /// Sets how long the broker keeps its topics without reaching etcd. Defaults to 5 seconds.
    ///
    /// Must be a whole number of seconds from 1 to 600. The topics of a dead broker are unavailable for this
    /// time. A lease that is shorter than an etcd election makes all brokers lose their topics during one.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Sets whether the broker transfers topics to others if it is much busier. Defaults to `true`.
    ///
    /// It does so once its [load](TopicHost::loads) has for 30 seconds exceeded another's by half, and by 200.
    pub fn shed_load(self, sheds_load: bool) -> Self {
        Self { sheds_load, ..self }
    }
}

/// Keeps a broker in its cluster. If it is dropped, the broker's topics move once its lease has expired.
#[must_use = "the broker stops owning topics when this is dropped"]
pub struct Membership {
    leave: oneshot::Sender<()>,
    left: oneshot::Receiver<Result<(), Error>>,
    _threads: Arc<Threads>,
}

impl Membership {
    /// Unloads all topics and ends the lease, so that the other brokers can open them at once.
    ///
    /// # Errors
    /// Fails if etcd is unavailable, if the state of a topic could not be stored, or if unloading makes no
    /// progress for twice the lease time, or 30 seconds if that is less. The broker owns nothing afterwards
    /// in any case.
    pub async fn leave(self) -> Result<(), Error> {
        let Self { leave, left, _threads } = self;
        let _already_stopped = leave.send(());
        left.await.unwrap_or_else(|_| Err(Error::Stopped("the cluster has stopped".to_owned())))
    }
}

impl fmt::Debug for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Membership").finish_non_exhaustive()
    }
}

impl Ownership {
    /// Makes `host` one of the brokers that topics are assigned to.
    ///
    /// From then on, topics are unloaded from `host` when they should move to a new broker. If the lease
    /// cannot be renewed in time, all topics are unloaded, and the broker joins again when etcd is back. The
    /// same happens while it cannot write to the bucket, unless no other broker can.
    ///
    /// If a broker with the same address has died, this waits until its lease has expired.
    ///
    /// # Errors
    /// Fails if etcd is unavailable, if the options are invalid, if a live broker has the same address or
    /// another cluster name, or if this has already been called.
    pub async fn join(&self, options: JoinOptions, host: impl TopicHost) -> Result<Membership, Error> {
        let JoinOptions { address, cluster_name, lease, sheds_load } = options;
        if lease.is_zero() || lease > MAX_LEASE || lease.subsec_nanos() > 0 {
            let max = MAX_LEASE.as_secs();
            return Err(Error::Config(format!(
                "the lease must be a whole number of seconds from 1 to {max}"
            )));
        }
        {
            let mut state = self.shared.state.lock();
            if state.address.is_some() {
                return Err(Error::Config("each `Ownership` can join only once".to_owned()));
            }
            state.address = Some(address.clone());
        }
        let record =
            BrokerRecord { address, cluster_name, lease_seconds: lease.as_secs(), can_transfer: true };
        let task = Task { shared: Arc::clone(&self.shared), host, record, sheds_load };
        let ((leave, asked_to_leave), (report, left)) = (oneshot::channel(), oneshot::channel());
        let joined = self.threads.run(async move {
            let granted = task.register().await.inspect_err(|_| task.shared.state.lock().address = None)?;
            tokio::spawn(async move {
                let result = task.run(granted, asked_to_leave).await;
                task.shared.state.lock().end_session();
                drop(task);
                let _nobody_waits = report.send(result);
            });
            Ok(())
        });
        joined.await.map(|()| Membership { leave, left, _threads: Arc::clone(&self.threads) })
    }
}

/// A lease, and the earliest time at which it may expire.
type Lease = (LeaseId, Instant);

/// The background work of one member.
pub(super) struct Task<H> {
    pub(super) shared: Arc<Shared>,
    pub(super) host: H,
    pub(super) record: BrokerRecord,
    pub(super) sheds_load: bool,
}

impl<H: TopicHost> Task<H> {
    pub(super) fn interval(&self) -> Duration {
        MAX_INTERVAL.min(self.record.lease_time() / 10)
    }

    /// Returns how long unloading may go without progress before the topics are given up.
    pub(super) fn stall_limit(&self) -> Duration {
        MAX_STALL.min(2 * self.record.lease_time())
    }

    async fn run(&self, mut lease: Lease, mut stop: oneshot::Receiver<()>) -> Result<(), Error> {
        loop {
            let mut lacks_bucket = false;
            let cause = {
                let mut renewing = pin!(self.renew(lease));
                let lost = tokio::select! {
                    biased;
                    cause = &mut renewing => Ok(cause),
                    asked = &mut stop => Err(asked),
                    cause = self.follow_members(lease.0) => Ok(cause),
                    cause = self.watch_bucket(lease.0) => {
                        lacks_bucket = true;
                        Ok(cause)
                    }
                    never = self.rebalance(lease.0) => match never {},
                    never = self.shed(lease.0) => match never {},
                };
                match lost {
                    Ok(cause) => cause,
                    Err(Ok(())) => {
                        return tokio::select! {
                            biased;
                            unloaded = self.resign(lease.0) => unloaded.and(self.revoke(lease.0).await),
                            cause = renewing => Err(Error::Etcd(format!("the lease was lost: {cause}"))),
                        };
                    }
                    Err(Err(_membership_was_dropped)) => {
                        self.abandon_topics();
                        return Ok(());
                    }
                }
            };
            tracing::warn!(
                cause,
                "this broker has lost its lease, and closes its topics until it can rejoin"
            );
            self.abandon_topics();
            self.host.lease_lost();
            lease = tokio::select! {
                lease = self.rejoin(lease.0, lacks_bucket) => lease,
                _ = &mut stop => return Err(Error::Etcd(format!("the lease was lost: {cause}"))),
            };
            tracing::warn!("this broker has rejoined its cluster");
        }
    }

    /// Stops owning all topics, and starts unloading them.
    fn abandon_topics(&self) -> Unloading {
        self.shared.state.lock().end_session();
        Unloading::start(&self.host, |_| true)
    }

    /// Unloads all topics, and deletes this broker's key, so that it gets no more and lookups wait for them.
    async fn resign(&self, lease: LeaseId) -> Result<(), Error> {
        self.shared.state.lock().end_session();
        // If this fails, clients are sent here until the lease has ended, and retry.
        let _deleted = self.shared.kv.txn(Txn::always(vec![Op::Delete(broker_key(lease))])).await;
        self.abandon_topics().finish(self.stall_limit()).await
    }

    /// Ends `lease`. Retries for a while, because otherwise the topics stay unavailable until it expires.
    async fn revoke(&self, lease: LeaseId) -> Result<(), Error> {
        let mut last_error = KvError::Unknown("the lease could not be ended in time".to_owned());
        let revoked = timeout(self.stall_limit() / 2, async {
            while let Err(error) = self.shared.kv.revoke(lease).await {
                last_error = error;
                sleep(self.interval()).await;
            }
        });
        revoked.await.map_err(|_| last_error.into())
    }

    /// Renews the lease until it is lost, and returns the cause.
    async fn renew(&self, (lease, mut deadline): Lease) -> String {
        let mut ticks = interval(self.interval());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Renewals overlap, so that one that is sent to a dead etcd server does not hold up the next.
        let mut renewals = FuturesUnordered::new();
        let mut cause = "etcd did not answer in time, or this process was paused".to_owned();
        loop {
            tokio::select! {
                biased;
                () = sleep_until(deadline) => return cause,
                Some((sent_at, renewed)) = renewals.next() => match renewed {
                    Ok(()) => {
                        // etcd restarted the lease's time at some point after the request was sent.
                        deadline = deadline.max(sent_at + self.record.lease_time());
                        self.shared.state.lock().set_deadline(deadline);
                    }
                    Err(error @ KvError::NoLease) => return error.to_string(),
                    Err(error) => cause = error.to_string(),
                },
                _ = ticks.tick() => {
                    renewals.push(async move { (Instant::now(), self.shared.kv.renew(lease).await) });
                }
            }
        }
    }

    /// Keeps the list of live brokers up to date until this one is not among them, and returns the cause.
    async fn follow_members(&self, lease: LeaseId) -> String {
        loop {
            sleep(self.interval()).await;
            match View::read_after(&*self.shared.kv, Vec::new()).await {
                Ok(view) if view.members.iter().any(|member| member.lease == lease) => {
                    self.shared.state.lock().set_view(view);
                }
                Ok(_) => return "etcd no longer has this broker's key".to_owned(),
                Err(error) => tracing::debug!(%error, "cannot read the live brokers"),
            }
        }
    }

    async fn rejoin(&self, previous: LeaseId, lacks_bucket: bool) -> Lease {
        let mut reported = None;
        loop {
            // The previous lease may still run, and would keep its bundles unavailable.
            let joined = async {
                self.shared.kv.revoke(previous).await?;
                if lacks_bucket {
                    self.wait_for_bucket().await;
                }
                self.register().await
            };
            match joined.await {
                Ok(lease) => return lease,
                Err(error) if reported.as_ref() == Some(&error) => {}
                Err(error) => {
                    tracing::warn!(error = %reported.insert(error), "cannot rejoin the cluster yet");
                }
            }
            sleep(self.interval()).await;
        }
    }

    /// Gets a lease, stores this broker's key, and starts a session.
    async fn register(&self) -> Result<Lease, Error> {
        self.wait_for_predecessor().await?;
        let (kv, lease_time) = (&*self.shared.kv, self.record.lease_time());
        let deadline = Instant::now() + lease_time;
        let lease = kv.grant(lease_time).await?;
        let registered = async {
            let put = Op::Put(broker_key(lease), encode(&self.record), Some(lease));
            let view = View::read_after(kv, vec![put, announce_change()]).await?;
            view.members
                .iter()
                .filter(|other| other.lease != lease)
                .try_for_each(|other| self.check(other))?;
            Ok(view)
        };
        match registered.await {
            Ok(view) => self.shared.state.lock().start_session(lease, deadline, view),
            Err(error) => {
                let _expires_otherwise = kv.revoke(lease).await;
                return Err(error);
            }
        }
        Ok((lease, deadline))
    }

    /// Waits until the brokers that conflict with this one have expired. Fails if one of them is alive.
    async fn wait_for_predecessor(&self) -> Result<(), Error> {
        let started = Instant::now();
        loop {
            let members = Member::read_all(&*self.shared.kv).await?;
            let conflict = members.iter().find_map(|other| Some((other, self.check(other).err()?)));
            let Some((other, error)) = conflict else { return Ok(()) };
            if other.record.address != self.record.address
                || started.elapsed() > other.record.lease_time() + LEASE_GRACE
            {
                return Err(error);
            }
            sleep(self.interval()).await;
        }
    }

    /// Fails if this broker and `other` cannot both be members.
    fn check(&self, other: &Member) -> Result<(), Error> {
        let (own, other) = (&self.record, &other.record);
        if other.address == own.address {
            Err(Error::Config(format!("another live broker has the same address: {}", own.address)))
        } else if other.cluster_name != own.cluster_name {
            Err(Error::Config(format!(
                "the cluster name is {:?}, but the live brokers use {:?}",
                own.cluster_name, other.cluster_name
            )))
        } else {
            Ok(())
        }
    }
}
