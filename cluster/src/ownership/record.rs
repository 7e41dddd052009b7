//! The keys of brokers and owners in etcd. All but the last have a broker's lease, which identifies it.
//!
//! | Key | Value |
//! |---|---|
//! | `broker/LEASE`, in 16 hexadecimal digits | [`BrokerRecord`] |
//! | `owner/BUNDLE`, in 3 hexadecimal digits | [`OwnerRecord`] |
//! | `load/LEASE` | The broker's load, as a big-endian 64-bit integer. 0 if the key is absent. |
//! | `bucket-check/LEASE` | A [question](super::reach), which is empty until it is answered |
//! | `owners-changed` | Empty. It is written again when a broker joins, or bundles are to move or have moved. |

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::bundle::Bundle;
use crate::error::Error;
use crate::kv::{Compare, KeyValue, Kv, LeaseId, Op, Txn};

const BROKERS: &str = "broker/";
const OWNERS: &str = "owner/";
const LOADS: &str = "load/";
pub(super) const QUESTIONS: &str = "bucket-check/";
const CHANGED: &str = "owners-changed";

pub(super) fn broker_key(lease: LeaseId) -> String {
    format!("{BROKERS}{:016x}", lease.0)
}

pub(super) fn question_key(lease: LeaseId) -> String {
    format!("{QUESTIONS}{:016x}", lease.0)
}

pub(super) fn store_load(lease: LeaseId, load: u64) -> Op {
    Op::Put(format!("{LOADS}{:016x}", lease.0), Bytes::copy_from_slice(&load.to_be_bytes()), Some(lease))
}

/// Returns the load of each of `members` that bundles can be transferred to.
pub(super) async fn read_loads(kv: &dyn Kv, members: &[Member]) -> Result<BTreeMap<LeaseId, u64>, Error> {
    let stored = kv.scan(LOADS, false).await?;
    let load = |lease| {
        Some(u64::from_be_bytes(
            *stored.iter().find(|found| found.lease == Some(lease))?.value.first_chunk()?,
        ))
    };
    let capable = members.iter().filter(|member| member.record.can_transfer);
    Ok(capable.map(|member| (member.lease, load(member.lease).unwrap_or(0))).collect())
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
    /// Unset by the releases that would hand a transferred bundle back.
    #[prost(bool, tag = "4")]
    pub(super) can_transfer: bool,
}

impl BrokerRecord {
    pub(super) fn lease_time(&self) -> Duration {
        Duration::from_secs(self.lease_seconds)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct OwnerRecord {
    /// Whether the owner is unloading the bundle's topics, and will then delete or pass on the key.
    #[prost(bool, tag = "1")]
    pub(super) is_moving: bool,
    /// Whether the bundle was transferred, and so stays although its hash prefers another broker.
    #[prost(bool, tag = "2")]
    pub(super) is_pinned: bool,
    /// The lease of the broker that the owner is asked to transfer the bundle to.
    #[prost(int64, optional, tag = "3")]
    pub(super) move_to: Option<i64>,
}

impl OwnerRecord {
    pub(super) const PINNED: Self = Self { is_moving: false, is_pinned: true, move_to: None };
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
    /// Returns the condition that no change has been announced since this view was read.
    pub(super) fn is_unchanged(&self) -> Compare {
        Compare::Revision(CHANGED.to_owned(), self.changed_at.unwrap_or(0))
    }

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
    pub(super) record: OwnerRecord,
}

impl Claim {
    pub(super) fn decode(found: &KeyValue) -> Result<Self, Error> {
        let (record, lease) = decode(found)?;
        let number = found.key.strip_prefix(OWNERS).and_then(|digits| u16::from_str_radix(digits, 16).ok());
        let bundle = Bundle(number.ok_or_else(|| malformed(&found.key))?);
        Ok(Self { bundle, lease, revision: found.revision, record })
    }

    pub(super) async fn read_all(kv: &dyn Kv) -> Result<BTreeMap<Bundle, Self>, Error> {
        let claims = kv.scan(OWNERS, false).await?;
        claims.iter().map(|found| Self::decode(found).map(|claim| (claim.bundle, claim))).collect()
    }
}
