//! Stores a deduplication snapshot in the mark-delete properties of one or more cursors.
//!
//! The properties of one cursor hold 24 KiB. Shard 0 is the *main* cursor, and further shards are created as
//! the names outgrow it. The main cursor advances only after the others are persisted, so after a crash every
//! name's shard covers the entries before the main cursor.

use folio_ledger::unstable::CursorCallbacks;
use folio_ledger::{
    CursorError, CursorInfo, CursorOptions, Done, ManagedCursor, ManagedLedger, Position, Properties, ask,
    detach,
};
use folio_sync::{Arc, Counter, Mutex};

use crate::backlog::{CursorKind, DEDUP_CURSOR};
use crate::publish::PendingPublish;

pub(super) struct Snapshot {
    /// It covers the entries before this position.
    pub(super) end: Position,
    /// The contents of each shard.
    pub(super) shards: Vec<Properties>,
    /// Its number, if it must be persisted at once and then counted by [`Shards::persisted`].
    pub(super) awaited: Option<u64>,
}

pub(super) struct Shards {
    ledger: ManagedLedger<PendingPublish>,
    state: Mutex<State>,
    /// Number of snapshots that could not be written.
    pub(super) failures: Counter,
}

struct State {
    /// The cursors by shard. Never empty.
    cursors: Vec<Arc<ManagedCursor>>,
    /// Whether a snapshot with several shards is being written.
    is_writing: bool,
    /// The snapshot to write next.
    queued: Option<Snapshot>,
    /// The number of the last awaited snapshot that was persisted, plus 1.
    persisted: u64,
    is_stopped: bool,
    /// Completed when the write in progress has ended.
    on_stopped: Option<Done<(), CursorError>>,
}

/// Returns the names of the stored snapshot cursors, starting with the main one if it exists.
pub(super) fn stored_dedup_cursors(ledger: &ManagedLedger<PendingPublish>) -> Vec<String> {
    let is_shard = |cursor: &CursorInfo| cursor.name == DEDUP_CURSOR || CursorKind::Sequences.may_be(cursor);
    let mut names: Vec<_> = ledger.cursors().into_iter().filter(is_shard).map(|cursor| cursor.name).collect();
    names.sort_by_key(|name| name != DEDUP_CURSOR);
    names
}

impl Shards {
    /// Opens the stored cursors, and creates the main one if it is missing.
    pub(super) async fn open(
        ledger: &ManagedLedger<PendingPublish>,
        repair: bool,
    ) -> Result<Self, CursorError> {
        // A new cursor skips the entries published before deduplication was enabled, because they may have an
        // unbounded number of producer names.
        let options = CursorOptions { first: Position::LATEST, repair, ..CursorOptions::default() };
        let main = ledger.open_cursor(DEDUP_CURSOR, options.clone(), || ()).await?;
        let mut cursors = vec![Arc::new(main)];
        for name in stored_dedup_cursors(ledger).iter().filter(|name| *name != DEDUP_CURSOR) {
            let cursor = ledger.open_cursor(name, options.clone(), || ()).await?;
            if !CursorKind::Sequences.matches(&cursor.properties()) {
                // A repaired cursor has lost its properties.
                cursor.set_properties(CursorKind::Sequences.properties())?;
            }
            cursors.push(Arc::new(cursor));
        }
        let state = Mutex::new(State {
            cursors,
            is_writing: false,
            queued: None,
            persisted: 0,
            is_stopped: false,
            on_stopped: None,
        });
        Ok(Self { ledger: ledger.clone(), state, failures: Counter::default() })
    }

    pub(super) fn cursors(&self) -> Vec<Arc<ManagedCursor>> {
        self.state.lock().cursors.clone()
    }

    /// Returns a number such that each snapshot with a lower one is persisted, or replaced by one that is.
    pub(super) fn persisted(&self) -> u64 {
        self.state.lock().persisted
    }

    /// Starts writing a snapshot. One that is still waiting for an earlier write is replaced.
    pub(super) fn write(this: &Arc<Self>, snapshot: Snapshot) {
        let mut state = this.state.lock();
        if state.is_stopped {
            return;
        }
        if snapshot.shards.len() == 1 {
            let main = Arc::clone(&state.cursors[0]);
            drop(state);
            return this.failures.add(Self::write_main(this, &main, snapshot).is_err().into());
        }
        state.queued = Some(snapshot);
        if std::mem::replace(&mut state.is_writing, true) {
            return;
        }
        drop(state);
        let this = Arc::clone(this);
        detach(async move {
            while let Some(snapshot) = this.take_queued() {
                let result = Self::write_all(&this, snapshot).await;
                this.failures.add(result.is_err().into());
            }
        });
    }

    fn take_queued(&self) -> Option<Snapshot> {
        let mut state = self.state.lock();
        state.is_writing = state.queued.is_some();
        let (queued, on_stopped) = (state.queued.take(), state.on_stopped.take());
        drop(state);
        if let Some(done) = on_stopped {
            done.complete(Ok(()));
        }
        queued
    }

    /// Ignores further snapshots, and waits for the one that is being written, which may create a cursor.
    pub(super) async fn stop(&self) {
        let stopped = ask(|done| {
            let mut state = self.state.lock();
            (state.is_stopped, state.queued) = (true, None);
            if state.is_writing {
                state.on_stopped = Some(done);
            } else {
                drop(state);
                done.complete(Ok(()));
            }
        });
        let _never_fails = stopped.await;
    }

    async fn write_all(this: &Arc<Self>, mut snapshot: Snapshot) -> Result<(), CursorError> {
        let mut cursors = this.cursors();
        while cursors.len() < snapshot.shards.len() {
            let cursor = Arc::new(this.create_cursor(cursors[0].first_unacked(), cursors.len()).await?);
            this.state.lock().cursors.push(Arc::clone(&cursor));
            cursors.push(cursor);
        }
        let mut flushes = Vec::new();
        for (cursor, names) in cursors[1..].iter().zip(snapshot.shards.drain(1..)) {
            cursor.mark_delete_with(snapshot.end, names)?;
            flushes.push(cursor.flush());
        }
        for flush in flushes {
            flush.await?;
        }
        Self::write_main(this, &cursors[0], snapshot)
    }

    /// Writes the first shard, which completes `snapshot`.
    fn write_main(this: &Arc<Self>, main: &ManagedCursor, mut snapshot: Snapshot) -> Result<(), CursorError> {
        main.mark_delete_with(snapshot.end, snapshot.shards.remove(0))?;
        if let Some(number) = snapshot.awaited {
            let this = Arc::clone(this);
            main.flush_then(Done::new(move |flushed: Result<_, CursorError>| {
                if flushed.is_ok() {
                    let mut state = this.state.lock();
                    state.persisted = state.persisted.max(number + 1);
                }
            }));
        }
        Ok(())
    }

    async fn create_cursor(&self, first: Position, shard: usize) -> Result<ManagedCursor, CursorError> {
        let name = CursorKind::Sequences.unused_name(&self.ledger, &shard.to_string())?;
        let properties = CursorKind::Sequences.properties();
        let options = CursorOptions { first, properties, ..CursorOptions::default() };
        let cursor = self.ledger.open_cursor(&name, options, || ()).await?;
        // A subscription may have taken the name since it was chosen.
        let is_shard = CursorKind::Sequences.matches(&cursor.properties());
        if is_shard { Ok(cursor) } else { Err(CursorError::AlreadyOpen) }
    }
}
