//! The records that decide transactions, and the state that each topic has for them.
//!
//! # Protocol
//!
//! A transaction is one [`Record`] in the metadata store, which changes only by compare-and-set.
//!
//! 1. **Begin** creates the record.
//! 2. A topic **joins** on the transaction's first message or acknowledgement: it adds its name to the open record.
//!    The topic lists the transaction as a [participant](Participants) first, so that it cannot miss step 5.
//! 3. The topic stores that the transaction is a *writer*, or a subscription stores a *hold*, before it appends the
//!    message or confirms the acknowledgement. These writes are fenced, so every later owner of the topic finds them.
//! 4. **End** changes the record's state. That write is the decision.
//! 5. Each topic **resolves** the transaction: it applies the outcome. A topic also polls the records of its
//!    participants, and aborts a transaction that has timed out, so it depends on no other broker.
//! 6. The record is **deleted** two minutes later, and a missing record means aborted. The record of a commit
//!    therefore stays until each of its topics has confirmed step 5 with a fenced write.
//!
//! If the log can outlive the metadata, a commit is also appended to a [journal] between steps 4 and 5.

mod joins;
mod journal;
mod participants;
mod record;
mod records;
mod retirement;

pub(crate) use self::journal::Part;
#[cfg(not(any(loom, shuttle)))]
pub(crate) use self::journal::{
    COMPLETE_DAYS, DAY_MS, Event, JOURNAL_PREFIX, JournalEntry, journal_day, open_untrimmed,
};
pub use self::participants::Abandoned;
#[cfg(not(any(loom, shuttle)))]
pub(crate) use self::participants::MAX_ABANDONED;
pub(crate) use self::participants::{CheckedEntries, Enlisted, Participants, Release, Role};
pub use self::participants::{TransactionGuard, TransactionStatus};
#[cfg(not(any(loom, shuttle)))]
pub(crate) use self::record::key as record_key;
pub(crate) use self::record::{KEY_PREFIX, NEXT_ID_KEY, Record};
pub use self::record::{TransactionInfo, TransactionState};
#[cfg(not(any(loom, shuttle)))]
pub(crate) use self::records::BLOCK_SIZE;
pub(crate) use self::records::Records;

/// The ledger property of a topic that has used transactions.
pub(crate) const USED_PROPERTY: &str = "folio.transactions";

/// Returns the ID of the transaction that the encoded `entry` was published in, if any.
#[inline]
pub(crate) fn transaction_of(entry: &[u8]) -> Option<u64> {
    folio_wire::Entry::parse_trusted(entry).ok()?.metadata.txn_least_bits
}
