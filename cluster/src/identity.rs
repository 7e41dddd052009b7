//! Checks that etcd and the bucket belong to the same cluster, and creates the cluster on its first start.
//!
//! The etcd key `cluster` and the object `cluster` (the *marker*) hold the same record: the format version and a
//! random ID. All other objects are in the folder named by the ID, so a cluster never deletes those of another.
//!
//! A first start takes four steps, and needs no conditional PUT:
//! 1. Choose an ID, and write the *claim* object `cluster.<id>`.
//! 2. Create the etcd key if there is none. This chooses one of several brokers that start at once.
//! 3. Write the marker.
//! 4. Delete the claim.
//!
//! Any broker that finds the key and its claim continues with step 3. The claim distinguishes an interrupted
//! first start from a wrong or emptied bucket.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join;
use tokio::time::timeout;

use crate::error::Error;
use crate::kv::{Compare, Kv, KvError, Op, Reply, Txn};
use crate::objects::{ObjectError, ObjectFuture, Objects};

/// The name of the etcd key and of the marker.
pub(crate) const NAME: &str = "cluster";
/// The key that exists from the start of a repair until it has succeeded.
pub(crate) const REPAIRING: &str = "repairing";
/// The prefix of the keys that show a cluster which is in use.
pub(crate) const ROWS: &str = "ledger/";
pub(crate) const ID_FIELD: &str = "id=";
/// Starts the line that a record has instead of its format while an [import](crate::import) is unfinished.
pub(crate) const IMPORTING_FIELD: &str = "folio-cluster-import=";
const FORMAT: u32 = 1;
const MAX_RECORD_BYTES: u64 = 4096;
/// The time limit of each request to the bucket.
const DEADLINE: Duration = Duration::from_secs(9);
/// How often a transaction is sent if its outcome is unknown.
const MAX_ATTEMPTS: usize = 3;

/// Where the cluster is stored, for errors.
pub(crate) struct Place<'a> {
    pub(crate) storage: String,
    pub(crate) etcd_prefix: &'a str,
}

/// Returns the cluster's ID, after checking that both engines can be read and written.
///
/// Changes nothing if it returns [`Error::Mismatch`] for the state in which it finds the engines.
pub(crate) async fn establish(kv: &dyn Kv, objects: &dyn Objects, place: Place<'_>) -> Result<String, Error> {
    let engines = Engines { kv, objects, place };
    let found = try_join(engines.stored_id(), engines.marked_id(NAME)).await?;
    if engines.txn("read", Txn::always(vec![Op::Get(REPAIRING.to_owned())])).await?.take_one(0).is_some() {
        let problem =
            "a repair of the cluster is running or has failed; let `folio repair` finish, or run it again";
        return Err(Error::Mismatch(problem.to_owned()));
    }
    let id = match found {
        (Some(id), _) => id,
        (None, None) => engines.create().await?,
        // Another broker may have created the cluster between the two reads.
        (None, Some(marked)) => engines.stored_id().await?.ok_or_else(|| {
            let Place { storage, etcd_prefix } = &engines.place;
            Error::Mismatch(format!(
                "{storage} belongs to cluster {marked}, but etcd has no cluster under {etcd_prefix}; check the \
                 etcd endpoints and prefix, restore etcd with `folio repair`, or use an empty storage prefix to \
                 start a new cluster"
            ))
        })?,
    };
    let is_marked = engines.verify(&id).await?;
    engines.check_etcd_access().await?;
    if !is_marked {
        engines.bucket("write to", objects.put(NAME, encode(&id))).await?;
    }
    let probe = format!("probe.{}", random_id()?);
    engines.bucket("write to", objects.put(&probe, Bytes::new())).await?;
    engines.bucket("delete from", objects.delete(vec![probe, claim(&id)])).await?;
    engines.bucket("list", objects.list("")).await?;
    Ok(id)
}

/// Returns the ID of the cluster in the bucket, after checking that etcd has no other.
pub(crate) async fn of_bucket(kv: &dyn Kv, objects: &dyn Objects, place: Place<'_>) -> Result<String, Error> {
    let engines = Engines { kv, objects, place };
    let Place { storage, etcd_prefix } = &engines.place;
    match try_join(engines.stored_id(), engines.marked_id(NAME)).await? {
        (Some(id), _) => engines.verify(&id).await.map(|_| id),
        (None, None) => Err(Error::Mismatch(format!(
            "{storage} has no cluster; check the storage URL and the S3 endpoint"
        ))),
        (None, Some(id)) => {
            let when = vec![Compare::NoKeys(ROWS.to_owned())];
            let mut reply = engines
                .txn("read", Txn { when, then: Vec::new(), otherwise: vec![Op::Get(REPAIRING.to_owned())] })
                .await?;
            if reply.succeeded || reply.take_one(0).is_some() {
                return Ok(id);
            }
            Err(Error::Mismatch(format!(
                "etcd has ledgers under {etcd_prefix}, but no key `{NAME}`; use an empty etcd, or another etcd prefix"
            )))
        }
    }
}

pub(crate) struct Engines<'a> {
    pub(crate) kv: &'a dyn Kv,
    pub(crate) objects: &'a dyn Objects,
    pub(crate) place: Place<'a>,
}

