//! The store's thread: takes requests, writes them as one, answers.

use std::io;
use std::mem::take;

use folio_sync::Arc;
use folio_sync::unwind::drop_all;

use super::compact::CompactionState;
use super::index::RecordExtent;
use super::pack::{self, RecordSizes};
use super::record::{self, MARKER_SHUTDOWN, Record, RecordKind};
use super::request::{Completion, Effect, WriteRequest};
use super::roll::ActiveSegment;
use super::segment_pool::SegmentPool;
use super::{Shared, segment, snapshot};
use crate::storage::done::Done;
use crate::storage::error::StoreError;
use crate::storage::layer::{Directory, StoreFile, is_too_many_files};
use crate::storage::log::{Append, Appended, Durability};
use crate::storage::table::{CloseCheck, LedgerTable};

/// What only the store's thread knows.
pub(super) struct LogWriter<D: Directory> {
    pub(super) shared: Arc<Shared<D>>,
    /// With what is staged.
    pub(super) table: LedgerTable,
    pub(super) active: ActiveSegment<D::File>,
    pub(super) segment_pool: SegmentPool<D>,
    pub(super) compaction: CompactionState,
    /// The newest generation that was ever begun.
    pub(super) last_generation: u64,
    pub(super) failure: Option<StoreError>,
    /// Whether nothing more is written to this segment, though the next one found no room to begin.
    pub(super) must_roll: bool,
    /// How many bytes behind the end are still to be taken back.
    rollback_bytes: u32,
    batch: WriteBatch,
}

/// What is to be written at once.
#[derive(Default)]
struct WriteBatch {
    buffer: Vec<u8>,
    /// Of all batches, in their order.
    record_sizes: Vec<RecordSizes>,
    effects: Vec<Effect>,
    completions: Vec<Completion>,
    entry_count: usize,
    /// Whether something in it is to be on disk whatever the store's durability.
    needs_sync: bool,
    /// Whether something else than an append is answered with it.
    has_non_appends: bool,
}

/// What is answered when the system had no room, be it on the disk or among the open files: that may change.
pub(crate) fn capacity_error(error: &io::Error) -> Option<StoreError> {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Some(StoreError::Full),
        _ if is_too_many_files(error) => Some(StoreError::TooManyFiles),
        _ => None,
    }
}

impl<D: Directory> LogWriter<D> {
    pub(super) fn new(
        shared: Arc<Shared<D>>,
        table: LedgerTable,
        active: ActiveSegment<D::File>,
        space: SegmentPool<D>,
    ) -> Self {
        let newest = active.generation;
        Self {
            shared,
            table,
            active,
            segment_pool: space,
            compaction: CompactionState::default(),
            last_generation: newest,
            failure: None,
            must_roll: false,
            rollback_bytes: 0,
            batch: WriteBatch::default(),
        }
    }

    pub(super) fn shared(&self) -> &Arc<Shared<D>> {
        &self.shared
    }

    /// Does all of this.
    pub(super) fn process_requests(&mut self, requests: &mut Vec<WriteRequest>) {
        for request in requests.drain(..) {
            match &self.failure {
                Some(error) => request.reject(error.clone()),
                None => self.handle_request(request),
            }
        }
        // Each was told for itself.
        let _told = self.commit();
    }

    /// Says in the log that all before it is on disk.
    pub(super) fn shutdown(&mut self) {
        self.remove_free_segments(1);
        if self.failure.is_some() || self.undo_partial_write().is_err() || self.active.file.sync().is_err() {
            return;
        }
        self.active.synced_offset = self.active.write_offset;
        if self.fits(record::encoded_len(0), deletion_reserve(self.table.ledgers.len())) {
            let ActiveSegment { ref file, generation, write_offset: offset, .. } = self.active;
            let mut buffer = Vec::new();
            Record::sync_marker(generation, offset, MARKER_SHUTDOWN).encode(&mut buffer);
            // Without it the log says less, but nothing wrong.
            drop(file.write_at(offset.into(), &buffer).and_then(|()| file.sync()));
        }
    }

