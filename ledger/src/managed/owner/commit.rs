//! Changes of what the metadata store keeps: one at a time, each against the version that the one before has left.
//!
//! Nothing here changes before a change is written. When it is not known whether it was, since the answer failed or did not come, or another version
//! was found, the value is read: one of another epoch is another owner's, and this one is fenced for good; one of this epoch was written here, and its
//! number tells whether it is the change in question. If it is not, that one may still come, until a later change is written: only then does a ledger go that it
//! would have listed.

use std::collections::VecDeque;

use folio_sync::Arc;
use folio_sync::timers::TimerId;
use folio_sync::unwind::contained;
use folio_turn::Turn;

use super::Owner;
use super::change::Change;
use super::delete::delete_ledger;
use crate::error::LedgerError;
use crate::managed::key_of;
use crate::managed::record::Record;
use crate::managed::state::LedgerState;
use crate::storage::{self, Expected, StoreError, Versioned};

/// A change that is being written.
struct Writing {
    asked: u64,
    change: Change,
    /// What it makes of the value.
    record: Record,
    /// The changes to the pages of the ledger list.
    pages: Vec<storage::Change>,
    /// How often it was tried.
    tries: u32,
    /// Why it is not known whether it is written.
    unsure: Option<StoreError>,
    /// The version of what is written beside, if it is known.
    beside: Option<u64>,
}

/// How often one change is tried when what is found is not what had been written last.
const MOST_TRIES: u32 = 5;

/// Why a change is not written, and whether it never will be.
pub(super) struct NotWritten {
    error: StoreError,
    pub(super) is_certain: bool,
}

/// What is written, and what is to be.
pub(super) struct Register {
    /// What the store has, as far as is known.
    pub(super) record: Record,
    /// None while it is not known.
    version: Option<u64>,
    /// The number of the last change that was tried.
    pub(super) tried: u64,
    /// When the change that is being written says that it is.
    pub(super) written_at: u64,
    writing: Option<Box<Writing>>,
    pub(super) changes: VecDeque<Change>,
    /// New ledgers that a change lists which may still come.
    doubtful: Vec<i64>,
    alarm: Option<TimerId>,
}

impl Register {
    pub(super) fn new(record: Record, version: u64) -> Self {
        let tried = record.change;
        Self {
            record,
            version: Some(version),
            tried,
            written_at: 0,
            writing: None,
            changes: VecDeque::new(),
            doubtful: Vec::new(),
            alarm: None,
        }
    }

    /// The version of what is written, if it is known.
    pub(super) fn version(&self) -> Option<u64> {
        self.version
    }

    /// Whether something is being changed, or is going to be.
    pub(super) fn is_busy(&self) -> bool {
        self.writing.is_some() || !self.changes.is_empty()
    }
}

