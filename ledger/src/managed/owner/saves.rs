//! What each cursor has deleted is written, one write at a time, which has all that came until then.
//!
//! It is written against the version of the cursor's head, which the next owner changes before it begins; so a write of the owner before is refused.

use std::collections::BTreeMap;
use std::time::Duration;

use folio_sync::Arc;
use folio_sync::atomic::Ordering;
use folio_sync::timers::TimerId;
use folio_sync::unwind::contained;
use folio_turn::Turn;

use super::Owner;
use crate::cursor::{CursorCore, CursorError, Head, Image, Marks, Phase, fence_of, key_of};
use crate::error::LedgerError;
use crate::storage::{self, Expected, StoreError, Versioned};

/// How long after a write that failed the next one comes, unless somebody wants it sooner.
const TRY_AGAIN: Duration = Duration::from_secs(1);
/// How often one change is tried when another version is found than was expected.
const MOST_TRIES: u32 = 5;

/// A cursor that is being written.
struct Save {
    marks: Arc<Marks>,
    image: Image,
    tries: u32,
    /// Why it is not known whether it is written.
    unsure: Option<StoreError>,
    alarm: Option<TimerId>,
}

impl Save {
    /// Whether its cursor is still there: what is found of one that is deleted is nothing, or another's.
    fn is_wanted(&self) -> bool {
        self.marks.lock().keeping.as_ref().is_some_and(|keeping| keeping.ended.is_none())
    }
}

/// Cursors that are being written, by the number that the store was asked with.
#[derive(Default)]
pub(super) struct Saves {
    by_number: BTreeMap<u64, Save>,
    /// The timers of cursors that rest, one each: they keep this ledger, and the stores.
    rests: BTreeMap<u64, TimerId>,
    /// Why one of the writes since the ledger is to be closed failed.
    failure: Option<Box<StoreError>>,
    /// All has been written since then.
    is_last: bool,
}

impl Saves {
    pub(super) fn is_busy(&self) -> bool {
        !self.by_number.is_empty()
    }

    /// Somebody wants the ledger closed, as the first one or not: what was deleted until now is written before.
    pub(super) fn begin_last(&mut self, is_first: bool) {
        self.is_last = false;
        self.failure.take_if(|_| is_first);
    }

    /// Why one of the last writes failed, if one did.
    pub(super) fn take_failure(&mut self) -> Option<StoreError> {
        self.failure.take().map(|failure| *failure)
    }
}

