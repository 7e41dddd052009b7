//! Reserves an empty cluster for the import of one source, and releases it to the brokers.
//!
//! Meanwhile, the [identity] names the source instead of a format, so brokers and repairs of all
//! releases refuse it. The marker has the same record, in case etcd is lost. etcd is claimed first and released last.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::identity::{self, Engines, ID_FIELD, IMPORTING_FIELD, NAME, Place, REPAIRING, ROWS, field};
use crate::kv::{Compare, Kv, Op, Range, Txn};
use crate::log::{ALIVE, check_current};
use crate::metadata::{self, LOCATION_KEY, is_transient, transient_key};
use crate::objects::Objects;
use crate::repair::{LEASE_POLL_INTERVAL, LEASE_WAIT, call_roll};

/// Starts the line of etcd's identity that names the source of a complete import.
const IMPORTED_FIELD: &str = "imported=";
/// The number of keys that are read to tell whether a prefix is in use. There are far fewer transient keys.
const SAMPLE_KEYS: usize = 100;
const OTHER_PREFIXES: &str = "use an empty storage prefix and an empty `etcdPrefix`";

pub(super) fn position_key() -> String {
    transient_key("import")
}

/// Returns the objects of the cluster with the given ID.
type Folder = Box<dyn Fn(&str) -> Arc<dyn Objects> + Send + Sync>;

/// The engines of a cluster that may not exist yet.
pub(crate) struct Site {
    pub(crate) kv: Arc<dyn Kv>,
    pub(crate) bucket: Arc<dyn Objects>,
    pub(crate) folder: Folder,
    pub(crate) storage: String,
    pub(crate) etcd_prefix: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Missing,
    /// Brokers have created the cluster, but have stored nothing.
    Unused,
    /// An import of the same source has begun.
    Importing,
    /// An import of another source has claimed the cluster, but has stored nothing.
    Abandoned,
}

/// A cluster that can be claimed.
pub(super) struct Found {
    pub(super) state: State,
    id: String,
    /// Holds while nothing else has created or claimed the cluster.
    is_unchanged: Compare,
}

pub(super) struct Claim {
    pub(super) id: String,
    /// The revision of the identity in etcd.
    pub(super) revision: i64,
    source: String,
}

