//! A network path to the engines that can be cut, and that delays and loses requests.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use folio_sync::Mutex;
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use crate::builder::{ClusterBuilder, validate};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::identity;
use crate::kv::{KeyValue, Kv, KvError, KvFuture, LeaseId, Op, Reply, Txn};
use crate::log::LogOptions;
use crate::objects::{ObjectError, ObjectFuture, Objects};
use crate::threads::Threads;

/// How long a request takes to fail while its engine is unreachable.
const REFUSAL_TIME: Duration = Duration::from_millis(20);

/// The faults of a link. Rates are per 1,000 requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct Faults {
    /// The state of the random number generator.
    pub(crate) seed: u64,
    /// The maximum delay of a request, and of its reply.
    pub(crate) latency: Duration,
    /// Requests that fail and are never applied.
    pub(crate) lost_requests: u64,
    /// Requests that are applied, and then fail.
    pub(crate) lost_replies: u64,
    /// Requests that fail, and are applied up to `lateness` later.
    pub(crate) late_requests: u64,
    pub(crate) lateness: Duration,
}

impl Faults {
    /// Returns a number in `0..end`, or 0 if `end` is 0.
    fn below(&mut self, end: u64) -> u64 {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.seed >> 33).checked_rem(end).unwrap_or(0)
    }

    fn up_to(&mut self, time: Duration) -> Duration {
        Duration::from_millis(self.below(time.as_millis().try_into().unwrap_or(u64::MAX)))
    }

    fn draw(&mut self) -> Fate {
        let draw = self.below(1_000);
        if draw < self.lost_requests {
            Fate::LostRequest
        } else if draw < self.lost_requests + self.lost_replies {
            Fate::LostReply
        } else if draw < self.lost_requests + self.lost_replies + self.late_requests {
            Fate::Late(self.up_to(self.lateness))
        } else {
            Fate::Answered
        }
    }
}

enum Fate {
    Answered,
    LostRequest,
    LostReply,
    Late(Duration),
}

/// What has been sent over a link.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Requests {
    /// The transactions, and the keys that they have read.
    pub(crate) etcd: usize,
    pub(crate) keys: usize,
    /// The records of managed ledgers among those keys, unless only their names were read.
    pub(crate) records: usize,
    /// The transactions that could write, each of which etcd replicates and syncs.
    pub(crate) commits: usize,
    /// The keys that they have put, and the size of those keys and their values.
    pub(crate) written_keys: usize,
    pub(crate) written_bytes: usize,
    /// The downloads, and the names that listings have returned.
    pub(crate) gets: usize,
    pub(crate) listed: usize,
}

impl Requests {
    /// Counts what a transaction has read and written, including its nested ones.
    fn add(&mut self, txn: &Txn, reply: &Reply) {
        let is_record = |found: &&KeyValue| found.key.starts_with("m/ledgers/") && !found.value.is_empty();
        self.keys += reply.results.iter().map(Vec::len).sum::<usize>();
        self.records += reply.results.iter().flatten().filter(is_record).count();

        let mut nested = reply.nested.iter();
        for op in if reply.succeeded { &txn.then } else { &txn.otherwise } {
            if let Op::Put(key, value, _) = op {
                self.written_keys += 1;
                self.written_bytes += key.len() + value.len();
            } else if let Op::Txn(txn) = op
                && let Some(reply) = nested.next()
            {
                self.add(txn, reply);
            }
        }
    }
}

#[derive(Default)]
struct State {
    requests: Requests,
    is_etcd_cut: bool,
    is_bucket_cut: bool,
    faults: Faults,
}

/// One broker's network path to [`MemoryEngines`](super::MemoryEngines). Clones control the same path.
#[derive(Clone)]
pub struct Link {
    kv: Arc<dyn Kv>,
    objects: Arc<dyn Objects>,
    state: Arc<Mutex<State>>,
}

impl Link {
    pub(crate) fn new(kv: Arc<dyn Kv>, objects: Arc<dyn Objects>) -> Self {
        Self { kv, objects, state: Arc::default() }
    }

    /// Connects a cluster that uploads after 2 ms and collects garbage every second.
    ///
    /// # Errors
    /// Fails if a thread cannot be started.
    pub fn connect(&self) -> Result<Cluster, Error> {
        let options = LogOptions {
            flush_interval: Duration::from_millis(2),
            collect_interval: Duration::from_secs(1),
            ..LogOptions::default()
        };
        Ok(self.connect_with(Threads::start()?, options))
    }

    /// Like [`connect`](Self::connect), with the log settings of `builder`. Its addresses are not used.
    ///
    /// # Errors
    /// Fails if a setting is invalid or a thread cannot be started.
    pub fn connect_like(&self, builder: ClusterBuilder) -> Result<Cluster, Error> {
        validate(&builder.log)?;
        let threads = Threads::start()?;

        // Etcd is copied to the bucket only once it names its cluster.
        let kv = Arc::clone(&self.kv);
        let name = Op::Put(identity::NAME.to_owned(), identity::encode(&"0".repeat(32)), None);
        threads.handle.spawn(async move { kv.txn(Txn::always(vec![name])).await });

        Ok(self.connect_with(threads, builder.log))
    }

    pub(crate) fn connect_with(&self, threads: Threads, options: LogOptions) -> Cluster {
        Cluster::start(threads, Arc::new(self.clone()), Arc::new(self.clone()), options)
    }

