//! The keys of brokers and owners in etcd. The first two have the broker's lease, which identifies it.
//!
//! | Key | Value |
//! |---|---|
//! | `broker/LEASE`, in 16 hexadecimal digits | [`BrokerRecord`] |
//! | `owner/BUNDLE`, in 3 hexadecimal digits | [`OwnerRecord`] |
//! | `owners-changed` | Empty. It is written again when a broker joins or finishes handing over bundles. |

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::bundle::Bundle;
use crate::error::Error;
use crate::kv::{KeyValue, Kv, LeaseId, Op, Txn};

const BROKERS: &str = "broker/";
pub(super) const OWNERS: &str = "owner/";
const CHANGED: &str = "owners-changed";

pub(super) fn broker_key(lease: LeaseId) -> String {
    format!("{BROKERS}{:016x}", lease.0)
}

pub(super) fn owner_key(bundle: Bundle) -> String {
    format!("{OWNERS}{:03x}", bundle.0)
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct BrokerRecord {
    #[prost(string, tag = "1")]
    pub(super) address: String,
    #[prost(string, tag = "2")]
    pub(super) cluster_name: String,
    #[prost(uint64, tag = "3")]
    pub(super) lease_seconds: u64,
}

impl BrokerRecord {
    pub(super) fn lease_time(&self) -> Duration {
        Duration::from_secs(self.lease_seconds)
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct OwnerRecord {
    /// Whether the owner is unloading the bundle's topics, and will then delete the key.
    #[prost(bool, tag = "1")]
    pub(super) is_moving: bool,
}

pub(super) fn encode(record: &impl Message) -> Bytes {
    record.encode_to_vec().into()
}

fn malformed(key: &str) -> Error {
    Error::Mismatch(format!("the etcd key {key:?} was not written by a supported version of Folio"))
}

/// Returns the record and the lease of a key.
fn decode<R: Message + Default>(found: &KeyValue) -> Result<(R, LeaseId), Error> {
    R::decode(&*found.value).ok().zip(found.lease).ok_or_else(|| malformed(&found.key))
}

/// A live broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) lease: LeaseId,
    pub(super) revision: i64,
    pub(super) record: BrokerRecord,
}

impl Member {
    pub(super) fn decode(found: &KeyValue) -> Result<Self, Error> {
        decode(found).map(|(record, lease)| Self { lease, revision: found.revision, record })
    }

    pub(super) async fn read_all(kv: &dyn Kv) -> Result<Vec<Self>, Error> {
        kv.scan(BROKERS, false).await?.iter().map(Self::decode).collect()
    }
}

/// Returns a write that changes the [`View`] of every broker.
pub(super) fn announce_change() -> Op {
    Op::Put(CHANGED.to_owned(), Bytes::new(), None)
}

/// What a broker polls. If two views are equal, no topic has become free for another broker between them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct View {
    pub(super) members: Vec<Member>,
    /// The revision of the last announced change. It reveals a broker that came and left between two polls.
    changed_at: Option<i64>,
}

impl View {
    /// Applies `writes`, and reads the view in the same transaction.
    pub(super) async fn read_after(kv: &dyn Kv, writes: Vec<Op>) -> Result<Self, Error> {
        let (first_read, mut operations) = (writes.len(), writes);
        operations.extend([Op::prefix(BROKERS.to_owned()), Op::Get(CHANGED.to_owned())]);
        let mut reply = kv.txn(Txn::always(operations)).await?;
        let members = reply.take(first_read).iter().map(Member::decode).collect::<Result<_, _>>()?;
        Ok(Self { members, changed_at: reply.take_one(first_read + 1).map(|found| found.revision) })
    }
}

/// The ownership of a bundle by the broker that holds `lease`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) bundle: Bundle,
    pub(super) lease: LeaseId,
    pub(super) revision: i64,
    pub(super) is_moving: bool,
}

impl Claim {
    pub(super) fn decode(found: &KeyValue) -> Result<Self, Error> {
        let (OwnerRecord { is_moving }, lease) = decode(found)?;
        let number = found.key.strip_prefix(OWNERS).and_then(|digits| u16::from_str_radix(digits, 16).ok());
        let bundle = Bundle(number.ok_or_else(|| malformed(&found.key))?);
        Ok(Self { bundle, lease, revision: found.revision, is_moving })
    }
}