impl Site {
    fn place(&self) -> Place<'_> {
        Place { storage: self.storage.clone(), etcd_prefix: &self.etcd_prefix }
    }

    fn engines(&self) -> Engines<'_> {
        Engines { kv: &*self.kv, objects: &*self.bucket, place: self.place() }
    }

    /// Returns `true` if a key starts with `prefix`, and is neither transient nor the record of the bucket.
    async fn has_keys(&self, prefix: &str) -> Result<bool, Error> {
        let range =
            Range { prefix: prefix.to_owned(), limit: SAMPLE_KEYS, keys_only: true, ..Range::default() };
        let keys = self.engines().txn("read", Txn::always(vec![Op::Range(range)])).await?.take(0);

        let is_location = |key: &str| key.strip_prefix(metadata::PREFIX) == Some(LOCATION_KEY);
        Ok(keys.iter().any(|found| !is_transient(&found.key) && !is_location(&found.key)))
    }

    /// Fails unless `source` can be imported. Writes nothing.
    pub(super) async fn examine(&self, source: &str) -> Result<Found, Error> {
        let engines = self.engines();
        let stored = engines.txn("read", Txn::always(vec![Op::Get(NAME.to_owned())])).await?.take_one(0);
        let marker = engines.read_object(NAME).await?;

        let Some(stored) = stored else {
            self.check_missing(marker.is_some()).await?;
            let is_unchanged = Compare::NoKeys(String::new());
            return Ok(Found { state: State::Missing, id: identity::random_id()?, is_unchanged });
        };
        let is_unchanged = Compare::Revision(NAME.to_owned(), stored.revision);

        let found = match field(&stored.value, IMPORTING_FIELD).zip(field(&stored.value, ID_FIELD)) {
            Some((begun, id)) if begun != source => {
                self.check_abandoned().await?;
                self.check_interrupted(&id, marker).await?;
                Found { state: State::Abandoned, id, is_unchanged }
            }
            Some((_, id)) => {
                self.check_interrupted(&id, marker).await?;
                Found { state: State::Importing, id, is_unchanged }
            }
            None => {
                let id = identity::of_bucket(&*self.kv, &*self.bucket, self.place()).await?;
                if field(&stored.value, IMPORTED_FIELD).as_deref() == Some(source) {
                    let problem = "the cluster is not empty: the import of this source is already complete";
                    return Err(Error::Mismatch(problem.to_owned()));
                }
                self.check_unused().await?;
                Found { state: State::Unused, id, is_unchanged }
            }
        };

        // An etcd that was restored from an early snapshot only looks empty or unfinished.
        check_current(&*self.kv, (self.folder)(&found.id), false).await?;
        Ok(found)
    }

    /// Checks that both engines can be written, so that a missing permission does not leave the cluster claimed.
    pub(super) async fn check_access(&self) -> Result<(), Error> {
        let engines = self.engines();
        engines.check_etcd_access().await?;

        let probe = format!("probe.{}", identity::random_id()?);
        engines.bucket("write to", self.bucket.put(&probe, Bytes::new())).await?;
        engines.bucket("delete from", self.bucket.delete(vec![probe])).await?;
        engines.bucket("list", self.bucket.list("")).await.map(drop)
    }

    async fn check_abandoned(&self) -> Result<(), Error> {
        let txn = Txn { when: is_empty(), ..Txn::default() };
        if self.engines().txn("read", txn).await?.succeeded {
            return Ok(());
        }

        Err(Error::Mismatch(format!(
            "the cluster has an unfinished import of another source, or the source has changed since; resume it with \
             the original source and release, or {OTHER_PREFIXES}"
        )))
    }

    async fn check_missing(&self, has_marker: bool) -> Result<(), Error> {
        let Self { storage, etcd_prefix, .. } = self;
        let problem = if has_marker {
            format!("{storage} is not empty, but etcd has no cluster under {etcd_prefix}")
        } else if self.has_keys("").await? {
            format!("etcd is not empty under {etcd_prefix}, but has no key `{NAME}`")
        } else {
            return Ok(());
        };
        Err(Error::Mismatch(format!("{problem}; check the etcd settings, or {OTHER_PREFIXES}")))
    }

    async fn check_unused(&self) -> Result<(), Error> {
        for prefix in [metadata::PREFIX, ROWS, REPAIRING] {
            if self.has_keys(prefix).await? {
                return Err(Error::Mismatch(format!(
                    "the cluster is not empty: it has stored topics or settings; {OTHER_PREFIXES}"
                )));
            }
        }

        if self.has_keys(ALIVE).await? {
            let problem = "a broker is running, or was killed in the last 15 seconds; stop all brokers first";
            return Err(Error::Config(problem.to_owned()));
        }
        Ok(())
    }

    /// Checks that the bucket belongs to the import of cluster `id`, and waits for the lease of a killed attempt.
    async fn check_interrupted(&self, id: &str, marker: Option<Bytes>) -> Result<(), Error> {
        let is_same_bucket = match marker {
            Some(marker) => field(&marker, ID_FIELD).as_deref() == Some(id),
            // The attempt may have ended before it wrote the marker, and so before any ledger.
            None => !self.has_keys(ROWS).await?,
        };
        if !is_same_bucket {
            let Self { storage, etcd_prefix, .. } = self;
            return Err(Error::Mismatch(format!(
                "etcd has an unfinished import under {etcd_prefix}, but not into {storage}; check the storage URL and \
                 the S3 endpoint"
            )));
        }

        let deadline = Instant::now() + LEASE_WAIT;
        while self.has_keys(ALIVE).await? {
            if Instant::now() >= deadline {
                return Err(Error::Config("another import is running".to_owned()));
            }
            sleep(LEASE_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Keeps all other processes from using the cluster, including earlier attempts.
    pub(super) async fn claim(&self, source: String) -> Result<Claim, Error> {
        let Found { state, id, is_unchanged } = self.examine(&source).await?;
        let record = Bytes::from(format!("{IMPORTING_FIELD}{source}\n{ID_FIELD}{id}\n"));

        let mut when = vec![is_unchanged, Compare::NoKeys(ALIVE.to_owned())];
        if state == State::Abandoned {
            when.extend(is_empty());
        }
        let revision = self.write_if(when, vec![put_identity(record.clone())]).await?;

        if state == State::Unused
            && let Err(error) = self.check_no_broker_was_starting(&id).await
        {
            let when = vec![Compare::Revision(NAME.to_owned(), revision)];
            self.write_if(when, vec![put_identity(identity::encode(&id))]).await?;
            return Err(error);
        }

        self.engines().bucket("write to", self.bucket.put(NAME, record)).await?;
        self.undo_late_marker(&id).await?;
        Ok(Claim { id, revision, source })
    }

    /// Restores the ordinary marker, and fails, if another attempt has finished. The bucket cannot fence a late PUT.
    async fn undo_late_marker(&self, id: &str) -> Result<(), Error> {
        let engines = self.engines();
        let stored = engines.txn("read", Txn::always(vec![Op::Get(NAME.to_owned())])).await?.take_one(0);

        let record = identity::encode(id);
        if stored.is_some_and(|stored| stored.value.starts_with(&record)) {
            engines.bucket("write to", self.bucket.put(NAME, record)).await?;
            return Err(Error::Config("another import has taken over, and is complete".to_owned()));
        }
        Ok(())
    }

    /// Fails if a broker has read the identity just before the claim, and has registered just after it.
    async fn check_no_broker_was_starting(&self, id: &str) -> Result<(), Error> {
        call_roll(&*(self.folder)(id)).await?;
        self.check_unused().await
    }

    /// Stores the identity on which brokers can start.
    pub(super) async fn release(&self, claim: Claim) -> Result<(), Error> {
        let record = identity::encode(&claim.id);
        self.engines().bucket("write to", self.bucket.put(NAME, record.clone())).await?;

        let source_line = format!("{IMPORTED_FIELD}{}\n", claim.source);
        let then = vec![
            put_identity([&record, source_line.as_bytes()].concat().into()),
            Op::Delete(format!("{}{}", metadata::PREFIX, position_key())),
        ];
        self.write_if(vec![Compare::Revision(NAME.to_owned(), claim.revision)], then).await.map(drop)
    }

    /// Applies `then`, and returns its revision. Fails unless `when` holds.
    async fn write_if(&self, when: Vec<Compare>, then: Vec<Op>) -> Result<i64, Error> {
        let reply = self.kv.txn(Txn { when, then, otherwise: Vec::new() }).await?;
        if !reply.succeeded {
            return Err(Error::Config("a broker or another import has started on the cluster".to_owned()));
        }
        Ok(reply.revision)
    }
}

/// Returns the comparisons that hold while the cluster has no ledger and no metadata.
fn is_empty() -> Vec<Compare> {
    vec![Compare::NoKeys(ROWS.to_owned()), Compare::NoKeys(metadata::PREFIX.to_owned())]
}

fn put_identity(record: Bytes) -> Op {
    Op::Put(NAME.to_owned(), record, None)
}
