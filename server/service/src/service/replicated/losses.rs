//! The marks that a restore, a repair or a recovery leaves in a store that may have lost messages.

use std::sync::atomic::{AtomicU64, Ordering};

use folio_broker::ledger::storage::StoreError;
use folio_broker::ledger::{LedgerOpenError, ask};
use folio_broker::{Position, Topic, wait};
use folio_cluster::INTACT_FROM_KEY;

use crate::error::Error;
use crate::replication::markers::has_advanced;
use crate::topics::Topics;

/// The key in the metadata store under which each backup has a different value.
const RESTORED_KEY: &str = "restored";

pub(in crate::service) struct Losses {
    /// Identifies the backup that the store was last restored from.
    pub(super) restored: Option<String>,
    /// The first ledger ID that is newer than every loss of a cluster, or 0 if there was none.
    first_intact_ledger: AtomicU64,
}

impl Losses {
    pub(in crate::service) fn read(topics: &Topics) -> Result<Self, Error> {
        let failed = |error| Error::Catalog(LedgerOpenError::Storage(error));
        let restored = wait(ask(|done| topics.metadata().get(RESTORED_KEY, done))).map_err(failed)?;

        Ok(Self {
            restored: restored.map(|found| String::from_utf8_lossy(&found.value).into_owned()),
            first_intact_ledger: AtomicU64::new(wait(read_first_intact_ledger(topics)).map_err(failed)?),
        })
    }

    /// Reads the cluster's mark again, because a topic may have been opened without some entries since the start.
    pub(super) async fn refresh(&self, topics: &Topics) -> Result<(), StoreError> {
        let stored = read_first_intact_ledger(topics).await?;

        // Relaxed: the value publishes no other data.
        if self.first_intact_ledger.fetch_max(stored, Ordering::Relaxed) < stored {
            // The ledger IDs that this broker has reserved are below the mark.
            tracing::warn!(
                "`storageRecoverWithMissingObjects` may have hidden a loss; to resume the replication of \
                 subscriptions, stop all brokers, run `folio repair`, and start them without that setting"
            );
        }
        Ok(())
    }

    /// Returns one more than a ledger ID that was new at the creation of `topic`, or at its last possible loss.
    ///
    /// On a single server that is the ID of the managed ledger, which a lossy repair replaces.
    pub(super) fn generation(&self, topic: &Topic) -> u64 {
        topic.ledger().id().max(self.first_intact_ledger.load(Ordering::Relaxed) + 1)
    }

    /// Returns `true` if the store has been restored, or `topic` has entries from before a possible loss.
    pub(super) fn may_affect(&self, topic: &Topic) -> bool {
        self.restored.is_some() || has_advanced(topic, Position::EARLIEST, self.intact_from(topic))
    }

    /// Returns the position from which `topic` has lost no entry.
    pub(super) fn intact_from(&self, topic: &Topic) -> Position {
        Position { ledger: (self.generation(topic) - 1).cast_signed(), entry: 0 }
    }
}

async fn read_first_intact_ledger(topics: &Topics) -> Result<u64, StoreError> {
    let Some(found) = ask(|done| topics.metadata().get(INTACT_FROM_KEY, done)).await? else { return Ok(0) };

    let ledger = found.value[..].try_into().ok().and_then(|bytes| i64::from_le_bytes(bytes).try_into().ok());
    ledger.ok_or(StoreError::Invalid(
        "the `intact-from` value in the metadata store is not a valid ledger ID; run `folio repair`",
    ))
}