impl Engines<'_> {
    /// Returns the ID in etcd.
    async fn stored_id(&self) -> Result<Option<String>, Error> {
        let found = self.txn("read", Txn::always(vec![Op::Get(NAME.to_owned())])).await?.take_one(0);
        found.map(|found| self.decode_key(&found.value)).transpose()
    }

    fn decode_key(&self, record: &[u8]) -> Result<String, Error> {
        decode(record, &format!("the etcd key `{NAME}` under {}", self.place.etcd_prefix))
    }

    /// Returns the record in the marker or in a claim.
    pub(crate) async fn read_object(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let read = Box::pin(async {
            match self.objects.get(name, 0..MAX_RECORD_BYTES).await {
                Err(ObjectError::NotFound) => Ok(None),
                result => result.map(Some),
            }
        });
        self.bucket("read", read).await
    }

    /// Returns the ID in the marker or in a claim.
    async fn marked_id(&self, name: &str) -> Result<Option<String>, Error> {
        let found = self.read_object(name).await?;
        found
            .map(|found| decode(&found, &format!("the object `{name}` in {}", self.place.storage)))
            .transpose()
    }

    /// Takes steps 1 and 2, and returns the ID that etcd then has.
    async fn create(&self) -> Result<String, Error> {
        self.check_etcd_access().await?;
        let id = random_id()?;
        self.bucket("write to", self.objects.put(&claim(&id), encode(&id))).await?;
        let create = Txn {
            when: vec![Compare::NoKeys(String::new())],
            then: vec![Op::Put(NAME.to_owned(), encode(&id), None)],
            otherwise: vec![Op::Get(NAME.to_owned())],
        };
        // The claim stays after an error, because the transaction may still be applied.
        let mut reply = self.txn("write", create).await?;
        let found = reply.take_one(0).map(|found| self.decode_key(&found.value)).transpose()?;
        if reply.succeeded || found.as_ref() == Some(&id) {
            return Ok(id);
        }
        self.bucket("delete from", self.objects.delete(vec![claim(&id)])).await?;
        found.ok_or_else(|| {
            Error::Mismatch(format!(
                "etcd has keys under {}, but no key `{NAME}`; restore etcd from a backup, or use another etcd \
                 prefix to start a new cluster",
                self.place.etcd_prefix
            ))
        })
    }

    /// Checks that the bucket belongs to cluster `id`. Returns `false` if it has the claim but no marker yet.
    async fn verify(&self, id: &str) -> Result<bool, Error> {
        // In this order, one of them is found even if another broker is taking steps 3 and 4.
        let claimed = self.marked_id(&claim(id)).await?;
        let Place { storage, etcd_prefix } = &self.place;
        match self.marked_id(NAME).await? {
            Some(marked) if marked == id => Ok(true),
            Some(marked) => Err(Error::Mismatch(format!(
                "{storage} belongs to cluster {marked}, but etcd has cluster {id} under {etcd_prefix}; check \
                 the storage URL, and the etcd endpoints and prefix"
            ))),
            None if claimed.is_some() => Ok(false),
            None => Err(Error::Mismatch(format!(
                "etcd has cluster {id} under {etcd_prefix}, but {storage} has no marker object `{NAME}`; check \
                 the storage URL and the S3 endpoint, or use another etcd prefix to start a new cluster"
            ))),
        }
    }

    /// Deletes a key that does not exist, which needs write permission but no space.
    pub(crate) async fn check_etcd_access(&self) -> Result<(), Error> {
        self.txn("write", Txn::always(vec![Op::Delete("probe".to_owned())])).await.map(drop)
    }

    /// Runs a transaction that is safe to repeat.
    pub(crate) async fn txn(&self, action: &str, txn: Txn) -> Result<Reply, Error> {
        let mut result = self.kv.txn(txn.clone()).await;
        for _ in 1..MAX_ATTEMPTS {
            if matches!(result, Err(KvError::Unknown(_))) {
                result = self.kv.txn(txn.clone()).await;
            }
        }
        let prefix = self.place.etcd_prefix;
        result.map_err(|error| Error::Etcd(format!("cannot {action} the keys under {prefix}: {error}")))
    }

    pub(crate) async fn bucket<T>(&self, action: &str, request: ObjectFuture<'_, T>) -> Result<T, Error> {
        let late = || ObjectError::Failed(format!("the S3 server did not respond within {DEADLINE:?}"));
        let result = timeout(DEADLINE, request).await.unwrap_or_else(|_| Err(late()));
        result.map_err(|error| Error::Storage(format!("cannot {action} {}: {error}", self.place.storage)))
    }
}

fn claim(id: &str) -> String {
    format!("{NAME}.{id}")
}

pub(crate) fn random_id() -> Result<String, Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)
        .map_err(|error| Error::Stopped(format!("cannot get random numbers from the system: {error}")))?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

pub(crate) fn encode(id: &str) -> Bytes {
    format!("folio-cluster-format={FORMAT}\nid={id}\n").into()
}

/// Returns the rest of the record's line that starts with `name`.
pub(crate) fn field(record: &[u8], name: &str) -> Option<String> {
    String::from_utf8_lossy(record).lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned)
}

/// Returns the ID in a record, and ignores unknown lines. `source` names the record in an error.
fn decode(record: &[u8], source: &str) -> Result<String, Error> {
    if field(record, IMPORTING_FIELD).is_some() {
        return Err(Error::Mismatch(format!(
            "{source} shows that an import is running or was interrupted; let `folio import` finish, or run it again"
        )));
    }

    let id = field(record, ID_FIELD)
        .filter(|id| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()));
    match (field(record, "folio-cluster-format=").and_then(|format| format.parse().ok()), id) {
        (Some(FORMAT), Some(id)) => Ok(id),
        (Some(format), _) if format > FORMAT => Err(Error::Mismatch(format!(
            "{source} has cluster format {format}, but this version of Folio supports only format {FORMAT}; \
             upgrade Folio"
        ))),
        _ => Err(Error::Mismatch(format!(
            "{source} is damaged, or was not written by Folio; restore it, or use another prefix"
        ))),
    }
}

#[cfg(test)]
mod tests;
