//! The store's thread: takes requests, writes them as one, answers.

use std::io;
use std::mem::take;

use folio_sync::Arc;
use folio_sync::unwind::drop_all;

use super::compact::Compaction;
use super::index::Extent;
use super::pack::{self, Packed};
use super::record::{self, Kind, Record, SHUT};
use super::request::{Answer, Effect, Request};
use super::roll::Active;
use super::space::Space;
use super::{Shared, segment, snapshot};
use crate::storage::done::Done;
use crate::storage::error::StoreError;
use crate::storage::layer::{Directory, StoreFile, is_too_many_files};
use crate::storage::log::{Append, Appended, Durability};
use crate::storage::table::{Table, Verdict};

/// What only the store's thread knows.
pub(super) struct Writer<D: Directory> {
    pub(super) shared: Arc<Shared<D>>,
    /// With what is staged.
    pub(super) table: Table,
    pub(super) active: Active<D::File>,
    pub(super) space: Space<D>,
    pub(super) compaction: Compaction,
    /// The newest generation that was ever begun.
    pub(super) newest: u64,
    pub(super) failed: Option<StoreError>,
    /// Whether nothing more is written to this segment, though the next one found no room to begin.
    pub(super) is_left: bool,
    /// How many bytes behind the end are still to be taken back.
    refused: u32,
    work: Work,
}

/// What is to be written at once.
#[derive(Default)]
struct Work {
    buffer: Vec<u8>,
    /// Of all batches, in their order.
    packed: Vec<Packed>,
    effects: Vec<Effect>,
    answers: Vec<Answer>,
    entries: usize,
    /// Whether something in it is to be on disk whatever the store's durability.
    sync: bool,
    /// Whether something else than an append is answered with it.
    others: bool,
}

/// What is answered when the system had no room, be it on the disk or among the open files: that may change.
pub(crate) fn no_room(error: &io::Error) -> Option<StoreError> {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Some(StoreError::Full),
        _ if is_too_many_files(error) => Some(StoreError::TooManyFiles),
        _ => None,
    }
}

impl<D: Directory> Writer<D> {
    pub(super) fn new(
        shared: Arc<Shared<D>>,
        table: Table,
        active: Active<D::File>,
        space: Space<D>,
    ) -> Self {
        let newest = active.generation;
        Self {
            shared,
            table,
            active,
            space,
            compaction: Compaction::default(),
            newest,
            failed: None,
            is_left: false,
            refused: 0,
            work: Work::default(),
        }
    }

    pub(super) fn shared(&self) -> &Arc<Shared<D>> {
        &self.shared
    }

    /// Does all of this.
    pub(super) fn step(&mut self, requests: &mut Vec<Request>) {
        for request in requests.drain(..) {
            match &self.failed {
                Some(error) => request.refuse(error.clone()),
                None => self.take(request),
            }
        }
        // Each was told for itself.
        let _told = self.commit();
    }

    /// Says in the log that all before it is on disk.
    pub(super) fn finish(&mut self) {
        self.remove_free_segments(1);
        if self.failed.is_some() || self.take_back().is_err() || self.active.file.sync().is_err() {
            return;
        }
        self.active.synced = self.active.offset;
        if self.fits(record::size(0), deletions(self.table.ledgers.len())) {
            let Active { ref file, generation, offset, .. } = self.active;
            let mut buffer = Vec::new();
            Record::mark(generation, offset, SHUT).encode(&mut buffer);
            // Without it the log says less, but nothing wrong.
            drop(file.write_at(offset.into(), &buffer).and_then(|()| file.sync()));
        }
    }

