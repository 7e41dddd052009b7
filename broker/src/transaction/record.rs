//! The stored form of a transaction.
//!
//! | Field | Encoding |
//! |---|---|
//! | Version, state, whether it is transient | One byte each |
//! | Begin, deadline, end | Milliseconds since the Unix epoch, each a little-endian `u64` |
//! | Owner, and then each topic | A little-endian `u16` length, and that many bytes of UTF-8 |

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use folio_ledger::storage::MAX_VALUE_BYTES;

use crate::error::TransactionError;

pub(crate) const KEY_PREFIX: &str = "txn/";
/// The key of the first transaction ID that is not reserved.
pub(crate) const NEXT_ID_KEY: &str = "txn-next";
const VERSION: u8 = 1;
/// The states, indexed by their stored byte.
const STATES: [TransactionState; 3] =
    [TransactionState::Open, TransactionState::Committed, TransactionState::Aborted];

/// The state of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub enum TransactionState {
    /// The transaction accepts messages and acknowledgements, none of which has taken effect.
    Open,
    /// All its messages and acknowledgements take effect.
    Committed,
    /// None of its messages and acknowledgements takes effect.
    Aborted,
}

/// A description of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct TransactionInfo {
    /// The ID, which is unique on the broker's stores.
    pub id: u64,
    /// Whether the transaction has ended, and how.
    pub state: TransactionState,
    /// The text that was passed to [`begin`](crate::TransactionCoordinator::begin), such as a client's role.
    pub owner: String,
    /// When the transaction began, in milliseconds since the Unix epoch.
    pub begun_at_ms: u64,
    /// How long the transaction can stay open before it is aborted.
    pub timeout: Duration,
    /// The topics on which the transaction has published or acknowledged messages.
    pub topics: Vec<String>,
}

/// A transaction as the metadata store has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) info: TransactionInfo,
    /// Whether only the process that began the transaction can commit it.
    pub(crate) is_transient: bool,
    /// When the transaction ended, in milliseconds since the Unix epoch, or 0 while it is open.
    pub(crate) ended_at_ms: u64,
}

/// Returns the metadata key of the transaction `id`. The padding makes keys sort like IDs.
pub(crate) fn key(id: u64) -> String {
    format!("{KEY_PREFIX}{id:020}")
}

impl Record {
    pub(crate) fn deadline_ms(&self) -> u64 {
        self.info.begun_at_ms.saturating_add(crate::util::time::millis(self.info.timeout))
    }

    /// Returns the error for an operation that contradicts the transaction's outcome.
    pub(crate) fn ended(&self) -> TransactionError {
        match self.info.state {
            TransactionState::Committed => TransactionError::Committed(self.info.id),
            _ if self.ended_at_ms >= self.deadline_ms() => TransactionError::TimedOut(self.info.id),
            _ => TransactionError::Aborted(self.info.id),
        }
    }

    pub(crate) fn encode(&self) -> Result<Bytes, TransactionError> {
        let info = &self.info;
        let too_large = || TransactionError::TooManyTopics(MAX_VALUE_BYTES);

        let mut out = vec![VERSION, info.state as u8, self.is_transient.into()];
        for time in [info.begun_at_ms, self.deadline_ms(), self.ended_at_ms] {
            out.put_u64_le(time);
        }
        for text in [&info.owner].into_iter().chain(&info.topics) {
            out.put_u16_le(text.len().try_into().map_err(|_| too_large())?);
            out.put_slice(text.as_bytes());
        }

        if out.len() > MAX_VALUE_BYTES { Err(too_large()) } else { Ok(out.into()) }
    }

    /// Decodes the record of the transaction `id`. Returns `None` if it is malformed or has another version.
    pub(crate) fn decode(id: u64, bytes: &[u8]) -> Option<Self> {
        let (&[VERSION, state, is_transient], mut bytes) = bytes.split_first_chunk()? else { return None };
        let begun_at_ms = bytes.try_get_u64_le().ok()?;
        let deadline_ms = bytes.try_get_u64_le().ok()?;
        let ended_at_ms = bytes.try_get_u64_le().ok()?;

        let mut texts = Vec::new();
        while !bytes.is_empty() {
            let len = bytes.try_get_u16_le().ok()?;
            let text = bytes.split_off(..len.into())?;
            texts.push(String::from_utf8(text.to_vec()).ok()?);
        }

        let mut texts = texts.into_iter();
        let info = TransactionInfo {
            id,
            state: *STATES.get(usize::from(state))?,
            owner: texts.next()?,
            begun_at_ms,
            timeout: Duration::from_millis(deadline_ms.checked_sub(begun_at_ms)?),
            topics: texts.collect(),
        };
        Some(Self { info, is_transient: is_transient != 0, ended_at_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_survives_encoding_and_a_cut_one_is_rejected() {
        for state in STATES {
            let info = TransactionInfo {
                id: 7,
                state,
                owner: "rôle".to_owned(),
                begun_at_ms: 5,
                timeout: Duration::from_secs(1),
                topics: vec!["a\nb".to_owned()],
            };
            let record = Record { info, is_transient: true, ended_at_ms: 9 };

            let bytes = record.encode().expect("the record is small");
            assert_eq!(Record::decode(7, &bytes), Some(record));
            assert_eq!(Record::decode(7, &bytes[..bytes.len() - 1]), None);
            assert_eq!(Record::decode(7, &[&[VERSION + 1], &bytes[1..]].concat()), None);
        }
    }
}
