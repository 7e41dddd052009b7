//! Records that the existing ledgers may have lost entries.
//!
//! A managed ledger keeps its ID and its positions when it loses entries here, so nothing else would show that a range
//! of positions is incomplete. A replicated subscription would then report the lost messages as consumed. One mark
//! covers all managed ledgers, because the topic of a lost object can be unknown.

use bytes::Bytes;

use crate::error::Error;
use crate::kv::{Compare, KeyValue, Kv, KvError, Op, Txn};
use crate::metadata::PREFIX;

/// The key in the metadata store of the first ledger ID that is newer than every loss, as a little-endian `i64`.
#[doc(hidden)]
pub const INTACT_FROM_KEY: &str = "intact-from";

/// The key in the metadata store of the first ledger ID that no factory has reserved, in the same encoding.
#[doc(hidden)]
pub const NEXT_LEDGER_KEY: &str = "next-ledger";

/// Raises the mark, unless no ledger has existed.
///
/// Each mark uses up a ledger ID, so that an operator's approval of one loss does not cover the next.
pub(crate) async fn mark(kv: &dyn Kv) -> Result<(), KvError> {
    let next_key = format!("{PREFIX}{NEXT_LEDGER_KEY}");
    let mark_key = format!("{PREFIX}{INTACT_FROM_KEY}");
    let reads = vec![Op::Get(next_key.clone()), Op::Get(mark_key.clone())];

    let mut reply = kv.txn(Txn::always(reads.clone())).await?;
    let earlier_mark = reply.take_one(1);

    while let Some(next) = reply.take_one(0) {
        // A damaged ID becomes a damaged mark, with which a server neither starts nor reports positions.
        let value = match ledger_id(&next) {
            Some(id) => Bytes::copy_from_slice(&id.saturating_add(1).to_le_bytes()),
            None => next.value,
        };
        let raise = Txn {
            when: vec![Compare::Revision(next.key, next.revision)],
            then: vec![
                Op::Put(next_key.clone(), value.clone(), None),
                Op::Put(mark_key.clone(), value, None),
            ],
            otherwise: reads.clone(),
        };

        // A concurrent mark covers this loss too. All ledgers of a lost object can be recovered at once.
        reply = kv.txn(raise).await?;
        if reply.succeeded || reply.take_one(1) != earlier_mark {
            break;
        }
    }
    Ok(())
}

/// Raises the mark if a repair `has_losses`, or if the mark is damaged.
pub(crate) async fn mark_after_repair(kv: &dyn Kv, has_losses: bool) -> Result<(), Error> {
    if has_losses || is_mark_damaged(kv).await? {
        mark(kv).await?;
    }

    if is_mark_damaged(kv).await? {
        return Err(Error::Mismatch(format!(
            "the `{NEXT_LEDGER_KEY}` value in etcd is missing or damaged; restore etcd, and repair it again"
        )));
    }
    Ok(())
}

async fn is_mark_damaged(kv: &dyn Kv) -> Result<bool, KvError> {
    let stored = kv.get(&format!("{PREFIX}{INTACT_FROM_KEY}")).await?;
    Ok(stored.is_some_and(|stored| ledger_id(&stored).is_none()))
}

fn ledger_id(stored: &KeyValue) -> Option<i64> {
    stored.value[..].try_into().ok().map(i64::from_le_bytes).filter(|id| *id >= 0)
}
