//! Finds, opens and deletes the snapshots of one topic.

use std::time::Duration;

use folio_ledger::storage::StoreError;
use folio_ledger::{
    Done, LedgerFactory, LedgerOpenError, LedgerOptions, ManagedLedger, Position, Promise, Promises,
    ReadError, ask, detach,
};
use folio_sync::{Arc, Mutex};

use super::manifest::name_prefix;
use super::record::{FORMAT, SUMMARY};
use super::{Manifest, Snapshot, Summary, Version};
use crate::error::{Cause, CompactionError};
use crate::util::retry::schedule;

/// How often and at what interval opening is tried while the previous instance of the topic closes a snapshot.
const OPEN_ATTEMPTS: u32 = 100;
const OPEN_INTERVAL: Duration = Duration::from_millis(20);

/// The current snapshot, or `None` if the topic has not been compacted.
type Current = Option<Arc<Snapshot>>;

struct State {
    manifest: Manifest,
    /// `None` until the snapshot is open.
    current: Option<Current>,
    /// The callers that wait for it. It is being opened if there are any.
    waiters: Vec<Promise<(), CompactionError>>,
    /// How often the snapshot has been replaced or dropped since the topic was opened.
    replacements: u64,
    /// Whether the topic has a manifest, and so retains the log after the horizon.
    is_enabled: bool,
    is_closed: bool,
}

/// The snapshots of an open topic, which its compactor and its dispatchers share.
pub(crate) struct Snapshots {
    factory: LedgerFactory,
    options: LedgerOptions,
    prefix: String,
    /// The epoch of the topic's managed ledger.
    epoch: u64,
    state: Mutex<State>,
}

impl Snapshots {
    /// `options` are those of `topic`, the topic's managed ledger.
    pub(crate) fn new<T: Send>(
        factory: &LedgerFactory,
        topic: &ManagedLedger<T>,
        options: &LedgerOptions,
    ) -> Self {
        let manifest = Manifest::stored(&topic.properties());
        let state = State {
            manifest: manifest.unwrap_or_default(),
            current: manifest.is_none().then_some(None),
            waiters: Vec::new(),
            replacements: 0,
            is_enabled: manifest.is_some(),
            is_closed: false,
        };
        let options = LedgerOptions {
            retention_time: None,
            retention_bytes: None,
            max_entries_per_ledger: u32::MAX.into(),
            max_bytes_per_ledger: LedgerOptions::default().max_bytes_per_ledger,
            stop_after_failure: true,
            ..options.clone()
        };
        let (prefix, epoch) = (name_prefix(topic.name()), topic.epoch());
        Self { factory: factory.clone(), options, prefix, epoch, state: Mutex::new(state) }
    }

    /// Returns the position before which a compacted read must use the snapshot. It is `LATEST` until that is open.
    pub(crate) fn horizon(&self) -> Position {
        match &self.state.lock().current {
            Some(Some(snapshot)) => snapshot.summary.horizon,
            Some(None) => Position::EARLIEST,
            None => Position::LATEST,
        }
    }

    /// Returns the summary of the current snapshot, or of the named one while none is open, and its ledger if it is.
    pub(crate) fn peek(&self) -> (Option<Summary>, Current) {
        let state = self.state.lock();
        (state.manifest.named, state.current.clone().flatten())
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.state.lock().is_enabled
    }

    pub(crate) fn set_enabled(&self, is_enabled: bool) {
        self.state.lock().is_enabled = is_enabled;
    }

    pub(crate) fn replacements(&self) -> u64 {
        self.state.lock().replacements
    }

    /// Returns the current snapshot, which is opened if necessary, and the number of replacements so far.
    pub(crate) async fn current(this: &Arc<Self>) -> Result<(Current, u64), CompactionError> {
        loop {
            let (promise, opened) = Promise::new();
            let to_open = {
                let mut state = this.state.lock();
                if state.is_closed {
                    return Err(CompactionError::Stopped);
                }
                if let Some(current) = &state.current {
                    return Ok((current.clone(), state.replacements));
                }
                state.waiters.push(promise);
                (state.waiters.len() == 1).then_some((state.manifest, state.replacements))
            };
            if let Some((manifest, replacements)) = to_open {
                let this = Arc::clone(this);
                detach(async move { this.on_opened(&this.open_current(manifest).await, replacements) });
            }
            opened.await?;
        }
    }

    fn on_opened(&self, opened: &Result<Current, CompactionError>, replacements: u64) {
        let mut state = self.state.lock();
        let is_wanted = state.replacements == replacements && !state.is_closed;
        if let (Ok(current), true) = (opened, is_wanted) {
            state.manifest.named = current.as_ref().map(|snapshot| snapshot.summary);
            state.current = Some(current.clone());
        }
        let waiters = std::mem::take(&mut state.waiters);
        drop(state);
        let error = opened.as_ref().err().filter(|_| is_wanted);
        for waiter in waiters {
            waiter.complete(error.cloned().map_or(Ok(()), Err));
        }
    }

