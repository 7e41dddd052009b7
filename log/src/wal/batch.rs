//! Atomic writes to one log or several.

use std::fmt;

use folio_sync::Arc;

use super::Log;
use super::admission::submit_when_ready;
use super::change::{Change, Completion, Edit, Reply};
use super::driver::Core;
use super::error::LogError;
use super::operation::{Kind, Payloads};
use crate::future::{Answer, Promise};
use crate::storage::{ENTRY_OVERHEAD, StoreError};
use crate::wait::wait;

/// Changes to logs of one store, which are stored with one sync, and all together or not at all.
///
/// The methods do what those of [`Log`] with the same names do, in the order of the calls, once the batch is
/// committed. If any of them would fail, the commit returns that error and changes nothing. A failed batch counts
/// as a [failed append](Log#failed-appends) in each log that it appends to.
///
/// ```
/// use folio_log::{Log, WriteBatch};
///
/// # let directory = tempfile::tempdir()?;
/// let log = Log::open(directory.path())?;
/// log.blocking_append_all(["term 1: a", "term 1: b"])?;
///
/// // A new leader replaces the second entry.
/// WriteBatch::new()
///     .truncate_back(&log, 1)
///     .append_at(&log, 1, ["term 2: c", "term 2: d"])
///     .set_value(&log, "term 2")
///     .blocking_commit()?; // or `.commit().await?`
/// assert_eq!((log.indexes(), log.value()), (0..3, "term 2".into()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// A reader of one log sees all the batch's changes to that log at once. It can see them a moment before those to
/// another log.
///
/// # Limits
/// A batch has the [size limit](crate::LogStoreBuilder::segment_bytes) of one append, which is 272 MiB by
/// default. Values count like entries, and each call after the first adds 64 bytes and the log's name.
#[derive(Default)]
#[must_use = "a batch changes nothing until it is committed"]
pub struct WriteBatch {
    edits: Vec<Edit>,
    /// Keeps the edited logs open until their edits are queued.
    logs: Vec<Log>,
    weight: usize,
    completion: Completion,
    /// The first error of a call, which the commit reports.
    error: Option<LogError>,
}

impl WriteBatch {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends copies of `entries` at the log's next indexes.
    pub fn append_all(&mut self, log: &Log, entries: impl IntoIterator<Item: AsRef<[u8]>>) -> &mut Self {
        self.add(log, Kind::Append, None, log.limits().copy_entries(entries))
    }

    /// Appends copies of `entries`. The batch fails with [`NotNext`](LogError::NotNext) unless the first gets `index`.
    pub fn append_at(
        &mut self,
        log: &Log,
        index: u64,
        entries: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> &mut Self {
        self.add(log, Kind::Append, Some(index), log.limits().copy_entries(entries))
    }

    /// Removes the entries before `index`.
    pub fn truncate_front(&mut self, log: &Log, index: u64) -> &mut Self {
        self.add(log, Kind::TruncateFront, Some(index), Ok(Payloads::default()))
    }

    /// Removes the entries from `index` on.
    pub fn truncate_back(&mut self, log: &Log, index: u64) -> &mut Self {
        self.add(log, Kind::TruncateBack, Some(index), Ok(Payloads::default()))
    }

    /// Replaces the log's value with a copy of `value`.
    pub fn set_value(&mut self, log: &Log, value: impl AsRef<[u8]>) -> &mut Self {
        self.add(log, Kind::SetValue, None, log.limits().copy_value(value.as_ref()))
    }

    /// Removes the log's entries and its value.
    pub fn delete(&mut self, log: &Log) -> &mut Self {
        self.add(log, Kind::Delete, None, Ok(Payloads::default()))
    }

    /// Makes the next commit complete without a sync, like the changes of [`Log::without_sync`].
    ///
    /// Without this call, a batch is synced whichever handles its logs are given by.
    pub fn without_sync(&mut self) -> &mut Self {
        self.completion = Completion::Written;
        self
    }

    /// Starts the changes, and resets the batch to a new one. The future completes once they are synced.
    ///
    /// Beside the errors of the changes, it fails with [`Invalid`](StoreError::Invalid) if the logs are in
    /// different stores.
    pub fn commit(&mut self) -> Answer<(), LogError> {
        self.commit_with(Core::submit)
    }

    /// Commits like [`commit`](Self::commit), and blocks like [`Log::blocking_append`].
    ///
    /// # Errors
    /// Fails like `commit`.
    pub fn blocking_commit(&mut self) -> Result<(), LogError> {
        wait(self.commit_with(Core::submit_and_commit))
    }

    /// Waits for room like [`Log::append_when_ready`], then starts the changes and returns their future.
    ///
    /// # Cancel safety
    /// If this future is dropped while it waits, the changes are discarded, and the batch is empty.
    pub async fn commit_when_ready(&mut self) -> Answer<(), LogError> {
        let (promise, answer) = Promise::new();
        if let Some((logs, change)) = self.take_change(promise) {
            submit_when_ready(logs[0].0.core(), change).await;
        }
        answer
    }

    fn commit_with(&mut self, submit: fn(&Core, Change)) -> Answer<(), LogError> {
        let (promise, answer) = Promise::new();
        if let Some((logs, change)) = self.take_change(promise) {
            submit(logs[0].0.core(), change);
        }
        answer
    }

    /// Empties the batch. Completes `promise` instead of returning a change if it is empty or invalid.
    fn take_change(&mut self, promise: Promise<(), LogError>) -> Option<(Vec<Log>, Change)> {
        let Self { edits, logs, completion, error, .. } = std::mem::take(self);
        if edits.is_empty() {
            promise.complete(Ok(()));
            return None;
        }

        let change = Change::new(edits.into(), completion, Reply::Done(promise));
        if let Some(error) = error {
            logs[0].0.core().refuse(change, error);
            return None;
        }
        Some((logs, change))
    }

    fn add(
        &mut self,
        log: &Log,
        kind: Kind,
        index: Option<u64>,
        payloads: Result<Payloads, LogError>,
    ) -> &mut Self {
        let checked = payloads.and_then(|payloads| self.check(log, &payloads).map(|()| payloads));
        let payloads = match checked {
            Ok(payloads) if self.error.is_none() => payloads,
            // An invalid batch still needs its edits, to record the error in their logs.
            checked => {
                self.error = self.error.take().or(checked.err());
                Payloads::default()
            }
        };

        self.logs.push(log.clone());
        self.edits.push(Edit::new(&log.0.shared, kind, index, payloads));
        self
    }

    /// Adds the weight of an edit, and checks that the batch can take it.
    fn check(&mut self, log: &Log, payloads: &Payloads) -> Result<(), LogError> {
        if let Some(first) = self.logs.first() {
            if !Arc::ptr_eq(&first.0.store, &log.0.store) {
                return Err(StoreError::Invalid("the logs of a batch must be in one store").into());
            }
            self.weight += ENTRY_OVERHEAD + log.name().len();
        }
        self.weight = self.weight.saturating_add(payloads.weight());
        log.limits().check_batch(self.weight)
    }
}

impl fmt::Debug for WriteBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriteBatch")
            .field("changes", &self.edits.len())
            .field("error", &self.error)
            .finish_non_exhaustive()
    }
}
