//! Tracks the current snapshot of an open topic, and opens it on demand.

use folio_ledger::{LedgerFactory, LedgerOptions, ManagedLedger, Position, Promise, ReadError, detach};
use folio_sync::{Arc, Mutex};

use super::ledgers::SnapshotLedgers;
use super::{Manifest, Snapshot, Summary};
use crate::error::CompactionError;

/// The current snapshot, or `None` if the topic has not been compacted.
type Current = Option<Arc<Snapshot>>;

struct State {
    manifest: Manifest,
    /// `None` while the current snapshot is unknown, so that the next reader must open it.
    current: Option<Current>,
    /// The callers that wait for the snapshot. While there are any, a task is opening it.
    waiters: Vec<Promise<(), CompactionError>>,
    /// How often the snapshot has been replaced or dropped since the topic was opened.
    replacements: u64,
    /// Whether the topic has a manifest, and so retains the log after the horizon.
    is_enabled: bool,
    is_closed: bool,
}

/// The snapshots of an open topic, which its compactor and its dispatchers share.
pub(crate) struct Snapshots {
    pub(crate) ledgers: SnapshotLedgers,
    state: Mutex<State>,
}

impl Snapshots {
    /// Reads the manifest of the managed ledger `topic`, which has `options`. Opens no snapshot yet.
    pub(crate) fn new<T: Send>(
        factory: &LedgerFactory,
        topic: &ManagedLedger<T>,
        options: &LedgerOptions,
    ) -> Self {
        let manifest = Manifest::stored(&topic.properties());
        let state = State {
            manifest: manifest.unwrap_or_default(),
            // Without a manifest, the topic is known to have no snapshot.
            current: if manifest.is_none() { Some(None) } else { None },
            waiters: Vec::new(),
            replacements: 0,
            is_enabled: manifest.is_some(),
            is_closed: false,
        };

        Self { ledgers: SnapshotLedgers::new(factory, topic, options), state: Mutex::new(state) }
    }

    /// Returns the position before which a compacted read must use the snapshot.
    ///
    /// Until the snapshot is open, this is `LATEST`, so that no read bypasses it.
    pub(crate) fn horizon(&self) -> Position {
        match &self.state.lock().current {
            Some(Some(snapshot)) => snapshot.summary.horizon,
            Some(None) => Position::EARLIEST,
            None => Position::LATEST,
        }
    }

    /// Returns the latest known summary, and the current snapshot if it is open. Never opens a snapshot.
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

    /// Returns how often the snapshot has been replaced or dropped, which identifies the current snapshot.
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

                // The first waiter starts opening the snapshot for all waiters.
                state.waiters.push(promise);
                if state.waiters.len() == 1 { Some((state.manifest, state.replacements)) } else { None }
            };

            // In its own task, so that the other waiters complete even if this future is dropped.
            if let Some((manifest, replacements)) = to_open {
                let this = Arc::clone(this);
                detach(async move {
                    let opened = this.ledgers.open_current(manifest).await;
                    this.on_opened(&opened, replacements);
                });
            }
            opened.await?;
        }
    }

    /// Installs the `opened` snapshot and completes the waiters. `replacements` is from before the opening.
    fn on_opened(&self, opened: &Result<Current, CompactionError>, replacements: u64) {
        let mut state = self.state.lock();
        let is_wanted = state.replacements == replacements && !state.is_closed;
        if is_wanted && let Ok(current) = opened {
            state.manifest.named = current.as_ref().map(|snapshot| snapshot.summary);
            state.current = Some(current.clone());
        }
        let waiters = std::mem::take(&mut state.waiters);
        drop(state);

        // An outdated error is not reported: the waiters check the state again instead.
        for waiter in waiters {
            match opened {
                Err(error) if is_wanted => waiter.complete(Err(error.clone())),
                _ => waiter.complete(Ok(())),
            }
        }
    }

    /// Makes `snapshot` current, and closes the previous snapshot. `manifest` must already be stored.
    pub(crate) fn replace(&self, manifest: Manifest, snapshot: Current) {
        let mut state = self.state.lock();
        state.manifest = manifest;
        state.replacements += 1;
        let previous = state.current.take().flatten();

        // If a required snapshot is missing, `current` stays unset, so that reads try to open it and fail.
        let is_usable = !state.is_closed && (snapshot.is_some() || !manifest.is_required);
        let mut unused = None;
        if is_usable {
            state.current = Some(snapshot);
        } else {
            unused = snapshot;
        }
        drop(state);

        close(previous);
        close(unused);
    }

    /// Handles a failed read of `snapshot`. Returns `true` if reading the current snapshot may succeed at once.
    pub(crate) fn recover(&self, snapshot: &Arc<Snapshot>, error: &CompactionError) -> bool {
        let mut state = self.state.lock();
        let is_current = matches!(&state.current, Some(Some(current)) if Arc::ptr_eq(current, snapshot));
        if !is_current {
            return true;
        }
        if !matches!(error, CompactionError::Read(ReadError::Fenced | ReadError::Closed)) {
            return false;
        }

        // A former owner of the topic has fenced the snapshot by opening it. The next reader opens it again.
        let previous = state.current.take().flatten();
        drop(state);
        close(previous);
        true
    }

    /// Closes the current snapshot, and fails later requests for it.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        let previous = state.current.take().flatten();
        drop(state);

        close(previous);
    }
}

/// Closes a snapshot that is no longer current, even if readers still refer to it.
fn close(snapshot: Option<Arc<Snapshot>>) {
    if let Some(snapshot) = snapshot {
        drop(snapshot.ledger.close());
    }
}