impl<T: Send + 'static> Owner<T> {
    /// Changes what is written, after the changes before.
    pub(super) fn change(&mut self, turn: &Turn<Self>, change: Change) {
        self.register.changes.push_back(change);
        self.write_next(turn);
    }

    fn write_next(&mut self, turn: &Turn<Self>) {
        while self.register.writing.is_none() {
            let Some(change) = self.register.changes.pop_front() else {
                // Changes are rare.
                return self.register.changes.shrink_to_fit();
            };
            self.register.written_at = self.wall();
            self.register.tried += 1;
            let Some((record, pages)) = self.record_after(turn, &change) else { continue };
            let asked = self.ask();
            self.register.writing = Some(Box::new(Writing {
                asked,
                change,
                record,
                pages,
                tries: 0,
                unsure: None,
                beside: None,
            }));
            match self.register.version {
                Some(version) => self.write(turn, version),
                None => self.read_again(turn, None),
            }
        }
    }

    fn write(&mut self, turn: &Turn<Self>, version: u64) {
        let asked = self.ask();
        let beside = match self.register.writing.as_deref() {
            Some(Writing { change: Change::Cursor(change), .. }) => self.cursor_changes(change),
            _ => Vec::new(),
        };
        let Some(writing) = &mut self.register.writing else { return };
        writing.asked = asked;
        writing.tries += 1;
        let is_properties = matches!(writing.change, Change::Properties(..));
        let checked = if is_properties { writing.record.check_properties() } else { Ok(()) };
        let change = writing.record.to_change(&self.core.name, Expected::Version(version));
        let changes = std::iter::once(change).chain(beside).chain(writing.pages.iter().cloned()).collect();
        let done = self.answer(turn, move |owner, turn, versions: Result<Vec<_>, _>| {
            if let (Ok(versions), Some(writing)) = (&versions, &mut owner.register.writing) {
                writing.beside = versions.get(1).copied().flatten();
            }
            owner.written(turn, asked, versions.map(|versions| versions.first().copied().flatten()));
        });
        if let Err(error) = checked {
            // In a step of its own: the next change may be too large, too.
            return done.tell(Err(error));
        }
        self.set_write_alarm(turn, asked, Self::written);
        contained(|| self.core.metadata.commit(changes, done));
    }

    fn set_write_alarm<A: 'static>(
        &mut self,
        turn: &Turn<Self>,
        asked: u64,
        late: fn(&mut Self, &Turn<Self>, u64, Result<A, StoreError>),
    ) {
        let most = self.options.metadata_timeout;
        self.register.alarm = self.alarm(turn, most, move |owner, turn| {
            let error = StoreError::Failed(format!("the metadata store did not answer within {most:?}"));
            late(owner, turn, asked, Err(error));
        });
    }

    /// Whether this is what is waited for; if so it is not any more.
    fn is_awaited(&mut self, asked: u64) -> bool {
        let is_awaited = self.register.writing.as_ref().is_some_and(|writing| writing.asked == asked);
        if is_awaited {
            self.stop_write_alarm();
        }
        is_awaited
    }

    fn stop_write_alarm(&mut self) {
        let mut alarm = self.register.alarm.take();
        self.cancel(&mut alarm);
    }

    fn written(&mut self, turn: &Turn<Self>, asked: u64, written: Result<Option<u64>, StoreError>) {
        if !self.is_awaited(asked) {
            return;
        }
        match written {
            Ok(version @ Some(_)) => {
                self.register.version = version;
                self.finish(turn, Ok(()));
            }
            Ok(None) => self.read_again(turn, Some(StoreError::Dropped)),
            Err(error @ (StoreError::Conflict { .. } | StoreError::Failed(_) | StoreError::Dropped)) => {
                self.read_again(turn, Some(error));
            }
            // Nothing of it was written.
            Err(error) => self.finish(turn, Err(NotWritten { error, is_certain: true })),
        }
    }

    /// Finds out what is written.
    fn read_again(&mut self, turn: &Turn<Self>, unsure: Option<StoreError>) {
        let asked = self.ask();
        self.register.version = None;
        let Some(writing) = &mut self.register.writing else { return };
        writing.asked = asked;
        writing.unsure = unsure;
        self.set_write_alarm(turn, asked, Self::found);
        let done = self.answer(turn, move |owner, turn, found| owner.found(turn, asked, found));
        contained(|| self.core.metadata.get(&key_of(&self.core.name), done));
    }

    fn found(&mut self, turn: &Turn<Self>, asked: u64, found: Result<Option<Versioned>, StoreError>) {
        if !self.is_awaited(asked) {
            return;
        }
        let found = match found {
            Ok(found) => found,
            Err(error) => return self.finish(turn, Err(NotWritten { error, is_certain: false })),
        };
        if found.is_none() && self.state == LedgerState::FencedForDeletion {
            // All of it is gone already.
            self.register.writing = None;
            return self.deleted(Ok(()));
        }
        // What is not there, or cannot be read here, is somebody else's.
        let kept = found.and_then(|found| Some((found.version, Record::decode(&found.value).ok()?)));
        let Some((version, kept)) = kept.filter(|(_, kept)| kept.epoch == self.register.record.epoch) else {
            return self.fence();
        };
        self.register.version = Some(version);
        let Some(writing) = &mut self.register.writing else { return };
        if writing.record.change == kept.change {
            return self.finish(turn, Ok(()));
        }
        match writing.unsure.take() {
            None | Some(StoreError::Conflict { .. }) if writing.tries < MOST_TRIES => {
                self.write(turn, version);
            }
            unsure => {
                // What has not come to an answer may come yet.
                let is_certain = matches!(unsure, None | Some(StoreError::Conflict { .. }));
                let error = unsure.unwrap_or(StoreError::Dropped);
                self.finish(turn, Err(NotWritten { error, is_certain }));
            }
        }
    }

    /// A change is written, or is not: what is to follow follows.
    fn finish(&mut self, turn: &Turn<Self>, result: Result<(), NotWritten>) {
        let Some(writing) = self.register.writing.take() else { return };
        let Writing { change, record, beside, .. } = *writing;
        let result = match result {
            Ok(()) => {
                self.register.record = record;
                // Whatever was on its way expects an older version.
                for ledger in std::mem::take(&mut self.register.doubtful) {
                    delete_ledger(&self.core, self.register.record.epoch, ledger);
                }
                Ok(())
            }
            Err(NotWritten { error: StoreError::Fenced { .. }, .. }) => {
                self.register.changes.push_front(change);
                return self.fence();
            }
            Err(error) => Err(error),
        };
        match (change, result) {
            (Change::Roll { asked, ledger }, Ok(())) => self.rolled(turn, asked, ledger),
            (Change::Roll { asked, ledger }, Err(NotWritten { error, is_certain })) => {
                if is_certain {
                    delete_ledger(&self.core, self.register.record.epoch, ledger);
                } else {
                    self.register.doubtful.push(ledger);
                }
                self.not_rolled(asked, error);
            }
            (Change::Trim, result) => self.trimmed(turn, result),
            (Change::Properties(properties, done), Ok(())) => {
                *self.core.properties.lock() = Arc::new(properties);
                done.tell(Ok(()));
            }
            (Change::Properties(_, done), Err(not)) => done.tell(Err(LedgerError::Storage(not.error))),
            (Change::ReleaseRescued(done), Ok(())) => {
                self.count_ledgers();
                done.tell(Ok(()));
                self.trim(turn);
            }
            (Change::ReleaseRescued(done), Err(not)) => {
                self.trim_later(turn);
                done.tell(Err(LedgerError::Storage(not.error)));
            }
            (Change::Cursor(change), result) => {
                self.cursor_changed(turn, change, result.map(|()| beside).map_err(|not| not.error));
            }
            (Change::Terminate, result) => self.terminated(result.map_err(|not| not.error)),
            (Change::Close, result) => self.closed(result.map_err(|not| LedgerError::Storage(not.error))),
            (Change::Delete, result) => self.marked_deleted(turn, result.map_err(|not| not.error)),
        }
        self.write_next(turn);
    }

    /// Writes nothing more; who asked for it is told why.
    pub(super) fn write_no_more(&mut self, why: &LedgerError) {
        self.stop_write_alarm();
        let writing = self.register.writing.take().map(|writing| writing.change);
        if let Some(Change::Roll { ledger, .. }) = writing {
            // The list may have it yet.
            self.register.doubtful.push(ledger);
        }
        let queued = std::mem::take(&mut self.register.changes);
        for change in writing.into_iter().chain(queued) {
            match change {
                Change::Properties(_, done) | Change::ReleaseRescued(done) => done.tell(Err(why.clone())),
                Change::Cursor(change) => change.refuse(why),
                Change::Roll { ledger, .. } if !self.register.doubtful.contains(&ledger) => {
                    delete_ledger(&self.core, self.register.record.epoch, ledger);
                }
                Change::Roll { .. } | Change::Trim | Change::Terminate | Change::Close | Change::Delete => {}
            }
        }
        self.trim_is_wanted = false;
    }
}