    /// Makes `snapshot` current, after `manifest` has been stored. Closes the previous one.
    pub(crate) fn replace(&self, manifest: Manifest, snapshot: Current) {
        let mut state = self.state.lock();
        (state.manifest, state.replacements) = (manifest, state.replacements + 1);
        // Without a snapshot that the manifest requires, reads must fail.
        let is_usable = !state.is_closed && (snapshot.is_some() || !manifest.is_required);
        let (current, unused) = if is_usable { (Some(snapshot), None) } else { (None, Some(snapshot)) };
        let previous = std::mem::replace(&mut state.current, current);
        drop(state);
        close(previous);
        close(unused);
    }

    /// Handles a failed read of `snapshot`. Returns `true` if reading the current snapshot may succeed at once.
    pub(crate) fn recover(&self, snapshot: &Arc<Snapshot>, error: &CompactionError) -> bool {
        let mut state = self.state.lock();
        if !matches!(&state.current, Some(Some(current)) if Arc::ptr_eq(current, snapshot)) {
            return true;
        }
        // A former owner of the topic has opened it.
        let is_fenced = matches!(error, CompactionError::Read(ReadError::Fenced | ReadError::Closed));
        let previous = state.current.take_if(|_| is_fenced);
        drop(state);
        close(previous);
        is_fenced
    }

    /// Closes the current snapshot, and fails later requests for it.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        let previous = state.current.take();
        drop(state);
        close(previous);
    }

    /// Returns the versions of the stored snapshots, complete or not, in descending order.
    pub(crate) async fn versions(&self) -> Result<Vec<Version>, CompactionError> {
        let names = self.factory.names(&self.prefix).await?;
        let mut versions: Vec<_> =
            names.iter().filter_map(|name| Version::parse(name.strip_prefix(&self.prefix)?)).collect();
        versions.sort_unstable_by(|left, right| right.cmp(left));
        Ok(versions)
    }

    pub(crate) async fn open(
        &self,
        version: Version,
        create: bool,
    ) -> Result<ManagedLedger<Promise>, LedgerOpenError> {
        let (name, options) =
            (format!("{}{version}", self.prefix), LedgerOptions { create, ..self.options.clone() });
        ask(|done| self.factory.open_with(&name, options, Promises, done)).await
    }

    /// [Opens](Self::open) a snapshot that may still be closing.
    async fn reopen(
        &self,
        version: Version,
        create: bool,
    ) -> Result<ManagedLedger<Promise>, LedgerOpenError> {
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

    async fn open_current(&self, manifest: Manifest) -> Result<Current, CompactionError> {
        // A run may have completed without its commit, or the metadata may have been restored from a backup.
        let is_newer = |version: &Version| *version >= manifest.floor && version.epoch < self.epoch;
        for version in self.versions().await?.into_iter().filter(is_newer) {
            match self.open_if_complete(version).await {
                Ok(Some(snapshot)) if snapshot.is_whole() || manifest.is_repaired => {
                    return Ok(Some(Arc::new(snapshot)));
                }
                // An open one is the output of a run that has been stopped.
                Ok(_) | Err(CompactionError::Open(LedgerOpenError::AlreadyOpen)) => {}
                Err(error) if error.classify().1 => return Err(error),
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
        if snapshot.is_whole() || manifest.is_repaired && snapshot.ledger.statistics().entries > 0 {
            return Ok(Some(Arc::new(snapshot)));
        }
        let _closed = ask(|done| snapshot.ledger.close(done)).await;
        Err(CompactionError::Damaged)
    }

    async fn open_if_complete(&self, version: Version) -> Result<Option<Snapshot>, CompactionError> {
        let ledger = self.open(version, false).await?;
        let cursor = ledger.cursor(ledger.before(Position::LATEST), || ());
        let last = ask(|done| cursor.read(1, Vec::new(), |read| done.complete(read))).await?.pop();
        let text = last
            .as_ref()
            .and_then(|last| str::from_utf8(last.payload.strip_prefix(&[FORMAT, SUMMARY])?).ok());
        let Some(summary) = text.and_then(Summary::parse) else {
            let _closed = ask(|done| ledger.close(done)).await;
            return Ok(None);
        };
        Ok(Some(Snapshot { ledger, summary }))
    }

    /// Deletes the snapshots that the stored `manifest` makes garbage. Continues after a failure, and returns it.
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
        // Creating it first completes an interrupted creation or deletion.
        let ledger = self.reopen(version, true).await?;
        Ok(ask(|done| ledger.delete(done)).await?)
    }
}

/// Closes a snapshot that is no longer current, even if readers still refer to it.
fn close(previous: Option<Current>) {
    if let Some(snapshot) = previous.flatten() {
        snapshot.ledger.close(Done::new(drop));
    }
}