    fn handle_request(&mut self, request: WriteRequest) {
        // Only appends can be answered before they are written, and only those that do not hang on what may still be refused: they are written alone.
        let append = matches!(request, WriteRequest::Append { .. });
        if self.acks_before_write()
            && !self.batch.completions.is_empty()
            && append == self.batch.has_non_appends
        {
            // Each was told for itself.
            let _told = self.commit();
        }
        match request {
            WriteRequest::Append { append, weight, done } => self.stage_append(append, weight, done),
            WriteRequest::Create { group, ledger, epoch, done } => {
                let made = self.stage_create(group, ledger, epoch);
                let made = made.map(|effect| (Some(effect), ()));
                self.stage_result(made, |answer| Completion::Unit(done, answer));
            }
            WriteRequest::Close { ledger, epoch, done } => {
                let closed = self.table.check_close(ledger, epoch).and_then(|verdict| match verdict {
                    CloseCheck::AlreadyApplied(last) => Ok((None, last)),
                    CloseCheck::Required(last) => {
                        self.stage_control_record(RecordKind::Close, ledger, last, epoch, &[])?;
                        self.table.close(ledger);
                        Ok((Some(Effect::Close { ledger }), last))
                    }
                });
                self.stage_result(closed, |answer| Completion::LastEntry(done, answer));
            }
            WriteRequest::Recover { ledger, epoch, done } => {
                let recovered = self.table.check_recover(ledger, epoch).and_then(|verdict| match verdict {
                    CloseCheck::AlreadyApplied(last) => Ok((None, last)),
                    CloseCheck::Required(last) => {
                        self.stage_control_record(RecordKind::Recover, ledger, last, epoch, &[])?;
                        self.table.recover(ledger, epoch);
                        Ok((Some(Effect::Recover { ledger, epoch }), last))
                    }
                });
                self.stage_result(recovered, |answer| Completion::LastEntry(done, answer));
            }
            WriteRequest::Delete { ledger, epoch, done } => {
                let deleted = self.table.check_delete(ledger, epoch).and_then(|()| {
                    self.stage_control_record(RecordKind::Delete, ledger, 0, epoch, &[])?;
                    self.table.delete(ledger);
                    Ok((Some(Effect::Delete { ledger }), ()))
                });
                self.stage_result(deleted, |answer| Completion::Unit(done, answer));
            }
            WriteRequest::Pair { store_id, done } => {
                let paired = match self.table.store_id {
                    Some(existing) => Ok((None, existing)),
                    None => self.stage_control_record(RecordKind::Pair, 0, 0, store_id, &[]).map(|_| {
                        self.table.store_id = Some(store_id);
                        (Some(Effect::Pair { store_id }), store_id)
                    }),
                };
                self.stage_result(paired, |answer| Completion::Paired(done, answer));
            }
        }
        // Only now: what was staged before may have gone since.
        self.batch.has_non_appends |= !append;
    }

    fn stage_result<T>(
        &mut self,
        done: Result<(Option<Effect>, T), StoreError>,
        answer: impl FnOnce(Result<T, StoreError>) -> Completion,
    ) {
        let done = done.map(|(effect, value)| {
            self.batch.effects.extend(effect);
            value
        });
        self.batch.completions.push(answer(done));
    }

    /// Whether appends are answered before they are written.
    fn acks_before_write(&self) -> bool {
        self.shared.options.durability == Durability::Memory
    }