    fn take(&mut self, request: Request) {
        // Only appends can be answered before they are written, and only those that do not hang on what may still be refused: they are written alone.
        let append = matches!(request, Request::Append { .. });
        if self.in_memory() && !self.work.answers.is_empty() && append == self.work.others {
            // Each was told for itself.
            let _told = self.commit();
        }
        match request {
            Request::Append { append, weight, done } => self.append(append, weight, done),
            Request::Create { group, ledger, epoch, done } => {
                let made = self.create(group, ledger, epoch);
                let made = made.map(|effect| (Some(effect), ()));
                self.stage(made, |answer| Answer::Unit(done, answer));
            }
            Request::Close { ledger, epoch, done } => {
                let closed = self.table.check_close(ledger, epoch).and_then(|verdict| match verdict {
                    Verdict::Done(last) => Ok((None, last)),
                    Verdict::Do(last) => {
                        self.control(Kind::Close, ledger, last, epoch, &[])?;
                        self.table.close(ledger);
                        Ok((Some(Effect::Close { ledger }), last))
                    }
                });
                self.stage(closed, |answer| Answer::Last(done, answer));
            }
            Request::Recover { ledger, epoch, done } => {
                let recovered = self.table.check_recover(ledger, epoch).and_then(|verdict| match verdict {
                    Verdict::Done(last) => Ok((None, last)),
                    Verdict::Do(last) => {
                        self.control(Kind::Recover, ledger, last, epoch, &[])?;
                        self.table.recover(ledger, epoch);
                        Ok((Some(Effect::Recover { ledger, epoch }), last))
                    }
                });
                self.stage(recovered, |answer| Answer::Last(done, answer));
            }
            Request::Delete { ledger, epoch, done } => {
                let deleted = self.table.check_delete(ledger, epoch).and_then(|()| {
                    self.control(Kind::Delete, ledger, 0, epoch, &[])?;
                    self.table.delete(ledger);
                    Ok((Some(Effect::Delete { ledger }), ()))
                });
                self.stage(deleted, |answer| Answer::Unit(done, answer));
            }
            Request::Pair { store_id, done } => {
                let paired = match self.table.store_id {
                    Some(existing) => Ok((None, existing)),
                    None => self.control(Kind::Pair, 0, 0, store_id, &[]).map(|_| {
                        self.table.store_id = Some(store_id);
                        (Some(Effect::Pair { store_id }), store_id)
                    }),
                };
                self.stage(paired, |answer| Answer::Paired(done, answer));
            }
        }
        // Only now: what was staged before may have gone since.
        self.work.others |= !append;
    }

    fn stage<T>(
        &mut self,
        done: Result<(Option<Effect>, T), StoreError>,
        answer: impl FnOnce(Result<T, StoreError>) -> Answer,
    ) {
        let done = done.map(|(effect, value)| {
            self.work.effects.extend(effect);
            value
        });
        self.work.answers.push(answer(done));
    }

    /// Whether appends are answered before they are written.
    fn in_memory(&self) -> bool {
        self.shared.options.durability == Durability::Memory
    }

    fn append(&mut self, append: Append, weight: usize, done: Done<Appended>) {
        let options = &self.shared.options;
        let full = self.work.buffer.len() + weight > options.max_write_bytes
            || self.work.entries + append.entries.len() > options.max_write_entries;
        if full {
            // Each was told for itself.
            let _told = self.commit();
        }
        // Again: what was staged before may have failed.
        let next = self.room(&append, weight).and_then(|()| self.table.check_append(&append));
        let staged = match next {
            Ok(next) => Ok((Some(self.stage_entries(append, next)), next - 1)),
            Err(error) => {
                drop_all(append.entries);
                Err(error)
            }
        };
        self.stage(staged, |answer| Answer::Appended(done, answer));
    }

    /// Adds the records of a batch, for which there is room.
    fn stage_entries(&mut self, append: Append, next: i64) -> Effect {
        let offset = self.end();
        let Active { generation, synced, .. } = self.active;
        let Work { buffer, packed, .. } = &mut self.work;
        let before = packed.len();
        pack::encode(&append, generation, synced, buffer, packed);
        let records = packed.len() - before;
        self.work.entries += append.entries.len();
        self.table.appended(append.ledger, next);
        let Append { ledger, first, entries, .. } = append;
        Effect::Append { ledger, first, offset, records, entries }
    }

    /// Sees to room for a batch of this weight; what is refused anyhow needs none.
    fn room(&mut self, append: &Append, weight: usize) -> Result<(), StoreError> {
        self.table.check_append(append)?;
        match self.room_for_entries(weight) {
            Err(StoreError::Full) if self.space.is_exhausted => {
                self.commit()?;
                self.roll_to_small_segment()?;
                self.room_for_entries(weight)
            }
            room => room,
        }
    }

    fn room_for_entries(&mut self, weight: usize) -> Result<(), StoreError> {
        let reserve = self.shared.options.reserve(self.table.ledgers.len());
        self.make_room(weight, reserve)?;
        if self.fits(weight, reserve + self.sparse_limit(self.active.bytes.into())) {
            return Ok(());
        }
        // Unless another segment can follow, the rest of this one is reserved for compaction.
        match self.ensure_free_segment() {
            Err(StoreError::TooManyFiles) => Ok(()),
            ensured => ensured,
        }
    }