impl<T: Send + 'static> Owner<T> {
    /// What is to be written of a cursor.
    pub(super) fn image_of(&self, marks: &Marks) -> Option<Image> {
        let draft = marks.lock().draft(self.register.record.epoch)?;
        let first = draft.first_left();
        let first = self.core.segment_of(first).position(first);
        Some(draft.image(first, self.options.max_cursor_bytes))
    }

    /// Writes what a cursor has deleted, if that waits for it; once the ledger is to be closed, with all others.
    pub(crate) fn save(&mut self, turn: &Turn<Self>, marks: Arc<Marks>) {
        // Cursors that go on deleting would hold the close up.
        if self.takes_changes() {
            self.save_now(turn, marks);
        }
    }

    fn save_now(&mut self, turn: &Turn<Self>, marks: Arc<Marks>) {
        let (version, rest) = match marks.lock().keeping.as_deref_mut() {
            Some(keeping) if keeping.phase == Phase::Queued && keeping.ended.is_none() => {
                (keeping.version, std::mem::take(&mut keeping.rest))
            }
            _ => return,
        };
        // Somebody may have wanted it written before its rest was over.
        let mut rest = self.saves.rests.remove(&rest);
        self.cancel(&mut rest);
        let Some(image) = self.image_of(&marks) else { return };
        let save = Save { marks, image, tries: 0, unsure: None, alarm: None };
        match version {
            Some(version) => self.write_cursor(turn, save, version),
            None => self.read_cursor(turn, save),
        }
    }

    /// Writes all that has changed, once before the ledger is closed; whether there is something. What changes meanwhile comes too late.
    pub(super) fn save_all(&mut self, turn: &Turn<Self>) -> bool {
        if std::mem::replace(&mut self.saves.is_last, true) {
            return false;
        }
        // What failed before is made up for now.
        self.saves.failure = None;
        let durable: Vec<_> = self.core.cursors.lock().durable.values().map(Arc::clone).collect();
        for marks in durable {
            let is_changed = marks.lock().keeping.as_deref_mut().is_some_and(|keeping| {
                keeping.queue(true);
                keeping.is_changed
            });
            if is_changed {
                self.save_now(turn, marks);
            }
        }
        self.saves.is_busy()
    }

    /// Writes cursors at once that are only for that behind the first ledger: it goes then.
    pub(super) fn write_what_holds(&mut self, turn: &Turn<Self>) {
        // Relaxed: this is who writes it.
        let trim_at = self.core.trim_at.load(Ordering::Relaxed);
        let mut holding = Vec::new();
        for marks in self.core.cursors.lock().durable.values().filter(|marks| marks.holds(trim_at)) {
            if marks.lock().keeping.as_deref_mut().is_some_and(|keeping| keeping.queue(true)) {
                holding.push(Arc::clone(marks));
            }
        }
        for marks in holding {
            self.save(turn, marks);
        }
    }

    fn write_cursor(&mut self, turn: &Turn<Self>, mut save: Save, version: u64) {
        save.tries += 1;
        let asked = self.ask();
        let mut changes = save.image.changes(self.register.record.id, Expected::Version(version));
        // It changes nothing: there is none, or the next owner is taking over.
        changes.push(storage::Change { key: self.fence_key(), expected: Expected::Absent, value: None });
        let pieces = save.image.head.pieces;
        if let Some(keeping) = save.marks.lock().keeping.as_deref_mut() {
            keeping.pieces = keeping.pieces.max(pieces);
        }
        let done = self.answer(turn, move |owner, turn, versions: Result<Vec<_>, _>| {
            owner.cursor_written(turn, asked, versions.map(|versions| versions.first().copied().flatten()));
        });
        self.expect_cursor(turn, save, asked, Self::cursor_written);
        contained(|| self.core.metadata.commit(changes, done));
    }

    fn expect_cursor<A: 'static>(
        &mut self,
        turn: &Turn<Self>,
        mut save: Save,
        asked: u64,
        late: fn(&mut Self, &Turn<Self>, u64, Result<A, StoreError>),
    ) {
        let most = self.options.metadata_timeout;
        save.alarm = self.alarm(turn, most, move |owner, turn| {
            let error = StoreError::Failed(format!("the metadata store did not answer within {most:?}"));
            late(owner, turn, asked, Err(error));
        });
        self.saves.by_number.insert(asked, save);
    }

    /// The write that an answer is for, if that is waited for.
    fn awaited_save(&mut self, asked: u64) -> Option<Save> {
        let mut save = self.saves.by_number.remove(&asked)?;
        self.cancel(&mut save.alarm);
        Some(save)
    }

    fn cursor_written(&mut self, turn: &Turn<Self>, asked: u64, written: Result<Option<u64>, StoreError>) {
        let Some(mut save) = self.awaited_save(asked).filter(Save::is_wanted) else { return };
        match written {
            Ok(Some(version)) => self.saved(turn, save, Ok(version)),
            Ok(None) => self.read_cursor(turn, save),
            Err(StoreError::Conflict { key, .. }) if key == self.fence_key() => self.fence(),
            Err(error @ (StoreError::Conflict { .. } | StoreError::Failed(_) | StoreError::Dropped)) => {
                save.unsure = Some(error);
                self.read_cursor(turn, save);
            }
            // Nothing of it was written.
            Err(error) => self.saved(turn, save, Err(error)),
        }
    }

    /// Where the next owner forbids this one to write cursors.
    fn fence_key(&self) -> String {
        fence_of(self.register.record.id, self.register.record.epoch)
    }

    /// Finds out what is written.
    fn read_cursor(&mut self, turn: &Turn<Self>, save: Save) {
        let asked = self.ask();
        let key = key_of(self.register.record.id, &save.image.name, 0);
        let done = self.answer(turn, move |owner, turn, found| owner.cursor_found(turn, asked, found));
        self.expect_cursor(turn, save, asked, Self::cursor_found);
        contained(|| self.core.metadata.get(&key, done));
    }

    fn cursor_found(&mut self, turn: &Turn<Self>, asked: u64, found: Result<Option<Versioned>, StoreError>) {
        let Some(mut save) = self.awaited_save(asked).filter(Save::is_wanted) else { return };
        let found = match found {
            Ok(found) => found,
            Err(error) => return self.saved(turn, save, Err(error)),
        };
        let Some(Versioned { version, value }) = found else {
            // Only another owner takes away what is there.
            return self.fence();
        };
        let kept = Head::decode(&value).map(|(head, _)| (head.epoch, head.change));
        match (kept, save.unsure.take()) {
            (Some((epoch, _)), _) if epoch > self.register.record.epoch => self.fence(),
            (Some((_, change)), _) if change == save.image.head.change => self.saved(turn, save, Ok(version)),
            (_, None | Some(StoreError::Conflict { .. })) if save.tries < MOST_TRIES => {
                self.write_cursor(turn, save, version);
            }
            // It may still come: what is written next finds out.
            (_, unsure) => self.saved(turn, save, Err(unsure.unwrap_or(StoreError::Dropped))),
        }
    }

    /// A cursor is written, or is not: those that wait are told, and what has changed meanwhile is next.
    fn saved(&mut self, turn: &Turn<Self>, save: Save, result: Result<u64, StoreError>) {
        let Save { marks, image, .. } = save;
        let number = self.ask();
        let cursors = self.core.cursors.lock();
        let mut deleted = marks.lock();
        let Some(keeping) = deleted.keeping.as_deref_mut() else { return };
        if keeping.ended.is_some() {
            return;
        }
        let told = std::mem::take(&mut keeping.told);
        // One that came while this was written is of the next.
        let reset = keeping.reset.take_if(|_| image.is_reset);
        keeping.version = result.as_ref().ok().copied();
        // Relaxed: this is who writes it.
        let trim_at = self.core.trim_at.load(Ordering::Relaxed);
        let mut lets_go = false;
        if result.is_ok() {
            keeping.pieces = image.head.pieces;
            keeping.note_left_out(image.left_out, &self.core.counts.left_out_entries);
            // What a reset that came meanwhile goes back to is still needed.
            let first = keeping.reset.as_ref().map_or(i64::MAX, |reset| reset.to).min(image.first_left);
            lets_go = marks.hold_written(first) < trim_at && trim_at <= first;
        }
        keeping.is_changed |= result.is_err();
        let pause = match &result {
            Ok(_) => self.options.cursor_interval,
            Err(_) => self.options.cursor_interval.max(TRY_AGAIN),
        };
        // A reset that was told to have failed may still come: what is so instead is written at once.
        let is_undone = reset.is_some() && result.is_err();
        self.saves.is_last &= !is_undone;
        let holds = result.is_ok() && marks.holds(trim_at);
        let is_wanted = !keeping.waiting.is_empty() || keeping.reset.is_some() || is_undone || holds;
        let is_next = keeping.is_changed && (is_wanted || pause.is_zero());
        keeping.phase = match (is_next, pause.is_zero()) {
            (true, _) => Phase::Queued,
            (false, true) => Phase::Idle,
            (false, false) => Phase::Resting,
        };
        let (rests, written) = (keeping.phase == Phase::Resting, keeping.written());
        keeping.rest = if rests { number } else { 0 };
        let mut moved = None;
        if let (Some(reset), Ok(_)) = (&reset, &result) {
            let segment = self.core.segment_of(reset.to);
            let place = segment.position(reset.to);
            marks.restart(&mut deleted, reset.to, segment);
            // Whoever reads by it now, be it another one than who asked for that.
            moved = cursors.reader_of(&marks).map(|reader| (reader, reset.to, place));
        }
        drop((deleted, cursors));
        if let Some((reader, to, place)) = moved {
            CursorCore::move_to(&reader, &self.core, to, place);
        }
        self.core.counts.cursor_writes.add(result.is_ok().into());
        self.core.counts.failed_cursor_writes.add(result.is_err().into());
        let error = result.err();
        if let Some(error) = &error {
            self.saves.failure = Some(Box::new(error.clone()));
        }
        let told_so = error.map_or(Ok(()), |error| Err(CursorError::from(LedgerError::Storage(error))));
        for done in told {
            done.tell(told_so.clone().map(|()| written));
        }
        if let Some(reset) = reset {
            reset.done.tell(told_so);
        }
        if lets_go {
            self.trim(turn);
        }
        if is_next {
            self.save(turn, marks);
        } else if rests {
            let rested = Arc::clone(&marks);
            let alarm = self.alarm(turn, pause, move |owner, turn| {
                if owner.saves.rests.remove(&number).is_some() {
                    owner.rested(turn, rested);
                }
            });
            // Without a timer it rests until somebody wants it written.
            self.saves.rests.extend(alarm.map(|alarm| (number, alarm)));
        }
    }

    /// A cursor has rested: what has changed meanwhile is written.
    fn rested(&mut self, turn: &Turn<Self>, marks: Arc<Marks>) {
        let mut deleted = marks.lock();
        let Some(keeping) = deleted.keeping.as_deref_mut().filter(|keeping| keeping.phase == Phase::Resting)
        else {
            return;
        };
        keeping.phase = if keeping.is_changed { Phase::Queued } else { Phase::Idle };
        drop(deleted);
        self.save(turn, marks);
    }

    /// Writes no cursor any more: those that wait are told why.
    pub(super) fn end_cursors(&mut self, why: &LedgerError) {
        for (_, mut save) in std::mem::take(&mut self.saves.by_number) {
            self.cancel(&mut save.alarm);
        }
        for (_, rest) in std::mem::take(&mut self.saves.rests) {
            self.cancel(&mut Some(rest));
        }
        let durable: Vec<_> = self.core.cursors.lock().durable.values().map(Arc::clone).collect();
        for marks in durable {
            let ended = marks.lock().keeping.as_deref_mut().map(|keeping| keeping.end(why.clone().into()));
            if let Some(ended) = ended {
                ended.tell();
            }
        }
    }
}