    fn stage_append(&mut self, append: Append, weight: usize, done: Done<Appended>) {
        let options = &self.shared.options;
        let full = self.batch.buffer.len() + weight > options.max_write_bytes
            || self.batch.entry_count + append.entries.len() > options.max_write_entries;
        if full {
            // Each was told for itself.
            let _told = self.commit();
        }
        // Again: what was staged before may have failed.
        let next = self.admit_append(&append, weight).and_then(|()| self.table.check_append(&append));
        let staged = match next {
            Ok(next) => Ok((Some(self.stage_entries(append, next)), next - 1)),
            Err(error) => {
                drop_all(append.entries);
                Err(error)
            }
        };
        self.stage_result(staged, |answer| Completion::Appended(done, answer));
    }

    /// Adds the records of a batch, for which there is room.
    fn stage_entries(&mut self, append: Append, next: i64) -> Effect {
        let offset = self.next_offset();
        let ActiveSegment { generation, synced_offset: synced, .. } = self.active;
        let WriteBatch { buffer, record_sizes: packed, .. } = &mut self.batch;
        let before = packed.len();
        pack::encode(&append, generation, synced, buffer, packed);
        let records = packed.len() - before;
        self.batch.entry_count += append.entries.len();
        self.table.set_next_entry(append.ledger, next);
        let Append { ledger, first, entries, .. } = append;
        Effect::Append { ledger, first, offset, record_count: records, entries }
    }

    /// Sees to room for a batch of this weight; what is refused anyhow needs none.
    fn admit_append(&mut self, append: &Append, weight: usize) -> Result<(), StoreError> {
        self.table.check_append(append)?;
        match self.ensure_entry_capacity(weight) {
            Err(StoreError::Full) if self.segment_pool.is_exhausted => {
                self.commit()?;
                self.roll_to_small_segment()?;
                self.ensure_entry_capacity(weight)
            }
            room => room,
        }
    }

    fn ensure_entry_capacity(&mut self, weight: usize) -> Result<(), StoreError> {
        let reserve = self.shared.options.control_reserve(self.table.ledgers.len());
        self.ensure_capacity(weight, reserve)?;
        if self.fits(weight, reserve + self.sparse_threshold(self.active.size.into())) {
            return Ok(());
        }
        // Unless another segment can follow, the rest of this one is reserved for compaction.
        match self.ensure_free_segment() {
            Err(StoreError::TooManyFiles) => Ok(()),
            ensured => ensured,
        }
    }

    /// Stages a copy of `record`, the first record of a run in a sealed segment, where it occupies `source`.
    pub(super) fn stage_move(&mut self, record: &Record<'_>, source: RecordExtent) -> Result<(), StoreError> {
        let reserve = self.shared.options.min_reserve(self.table.ledgers.len());
        self.ensure_capacity(record::encoded_len(record.payload.len()), reserve)?;
        let (offset, source_end) = (self.next_offset(), source.end);
        let ActiveSegment { generation, synced_offset: synced, .. } = self.active;
        Record { kind: RecordKind::Moved, generation, synced_offset: synced, ..*record }
            .encode(&mut self.batch.buffer);
        let copy = RecordExtent { offset, end: self.next_offset(), ..source };
        self.batch.effects.push(Effect::Move { ledger: record.ledger, source_end, copy });
        // The copy must be durable before the source is freed, whatever the store's durability.
        (self.batch.needs_sync, self.batch.has_non_appends) = (true, true);
        Ok(())
    }

    fn stage_create(&mut self, group: String, ledger: i64, epoch: u64) -> Result<Effect, StoreError> {
        self.table.check_create(&group, ledger, epoch)?;
        let options = &self.shared.options;
        if snapshot::encoded_len(&self.table) + snapshot::MAX_BYTES_PER_LEDGER > options.max_snapshot_bytes()
            || deletion_reserve(self.table.ledgers.len() + 1) > options.max_deletion_reserve()
        {
            return Err(StoreError::TooManyLedgers);
        }
        let offset = self.stage_control_record(RecordKind::Create, ledger, 0, epoch, group.as_bytes())?;
        let created = (self.active.generation, offset.into());
        self.table.create(&group, ledger, epoch, created);
        Ok(Effect::Create { group, ledger, epoch, created_at: created })
    }