    /// Sets whether requests reach etcd. If not, they fail.
    pub fn set_etcd_reachable(&self, is_reachable: bool) {
        self.state.lock().is_etcd_cut = !is_reachable;
    }

    /// Sets whether requests reach the bucket. If not, they fail.
    pub fn set_bucket_reachable(&self, is_reachable: bool) {
        self.state.lock().is_bucket_cut = !is_reachable;
    }

    #[cfg(test)]
    pub(crate) fn set_faults(&self, faults: Faults) {
        self.state.lock().faults = faults;
    }

    /// Returns the requests since the last call.
    #[cfg(test)]
    pub(crate) fn requests(&self) -> Requests {
        std::mem::take(&mut self.state.lock().requests)
    }

    /// Sends a request. Returns `None` if no reply arrives.
    async fn send<T: Send + 'static>(&self, request: BoxFuture<'static, T>) -> Option<T> {
        let (fate, there, back) = {
            let faults = &mut self.state.lock().faults;
            (faults.draw(), faults.up_to(faults.latency), faults.up_to(faults.latency))
        };
        delay(there).await;
        let reply = match fate {
            Fate::Answered => Some(request.await),
            Fate::LostRequest => None,
            Fate::LostReply => {
                let _lost = request.await;
                None
            }
            Fate::Late(lateness) => {
                tokio::spawn(async move {
                    sleep(lateness).await;
                    request.await
                });
                None
            }
        };
        delay(back).await;
        reply
    }

    fn call_kv<T: Send + 'static>(
        &self,
        call: impl for<'a> FnOnce(&'a dyn Kv) -> KvFuture<'a, T> + Send + 'static,
    ) -> KvFuture<'_, T> {
        let kv = Arc::clone(&self.kv);
        Box::pin(async move {
            if self.state.lock().is_etcd_cut {
                sleep(REFUSAL_TIME).await;
                return Err(KvError::Unavailable("the link is cut".to_owned()));
            }
            let reply = self.send(Box::pin(async move { call(&*kv).await })).await;
            reply.unwrap_or_else(|| Err(KvError::Unknown("injected fault".to_owned())))
        })
    }

    fn call_objects<T: Send + 'static>(
        &self,
        call: impl for<'a> FnOnce(&'a dyn Objects) -> ObjectFuture<'a, T> + Send + 'static,
    ) -> ObjectFuture<'_, T> {
        let objects = Arc::clone(&self.objects);
        Box::pin(async move {
            if self.state.lock().is_bucket_cut {
                sleep(REFUSAL_TIME).await;
                return Err(ObjectError::Failed("the link is cut".to_owned()));
            }
            let reply = self.send(Box::pin(async move { call(&*objects).await })).await;
            reply.unwrap_or_else(|| Err(ObjectError::Failed("injected fault".to_owned())))
        })
    }
}

/// Sleeps, but unlike [`sleep`] does not wait for the next tick if `time` is 0.
async fn delay(time: Duration) {
    if !time.is_zero() {
        sleep(time).await;
    }
}

impl Kv for Link {
    fn txn(&self, txn: Txn) -> KvFuture<'_, Reply> {
        Box::pin(async {
            let sent = txn.clone();
            let reply = self.call_kv(|kv| kv.txn(txn)).await?;
            let requests = &mut self.state.lock().requests;
            requests.commits += usize::from(!sent.is_read_only());
            requests.etcd += 1;
            requests.add(&sent, &reply);
            Ok(reply)
        })
    }

    fn grant(&self, ttl: Duration) -> KvFuture<'_, LeaseId> {
        self.call_kv(move |kv| kv.grant(ttl))
    }

    fn renew(&self, lease: LeaseId) -> KvFuture<'_, ()> {
        self.call_kv(move |kv| kv.renew(lease))
    }

    fn remaining(&self, lease: LeaseId) -> KvFuture<'_, Duration> {
        self.call_kv(move |kv| kv.remaining(lease))
    }

    fn revoke(&self, lease: LeaseId) -> KvFuture<'_, ()> {
        self.call_kv(move |kv| kv.revoke(lease))
    }
}

impl Objects for Link {
    fn put(&self, name: &str, contents: Bytes) -> ObjectFuture<'_, ()> {
        let name = name.to_owned();
        self.call_objects(move |objects| objects.put(&name, contents))
    }

    fn get(&self, name: &str, range: Range<u64>) -> ObjectFuture<'_, Bytes> {
        let name = name.to_owned();
        self.state.lock().requests.gets += 1;
        self.call_objects(move |objects| objects.get(&name, range))
    }

    fn exists(&self, name: &str) -> ObjectFuture<'_, bool> {
        let name = name.to_owned();
        self.call_objects(move |objects| objects.exists(&name))
    }

    fn delete(&self, names: Vec<String>) -> ObjectFuture<'_, ()> {
        self.call_objects(|objects| objects.delete(names))
    }

    fn list(&self, folder: &str) -> ObjectFuture<'_, Vec<String>> {
        let folder = folder.to_owned();
        Box::pin(async {
            let names = self.call_objects(move |objects| objects.list(&folder)).await?;
            self.state.lock().requests.listed += names.len();
            Ok(names)
        })
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link").finish_non_exhaustive()
    }
}