    /// Stages a copy of `record`, the first record of a run in a sealed segment, where it occupies `source`.
    pub(super) fn stage_move(&mut self, record: &Record<'_>, source: Extent) -> Result<(), StoreError> {
        let reserve = self.shared.options.final_reserve(self.table.ledgers.len());
        self.make_room(record::size(record.payload.len()), reserve)?;
        let (offset, source_end) = (self.end(), source.end);
        let Active { generation, synced, .. } = self.active;
        Record { kind: Kind::Moved, generation, synced, ..*record }.encode(&mut self.work.buffer);
        let copy = Extent { offset, end: self.end(), ..source };
        self.work.effects.push(Effect::Move { ledger: record.ledger, source_end, copy });
        // The copy must be durable before the source is freed, whatever the store's durability.
        (self.work.sync, self.work.others) = (true, true);
        Ok(())
    }

    fn create(&mut self, group: String, ledger: i64, epoch: u64) -> Result<Effect, StoreError> {
        self.table.check_create(&group, ledger, epoch)?;
        let options = &self.shared.options;
        if snapshot::size(&self.table) + snapshot::MOST_A_LEDGER > options.max_snapshot()
            || deletions(self.table.ledgers.len() + 1) > options.max_deletions()
        {
            return Err(StoreError::TooManyLedgers);
        }
        let offset = self.control(Kind::Create, ledger, 0, epoch, group.as_bytes())?;
        let created = (self.active.generation, offset.into());
        self.table.create(&group, ledger, epoch, created);
        Ok(Effect::Create { group, ledger, epoch, created })
    }

    /// Adds a record that is no entry; where it is.
    fn control(
        &mut self,
        kind: Kind,
        ledger: i64,
        entry: i64,
        epoch: u64,
        payload: &[u8],
    ) -> Result<u32, StoreError> {
        // A full store can delete each ledger, whatever else was asked before.
        let ledgers = self.table.ledgers.len();
        let left = match kind {
            Kind::Delete => 0,
            Kind::Create => self.shared.options.final_reserve(ledgers + 1),
            _ => deletions(ledgers),
        };
        self.make_room(record::size(payload.len()), left)?;
        let offset = self.end();
        self.record(kind, ledger, entry, epoch, payload);
        self.work.sync = true;
        Ok(offset)
    }

    fn record(&mut self, kind: Kind, ledger: i64, entry: i64, epoch: u64, payload: &[u8]) {
        let Active { generation, synced, .. } = self.active;
        Record { kind, generation, ledger, entry, count: 0, epoch, synced, payload }
            .encode(&mut self.work.buffer);
    }

    /// Where the next record goes.
    fn end(&self) -> u32 {
        self.active.offset + u32::try_from(self.work.buffer.len()).expect("a segment is smaller")
    }

    /// Whether so many bytes fit into the segment, with others left.
    pub(super) fn fits(&self, bytes: usize, left: usize) -> bool {
        self.end() as usize + bytes + left <= self.active.bytes as usize
    }

    /// Sees to it that so many bytes fit into the segment, with others left; begins the next one if need be.
    fn make_room(&mut self, bytes: usize, left: usize) -> Result<(), StoreError> {
        if !self.is_left && self.fits(bytes, left) {
            return Ok(());
        }
        // What was asked was checked against what is staged: if that is refused, so is this.
        self.commit()?;
        self.roll()
    }

    pub(super) fn fail(&mut self, what: &str, error: &io::Error) -> StoreError {
        let error = StoreError::failed(what, error);
        self.failed = Some(error.clone());
        self.shared.state.lock().failed = Some(error.clone());
        error
    }

    /// Writes what is staged, makes it visible, answers; whether that went well.
    pub(super) fn commit(&mut self) -> Result<(), StoreError> {
        let Work { mut buffer, mut packed, mut effects, mut answers, sync, others, .. } =
            take(&mut self.work);
        let durability = self.shared.options.durability;
        // Only if nothing is known to keep it from being written.
        let early = self.in_memory() && !others && self.failed.is_none() && self.take_back().is_ok();
        if early {
            self.shared.state.lock().keep(&effects);
            tell(&mut answers, durability, None);
        }
        let mut written = match &self.failed {
            Some(error) => Err(error.clone()),
            None => self.write(&buffer, early),
        };
        if written.is_ok() && (sync || durability >= Durability::Synced) {
            written = self.sync();
        }
        match &written {
            Ok(()) => self.publish(&effects, &packed),
            Err(_) => self.table = self.shared.state.lock().table.clone(),
        }
        tell(&mut answers, durability, written.as_ref().err());
        buffer.clear();
        packed.clear();
        // Payloads may go with it: nobody waits for that.
        drop_all(effects.drain(..).flat_map(Effect::into_payloads));
        self.work = Work { buffer, packed, effects, answers, ..Work::default() };
        self.look_ahead();
        written
    }