    /// Adds a record that is no entry; where it is.
    fn stage_control_record(
        &mut self,
        kind: RecordKind,
        ledger: i64,
        entry: i64,
        epoch: u64,
        payload: &[u8],
    ) -> Result<u32, StoreError> {
        // A full store can delete each ledger, whatever else was asked before.
        let ledgers = self.table.ledgers.len();
        let left = match kind {
            RecordKind::Delete => 0,
            RecordKind::Create => self.shared.options.min_reserve(ledgers + 1),
            _ => deletion_reserve(ledgers),
        };
        self.ensure_capacity(record::encoded_len(payload.len()), left)?;
        let offset = self.next_offset();
        self.encode_record(kind, ledger, entry, epoch, payload);
        self.batch.needs_sync = true;
        Ok(offset)
    }

    fn encode_record(&mut self, kind: RecordKind, ledger: i64, entry: i64, epoch: u64, payload: &[u8]) {
        let ActiveSegment { generation, synced_offset: synced, .. } = self.active;
        Record { kind, generation, ledger, entry, entry_count: 0, epoch, synced_offset: synced, payload }
            .encode(&mut self.batch.buffer);
    }

    /// Where the next record goes.
    fn next_offset(&self) -> u32 {
        self.active.write_offset + u32::try_from(self.batch.buffer.len()).expect("a segment is smaller")
    }

    /// Whether so many bytes fit into the segment, with others left.
    pub(super) fn fits(&self, bytes: usize, left: usize) -> bool {
        self.next_offset() as usize + bytes + left <= self.active.size as usize
    }

    /// Sees to it that so many bytes fit into the segment, with others left; begins the next one if need be.
    fn ensure_capacity(&mut self, bytes: usize, left: usize) -> Result<(), StoreError> {
        if !self.must_roll && self.fits(bytes, left) {
            return Ok(());
        }
        // What was asked was checked against what is staged: if that is refused, so is this.
        self.commit()?;
        self.roll()
    }

    pub(super) fn fail(&mut self, what: &str, error: &io::Error) -> StoreError {
        let error = StoreError::failed(what, error);
        self.failure = Some(error.clone());
        self.shared.state.lock().failure = Some(error.clone());
        error
    }

    /// Writes what is staged, makes it visible, answers; whether that went well.
    pub(super) fn commit(&mut self) -> Result<(), StoreError> {
        let WriteBatch {
            mut buffer,
            record_sizes: mut packed,
            mut effects,
            completions: mut answers,
            needs_sync: sync,
            has_non_appends: others,
            ..
        } = take(&mut self.batch);
        let durability = self.shared.options.durability;
        // Only if nothing is known to keep it from being written.
        let early = self.acks_before_write()
            && !others
            && self.failure.is_none()
            && self.undo_partial_write().is_ok();
        if early {
            self.shared.state.lock().publish_unwritten(&effects);
            complete_all(&mut answers, durability, None);
        }
        let mut written = match &self.failure {
            Some(error) => Err(error.clone()),
            None => self.write(&buffer, early),
        };
        if written.is_ok() && (sync || durability >= Durability::Synced) {
            written = self.sync();
        }
        match &written {
            Ok(()) => self.apply_effects(&effects, &packed),
            Err(_) => self.table = self.shared.state.lock().table.clone(),
        }
        complete_all(&mut answers, durability, written.as_ref().err());
        buffer.clear();
        packed.clear();
        // Payloads may go with it: nobody waits for that.
        drop_all(effects.drain(..).flat_map(Effect::into_payloads));
        self.batch = WriteBatch {
            buffer,
            record_sizes: packed,
            effects,
            completions: answers,
            ..WriteBatch::default()
        };
        self.preallocate_if_due();
        written
    }

