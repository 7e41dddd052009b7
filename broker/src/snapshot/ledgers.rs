//! Finds, opens and deletes the managed ledgers that store the snapshots of one topic.

use std::time::Duration;

use folio_ledger::storage::StoreError;
use folio_ledger::{
    Done, LedgerFactory, LedgerOpenError, LedgerOptions, ManagedLedger, Position, Promises, ask,
};
use folio_sync::Arc;

use super::manifest::name_prefix;
use super::record::{FORMAT, SUMMARY};
use super::{Manifest, Snapshot, Summary, Version};
use crate::error::CompactionError;
use crate::util::retry::schedule;

/// The number of attempts to open a snapshot that the topic's previous instance is still closing.
const OPEN_ATTEMPTS: u32 = 100;
const OPEN_INTERVAL: Duration = Duration::from_millis(20);

/// The stored snapshots of one topic, including incomplete and replaced snapshots.
pub(crate) struct SnapshotLedgers {
    factory: LedgerFactory,
    options: LedgerOptions,
    /// The start of each snapshot's name. Its version follows.
    prefix: String,
    /// The epoch of the topic's managed ledger.
    epoch: u64,
}

impl SnapshotLedgers {
    /// Derives the snapshots' names and options from the managed ledger of the `topic` and its `options`.
    pub(super) fn new<T: Send>(
        factory: &LedgerFactory,
        topic: &ManagedLedger<T>,
        options: &LedgerOptions,
    ) -> Self {
        // A snapshot has no durable cursor, so only unlimited retention keeps it from being trimmed.
        let options = LedgerOptions {
            retention_time: None,
            retention_bytes: None,
            max_entries_per_ledger: u32::MAX.into(),
            max_bytes_per_ledger: LedgerOptions::default().max_bytes_per_ledger,
            stop_after_failure: true,
            ..options.clone()
        };

        Self { factory: factory.clone(), options, prefix: name_prefix(topic.name()), epoch: topic.epoch() }
    }

    /// Returns the versions of the stored snapshots, complete or not, in descending order.
    pub(crate) async fn versions(&self) -> Result<Vec<Version>, CompactionError> {
        let names = self.factory.names(&self.prefix).await?;
        let mut versions: Vec<_> =
            names.iter().filter_map(|name| Version::parse(name.strip_prefix(&self.prefix)?)).collect();
        versions.sort_unstable_by(|left, right| right.cmp(left));
        Ok(versions)
    }

    /// Opens the managed ledger of the snapshot `version`. With `create`, a missing ledger is created.
    pub(crate) async fn open(
        &self,
        version: Version,
        create: bool,
    ) -> Result<ManagedLedger, LedgerOpenError> {
        let name = format!("{}{version}", self.prefix);
        let options = LedgerOptions { create, ..self.options.clone() };
        self.factory.open_with(&name, options, Promises).await
    }

    /// [Opens](Self::open) a snapshot that may still be closing.
    async fn reopen(&self, version: Version, create: bool) -> Result<ManagedLedger, LedgerOpenError> {
        for _ in 1..OPEN_ATTEMPTS {
            match self.open(version, create).await {
                Err(LedgerOpenError::AlreadyOpen) => {}
                opened => return opened,
            }

            let timers = &*self.factory.parts().timers;
            let wait =
                |done: Done<(), LedgerOpenError>| schedule(timers, OPEN_INTERVAL, || done.complete(Ok(())));
            ask(|done| _ = wait(done)).await?;
        }

        self.open(version, create).await
    }

    /// Opens the snapshot that is current under `manifest`. Returns `None` if the topic is not compacted yet.
    pub(super) async fn open_current(
        &self,
        manifest: Manifest,
    ) -> Result<Option<Arc<Snapshot>>, CompactionError> {
        // A snapshot can be newer than the manifest if a pass has completed without its commit, or if the
        // metadata has been restored from a backup.
        let is_newer = |version: &Version| *version >= manifest.floor && version.epoch < self.epoch;
        for version in self.versions().await?.into_iter().filter(is_newer) {
            match self.open_if_complete(version).await {
                Ok(Some(snapshot)) if snapshot.is_whole() || manifest.is_repaired => {
                    return Ok(Some(Arc::new(snapshot)));
                }
                // A snapshot that is already open is the output of a run that has been stopped.
                Ok(_) | Err(CompactionError::Open(LedgerOpenError::AlreadyOpen)) => {}
                Err(error) if error.is_retryable() => return Err(error),
                Err(_) => {}
            }
        }

        let Some(summary) = manifest.named else {
            return if manifest.is_required { Err(CompactionError::Damaged) } else { Ok(None) };
        };
        let snapshot = match self.reopen(summary.version, false).await {
            Err(
                LedgerOpenError::NotFound
                | LedgerOpenError::Damaged
                | LedgerOpenError::Storage(StoreError::NoSuchLedger(_) | StoreError::Damaged(_)),
            ) => return Err(CompactionError::Damaged),
            opened => Snapshot { ledger: opened?, summary },
        };

        // A partial table is served only after a repair has reported the loss.
        if snapshot.is_whole() || (manifest.is_repaired && snapshot.ledger.statistics().entries > 0) {
            return Ok(Some(Arc::new(snapshot)));
        }

        let _closed = snapshot.ledger.close().await;
        Err(CompactionError::Damaged)
    }

    /// Opens the snapshot `version`. Returns `None` unless its last block is a summary.
    async fn open_if_complete(&self, version: Version) -> Result<Option<Snapshot>, CompactionError> {
        let ledger = self.open(version, false).await?;
        let cursor = ledger.cursor(ledger.before(Position::LATEST), || ());
        let last = ask(|done| cursor.read(1, Vec::new(), |read| done.complete(read))).await?.pop();

        let Some(summary) = last.and_then(|block| parse_summary(&block.payload)) else {
            let _closed = ledger.close().await;
            return Ok(None);
        };
        Ok(Some(Snapshot { ledger, summary }))
    }

    /// Deletes the snapshots that the stored `manifest` makes garbage.
    ///
    /// Continues after a failure, and returns the first error.
    pub(crate) async fn delete_garbage(&self, manifest: Manifest) -> Result<(), CompactionError> {
        let named = manifest.named.map(|summary| summary.version);

        let mut result = Ok(());
        for version in self.versions().await? {
            if version < manifest.floor && Some(version) != named {
                result = result.and(self.delete(version).await);
            }
        }
        result
    }

    async fn delete(&self, version: Version) -> Result<(), CompactionError> {
        // Opening with `create` completes an interrupted creation or deletion.
        let ledger = self.reopen(version, true).await?;
        Ok(ledger.delete().await?)
    }
}

/// Returns the summary in `block`, or `None` if the block has records or is malformed.
fn parse_summary(block: &[u8]) -> Option<Summary> {
    let text = block.strip_prefix(&[FORMAT, SUMMARY])?;
    Summary::parse(str::from_utf8(text).ok()?)
}