    /// Writes this; a failure is the last for what is answered, or if it is not for want of room.
    fn write(&mut self, bytes: &[u8], answered: bool) -> Result<(), StoreError> {
        if bytes.is_empty() {
            return Ok(());
        }
        self.take_back()?;
        let length = u32::try_from(bytes.len()).expect("a segment is smaller");
        if let Err(error) = self.active.file.write_at(self.active.offset.into(), bytes) {
            if let Some(full) = no_room(&error).filter(|_| !answered) {
                self.refused = length;
                // As long as it may be there after a crash, nobody is told that it is not.
                self.take_back().map_err(|_| self.failed.clone().unwrap_or(StoreError::Dropped))?;
                return Err(full);
            }
            return Err(self.fail("writing", &error));
        }
        self.active.offset += length;
        Ok(())
    }

    /// Puts on disk what is written; a sync that fails is the last.
    fn sync(&mut self) -> Result<(), StoreError> {
        if self.active.synced < self.active.offset {
            if let Err(error) = self.active.file.sync() {
                return Err(self.fail("syncing", &error));
            }
            self.active.synced = self.active.offset;
        }
        Ok(())
    }

    /// What was refused must not be there after a crash, not even in part; there may be no room for that, either, until later.
    pub(super) fn take_back(&mut self) -> Result<(), StoreError> {
        if self.refused == 0 {
            return Ok(());
        }
        let Active { ref file, offset, .. } = self.active;
        let cleared = segment::clear(&**file, offset..offset + self.refused);
        if let Some(full) = cleared.as_ref().err().and_then(no_room) {
            return Err(full);
        }
        if let Err(error) = cleared.and_then(|()| file.sync()) {
            return Err(self.fail("taking back what did not fit", &error));
        }
        self.refused = 0;
        Ok(())
    }

    /// Makes what is written visible; of what was so already the file is known now.
    fn publish(&mut self, effects: &[Effect], mut packed: &[Packed]) {
        let shared = Arc::clone(&self.shared);
        let mut state = shared.state.lock();
        let in_memory = take(&mut state.in_memory);
        let mut emptied = Vec::new();
        for effect in effects {
            match *effect {
                Effect::Append { ledger, first, offset, records, .. } => {
                    let (its, others) = packed.split_at(records);
                    packed = others;
                    let (mut offset, mut next) = (offset, first);
                    for &(count, size, payload) in its {
                        let entries = next..next + i64::from(count);
                        let record = Extent { entries, offset, end: offset + size, payload };
                        state.index.add_record(ledger, &self.active.segment, self.active.generation, &record);
                        (offset, next) = (record.end, record.entries.end);
                    }
                    state.table.appended(ledger, next);
                }
                Effect::Create { ref group, ledger, epoch, created } => {
                    state.table.create(group, ledger, epoch, created);
                }
                Effect::Close { ledger } => state.table.close(ledger),
                Effect::Recover { ledger, epoch } => state.table.recover(ledger, epoch),
                Effect::Delete { ledger } => {
                    state.table.delete(ledger);
                    emptied.extend(state.index.remove_ledger(ledger));
                    self.compaction.is_stale = true;
                }
                Effect::Move { ledger, source_end, ref copy } => {
                    emptied.extend(state.index.remove_record(ledger, copy, source_end));
                    state.index.add_record(ledger, &self.active.segment, self.active.generation, copy);
                }
                Effect::Pair { store_id } => state.table.store_id = Some(store_id),
            }
        }
        drop(state);
        for (generation, segment) in emptied {
            if generation != self.active.generation {
                self.set_free(generation, segment);
            }
        }
        // Payloads may go with it.
        drop_all(in_memory.into_values().flat_map(|(_, entries)| entries));
    }
}

/// How much room it takes to delete so many ledgers.
pub(super) const fn deletions(ledgers: usize) -> usize {
    ledgers * record::size(0)
}

/// Tells all of these, or this error.
fn tell(answers: &mut Vec<Answer>, durability: Durability, failed: Option<&StoreError>) {
    for answer in answers.drain(..) {
        answer.tell(durability, failed);
    }
}