    /// Writes this; a failure is the last for what is answered, or if it is not for want of room.
    fn write(&mut self, bytes: &[u8], answered: bool) -> Result<(), StoreError> {
        if bytes.is_empty() {
            return Ok(());
        }
        self.undo_partial_write()?;
        let length = u32::try_from(bytes.len()).expect("a segment is smaller");
        if let Err(error) = self.active.file.write_at(self.active.write_offset.into(), bytes) {
            if let Some(full) = capacity_error(&error).filter(|_| !answered) {
                self.rollback_bytes = length;
                // As long as it may be there after a crash, nobody is told that it is not.
                self.undo_partial_write().map_err(|_| self.failure.clone().unwrap_or(StoreError::Dropped))?;
                return Err(full);
            }
            return Err(self.fail("writing", &error));
        }
        self.active.write_offset += length;
        Ok(())
    }

    /// Puts on disk what is written; a sync that fails is the last.
    fn sync(&mut self) -> Result<(), StoreError> {
        if self.active.synced_offset < self.active.write_offset {
            if let Err(error) = self.active.file.sync() {
                return Err(self.fail("syncing", &error));
            }
            self.active.synced_offset = self.active.write_offset;
        }
        Ok(())
    }

    /// What was refused must not be there after a crash, not even in part; there may be no room for that, either, until later.
    pub(super) fn undo_partial_write(&mut self) -> Result<(), StoreError> {
        if self.rollback_bytes == 0 {
            return Ok(());
        }
        let ActiveSegment { ref file, write_offset: offset, .. } = self.active;
        let cleared = segment::write_zeros(&**file, offset..offset + self.rollback_bytes);
        if let Some(full) = cleared.as_ref().err().and_then(capacity_error) {
            return Err(full);
        }
        if let Err(error) = cleared.and_then(|()| file.sync()) {
            return Err(self.fail("taking back what did not fit", &error));
        }
        self.rollback_bytes = 0;
        Ok(())
    }

    /// Makes what is written visible; of what was so already the file is known now.
    fn apply_effects(&mut self, effects: &[Effect], mut packed: &[RecordSizes]) {
        let shared = Arc::clone(&self.shared);
        let mut state = shared.state.lock();
        let in_memory = take(&mut state.unwritten);
        let mut emptied = Vec::new();
        for effect in effects {
            match *effect {
                Effect::Append { ledger, first, offset, record_count: records, .. } => {
                    let (its, others) = packed.split_at(records);
                    packed = others;
                    let (mut offset, mut next) = (offset, first);
                    for &(count, size, payload) in its {
                        let entries = next..next + i64::from(count);
                        let record =
                            RecordExtent { entries, offset, end: offset + size, payload_bytes: payload };
                        state.index.add_record(ledger, &self.active.segment, self.active.generation, &record);
                        (offset, next) = (record.end, record.entries.end);
                    }
                    state.table.set_next_entry(ledger, next);
                }
                Effect::Create { ref group, ledger, epoch, created_at: created } => {
                    state.table.create(group, ledger, epoch, created);
                }
                Effect::Close { ledger } => state.table.close(ledger),
                Effect::Recover { ledger, epoch } => state.table.recover(ledger, epoch),
                Effect::Delete { ledger } => {
                    state.table.delete(ledger);
                    emptied.extend(state.index.remove_ledger(ledger));
                    self.compaction.is_queue_stale = true;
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
                self.add_free_segment(generation, segment);
            }
        }
        // Payloads may go with it.
        drop_all(in_memory.into_values().flat_map(|(_, entries)| entries));
    }
}

/// How much room it takes to delete so many ledgers.
pub(super) const fn deletion_reserve(ledgers: usize) -> usize {
    ledgers * record::encoded_len(0)
}

/// Tells all of these, or this error.
fn complete_all(answers: &mut Vec<Completion>, durability: Durability, failed: Option<&StoreError>) {
    for answer in answers.drain(..) {
        answer.complete(durability, failed);
    }
}
