//! Requests to the writer thread, their effects on the visible state, and their completions.

use bytes::Bytes;
use folio_sync::Arc;
use folio_sync::unwind::drop_all;

use super::index::RecordExtent;
use super::pin::PinnedLog;
use crate::storage::backup::Lease;
use crate::storage::done::Done;
use crate::storage::error::StoreError;
use crate::storage::log::{Append, Appended, Durability};
use crate::storage::table::LedgerTable;

/// A request that modifies the store.
#[derive(Debug)]
pub(super) enum WriteRequest {
    Append { append: Append, weight: usize, is_uncached: bool, done: Done<Appended> },
    Create { group: String, ledger: i64, epoch: u64, done: Done<()> },
    Close { ledger: i64, epoch: u64, done: Done<i64> },
    Recover { ledger: i64, epoch: u64, done: Done<i64> },
    Delete { ledger: i64, epoch: u64, done: Done<()> },
    Pair { store_id: u64, done: Done<u64> },
    Pin { lease: Arc<Lease>, done: Done<PinnedLog> },
}

impl WriteRequest {
    pub(super) fn weight(&self) -> usize {
        match self {
            Self::Append { weight, .. } => *weight,
            _ => 0,
        }
    }

    /// Returns the number of entries in an append, or 0 for any other request.
    pub(super) fn entry_count(&self) -> usize {
        if let Self::Append { append, .. } = self { append.entries.len() } else { 0 }
    }

    pub(super) fn reject(self, error: StoreError) {
        match self {
            Self::Append { done, append, .. } => {
                done.complete(Err(error));
                drop_all(append.entries);
            }
            Self::Create { done, .. } | Self::Delete { done, .. } => done.complete(Err(error)),
            Self::Close { done, .. } | Self::Recover { done, .. } => done.complete(Err(error)),
            Self::Pair { done, .. } => done.complete(Err(error)),
            Self::Pin { done, .. } => done.complete(Err(error)),
        }
    }
}

/// A change to apply to the visible state once its records are written.
pub(super) enum Effect {
    /// Entries were appended in `record_count` consecutive records, starting at `offset`.
    Append {
        ledger: i64,
        first: i64,
        offset: u32,
        record_count: usize,
        entries: Vec<Bytes>,
    },
    Create {
        group: String,
        ledger: i64,
        epoch: u64,
        created_at: (u64, u64),
    },
    Close {
        ledger: i64,
    },
    Recover {
        ledger: i64,
        epoch: u64,
    },
    Delete {
        ledger: i64,
        leaves_tombstone: bool,
    },
    /// The first record of a run, which ends at `source_end`, was copied to the active segment.
    Move {
        ledger: i64,
        source_end: u32,
        copy: RecordExtent,
    },
    Pair {
        store_id: u64,
    },
    Load(Box<LedgerTable>),
    Checkpoint(u64),
}

impl Effect {
    pub(super) fn into_payloads(self) -> Vec<Bytes> {
        if let Self::Append { entries, .. } = self { entries } else { Vec::new() }
    }
}

pub(super) enum Completion {
    Appended(Done<Appended>, Result<i64, StoreError>),
    LastEntry(Done<i64>, Result<i64, StoreError>),
    Paired(Done<u64>, Result<u64, StoreError>),
    Unit(Done<()>, Result<(), StoreError>),
}

impl Completion {
    /// Completes the request with its staged result, or with `failure` if the batch failed.
    ///
    /// `failure` also replaces a validation error, which may have been caused by changes that were rolled
    /// back.
    pub(super) fn complete(self, durability: Durability, failure: Option<&StoreError>) {
        fn override_with_failure<T>(
            result: Result<T, StoreError>,
            failure: Option<&StoreError>,
        ) -> Result<T, StoreError> {
            failure.map_or(result, |error| Err(error.clone()))
        }
        match self {
            Self::Appended(done, result) => {
                done.complete(
                    override_with_failure(result, failure).map(|last| Appended { last, durability }),
                );
            }
            Self::LastEntry(done, result) => done.complete(override_with_failure(result, failure)),
            Self::Paired(done, result) => done.complete(override_with_failure(result, failure)),
            Self::Unit(done, result) => done.complete(override_with_failure(result, failure)),
        }
    }
}
