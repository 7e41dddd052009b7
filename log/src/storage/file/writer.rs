//! The log writer, which stages requests into a batch, writes the batch, and completes the requests.

use std::io;
use std::mem::take;
use std::time::Duration;

use folio_sync::Arc;
use folio_sync::time::Instant;
use folio_sync::unwind::drop_all;

use super::archiver::Archiver;
use super::compact::CompactionState;
use super::control::Staged;
use super::idle_marker::IdleMarker;
use super::index::RecordExtent;
use super::pack::{self, RecordSizes};
use super::page_cache::{PageCache, is_mostly_uncached};
use super::pin::BackupPin;
use super::record::{self, MARKER_SHUTDOWN, Record, RecordKind};
use super::refusal::Refusal;
use super::request::{Completion, Effect, WriteRequest};
use super::residency::Pinned;
use super::roll::ActiveSegment;
use super::schedule::Schedule;
use super::segment_output::SegmentOutput;
use super::segment_pool::{Reserve, SegmentPool};
use super::staged_records::StagedRecords;
use super::{MemoryLimits, Shared, segment};
use crate::storage::backup::LeaseEnd;
use crate::storage::done::Done;
use crate::storage::error::StoreError;
use crate::storage::inline;
use crate::storage::layer::removal::check_not_removed;
use crate::storage::layer::{Directory, StoreFile, capacity_error};
use crate::storage::log::{Append, Appended, Durability};
use crate::storage::table::LedgerTable;

/// The space that other records leave for checkpoints in a store with an archive.
const CHECKPOINT_RESERVE: usize = 8 * record::encoded_len(0);

/// The state of the writer.
pub(super) struct LogWriter<D: Directory> {
    pub(super) shared: Arc<Shared<D>>,
    pub(super) memory: MemoryLimits,
    /// The resident ledger table, including staged changes that readers cannot see yet.
    pub(super) table: LedgerTable,
    pub(super) active: ActiveSegment<D::File>,
    pub(super) segment_pool: SegmentPool<D>,
    pub(super) compaction: CompactionState,
    pub(super) archiver: Archiver,
    pub(super) schedule: Schedule,
    /// `None` if a test has turned the markers off.
    pub(super) idle_marker: Option<IdleMarker>,
    pub(super) pinned: Pinned,
    pub(super) backup_pin: Option<BackupPin>,
    pub(super) output: SegmentOutput<D::File>,
    pub(super) page_cache: PageCache,
    /// The highest generation assigned to a segment, even if its activation failed.
    pub(super) last_generation: u64,
    pub(super) failure: Option<StoreError>,
    pub(super) refusal: Option<Refusal>,
    /// Set when activating the next segment hit a capacity error. Nothing is staged until a roll succeeds.
    pub(super) must_roll: bool,
    /// The number of bytes after the write offset that must still be zeroed to undo a failed write.
    rollback_bytes: u32,
    batch: WriteBatch,
}

/// The records and requests that are staged for the next write.
#[derive(Default)]
struct WriteBatch {
    buffer: StagedRecords,
    /// The sizes of the records of all staged appends, in order.
    record_sizes: Vec<RecordSizes>,
    effects: Vec<Effect>,
    completions: Vec<Completion>,
    entry_count: usize,
    /// Whether the batch must be synced regardless of the store's durability.
    needs_sync: bool,
    /// Whether the batch contains anything other than appends.
    has_non_appends: bool,
}

impl<D: Directory> LogWriter<D> {
    pub(super) fn new(
        shared: Arc<Shared<D>>,
        table: LedgerTable,
        active: ActiveSegment<D::File>,
        segment_pool: SegmentPool<D>,
        archiver: Archiver,
    ) -> Self {
        let last_generation = active.generation;
        let schedule = Schedule::new(!table.tombstones.is_empty(), table.ledgers.len());
        Self {
            shared,
            memory: MemoryLimits::NO_TARGET,
            table,
            active,
            segment_pool,
            compaction: CompactionState::default(),
            archiver,
            schedule,
            idle_marker: Some(IdleMarker::default()),
            pinned: Pinned::default(),
            backup_pin: None,
            output: SegmentOutput::new(),
            page_cache: PageCache::default(),
            last_generation,
            failure: None,
            refusal: None,
            must_roll: false,
            rollback_bytes: 0,
            batch: WriteBatch::default(),
        }
    }

    pub(super) fn shared(&self) -> &Arc<Shared<D>> {
        &self.shared
    }

    /// Drains `requests`, commits them, and completes each one.
    ///
    /// While `has_time` returns `true`, this thread also runs the jobs that the completions submit to idle workers.
    pub(super) fn process_requests(
        &mut self,
        requests: &mut Vec<WriteRequest>,
        has_time: impl FnMut() -> bool,
    ) {
        for request in requests.drain(..) {
            match &self.failure {
                Some(error) => request.reject(error.clone()),
                None => self.handle_request(request),
            }
        }
        // `commit_then` reports any error to the staged requests.
        let _reported = self.commit_then(has_time);
    }

    /// Does the background work that is due after a batch of `appended_bytes`. Returns the time until more is.
    pub(super) fn maintain(&mut self, now: Instant, appended_bytes: usize) -> Option<Duration> {
        if appended_bytes > 0 {
            self.archiver.control.note_appends();
        }

        // Archiving precedes compaction, which leaves the segments alone that are about to be sorted.
        let delays = [
            self.probe_if_refusing(now),
            self.archive_if_due(now),
            self.compact_if_due(now, appended_bytes),
            self.check_pin(now),
            self.trim_free_segments(now),
        ];
        delays.into_iter().flatten().min()
    }

    /// Syncs the active segment and appends a shutdown marker if it fits. Does nothing if the store has
    /// failed.
    pub(super) fn shutdown(&mut self) {
        self.release_pin(LeaseEnd::Released);
        self.remove_free_segments(1);
        if self.failure.is_some() || self.undo_partial_write().is_err() || self.active.file.sync().is_err() {
            return;
        }
        self.active.synced_offset = self.active.write_offset;
        if self.fits(record::encoded_len(0), deletion_reserve(self.table.ledgers.len())) {
            let ActiveSegment { ref file, generation, write_offset: offset, .. } = self.active;
            let mut buffer = Vec::new();
            Record::sync_marker(generation, offset, MARKER_SHUTDOWN).encode(&mut buffer);
            // The log is valid without the marker, so a failure can be ignored.
            drop(file.write_at(offset.into(), &buffer).and_then(|()| file.sync()));
        }
    }

    fn handle_request(&mut self, request: WriteRequest) {
        // An append can be acknowledged before it is written only if it depends on no request that may still
        // fail. So appends and other requests go into separate batches.
        let is_append = matches!(request, WriteRequest::Append { .. });
        if self.acks_before_write()
            && !self.batch.completions.is_empty()
            && is_append == self.batch.has_non_appends
        {
            // `commit` reports any error to the staged requests.
            let _reported = self.commit();
        }
        match request {
            WriteRequest::Append { append, weight, is_uncached, done } => {
                self.stage_append(append, weight, is_uncached, done);
            }
            WriteRequest::Create { group, ledger, epoch, done } => {
                let created =
                    self.stage_create(group, ledger, epoch).inspect_err(|error| self.note_refusal(error, 0));
                self.stage_result(created, |result| Completion::Unit(done, result));
            }
            WriteRequest::Close { ledger, epoch, done } => {
                let closed =
                    self.with_reserve(Reserve::AllButOne, |writer| writer.stage_close(ledger, epoch));
                self.stage_result(closed, |result| Completion::LastEntry(done, result));
            }
            WriteRequest::Recover { ledger, epoch, done } => {
                let recovered =
                    self.with_reserve(Reserve::AllButOne, |writer| writer.stage_recover(ledger, epoch));
                self.stage_result(recovered, |result| Completion::LastEntry(done, result));
            }
            WriteRequest::Delete { ledger, epoch, done } => {
                let deleted = self.with_reserve(Reserve::All, |writer| writer.stage_delete(ledger, epoch));
                self.stage_result(deleted, |result| Completion::Unit(done, result));
            }
            WriteRequest::Pair { store_id, done } => {
                let paired = self.stage_pair(store_id);
                self.stage_result(paired, |result| Completion::Paired(done, result));
            }
            WriteRequest::Pin { lease, done } => return done.complete(self.pin_for_backup(lease)),
        }
        // Set this last, because staging the request may have committed the batch and started a new one.
        self.batch.has_non_appends |= !is_append;
        self.pinned = Pinned::default();
    }

    /// Adds the effect of a record that belongs to no request.
    pub(super) fn stage_effect(&mut self, effect: Effect) {
        self.batch.effects.push(effect);
        self.batch.has_non_appends = true;
    }

    fn stage_result<T>(
        &mut self,
        result: Staged<T>,
        make_completion: impl FnOnce(Result<T, StoreError>) -> Completion,
    ) {
        let result = result.map(|(effect, value)| {
            self.batch.effects.extend(effect);
            value
        });
        self.batch.completions.push(make_completion(result));
    }

    /// Returns `true` if appends are acknowledged before they are written.
    pub(super) fn acks_before_write(&self) -> bool {
        self.shared.options.durability == Durability::Memory
    }

    fn stage_append(&mut self, append: Append, weight: usize, is_uncached: bool, done: Done<Appended>) {
        let options = &self.shared.options;
        let is_batch_full = self.batch.buffer.len() + weight > options.max_write_bytes
            || self.batch.entry_count + append.entries.len() > options.max_write_entries;
        if is_batch_full {
            // `commit` reports any error to the staged requests.
            let _reported = self.commit();
        }
        // Validate again after admission, which may commit the batch. A failed commit rolls the table back.
        let next_entry = self.admit_append(&append, weight).and_then(|()| self.table.check_append(&append));
        let staged = match next_entry {
            Ok(next_entry) => Ok((Some(self.stage_entries(append, is_uncached, next_entry)), next_entry - 1)),
            Err(error) => {
                self.note_refusal(&error, weight);
                drop_all(append.entries);
                Err(error)
            }
        };
        self.stage_result(staged, |result| Completion::Appended(done, result));
    }

    /// Encodes an admitted append into the batch, and returns its effect.
    fn stage_entries(&mut self, append: Append, is_uncached: bool, next_entry: i64) -> Effect {
        let offset = self.next_offset();
        let ActiveSegment { generation, synced_offset, .. } = self.active;
        let WriteBatch { buffer, record_sizes, .. } = &mut self.batch;
        let before = record_sizes.len();
        pack::encode(&append, generation, synced_offset, buffer, record_sizes);
        let record_count = record_sizes.len() - before;
        if is_uncached {
            self.batch.buffer.uncached_bytes += (self.next_offset() - offset) as usize;
        }
        self.batch.entry_count += append.entries.len();
        self.table.set_next_entry(append.ledger, next_entry);
        let Append { ledger, first, entries, .. } = append;
        Effect::Append { ledger, first, offset, record_count, entries }
    }

    /// Ensures that the active segment has space for an append of `weight` bytes.
    ///
    /// Validates the append first, so that an invalid one never causes a roll.
    fn admit_append(&mut self, append: &Append, weight: usize) -> Result<(), StoreError> {
        // On a full disk, the loads of refused appends would use up the space for recoveries.
        if self.refusal.is_some() && self.archiver.current.exists() && !self.table.overrides(append.ledger) {
            self.admit_entries(weight)?;
        }

        self.load_ledger(append.ledger)?;
        self.table.check_append(append)?;
        self.admit_entries(weight)
    }

    /// Ensures that the active segment has space for `weight` bytes of entries.
    pub(super) fn admit_entries(&mut self, weight: usize) -> Result<(), StoreError> {
        // Freed space refills the reserve first.
        self.ensure_free_segments(self.reserved_segments())?;
        match self.ensure_entry_capacity(weight) {
            Err(StoreError::Full) if self.segment_pool.is_exhausted => {
                self.commit()?;
                self.roll_to_small_segment()?;
                self.ensure_entry_capacity(weight)
            }
            result => result,
        }
    }

    fn ensure_entry_capacity(&mut self, weight: usize) -> Result<(), StoreError> {
        let reserve = self.shared.options.control_reserve(self.table.ledgers.len());
        self.ensure_capacity(weight, reserve)?;
        if self.fits(weight, reserve + self.compaction_reserve()) {
            return Ok(());
        }
        // Unless another segment can follow, the rest of this one is reserved for compaction.
        match self.ensure_free_segment() {
            Err(StoreError::TooManyFiles) => Ok(()),
            result => result,
        }
    }

    /// Stages a copy of `record`, the first record of a run in a sealed segment, where it occupies `source`.
    pub(super) fn stage_move(&mut self, record: &Record<'_>, source: RecordExtent) -> Result<(), StoreError> {
        let reserve = self.shared.options.min_reserve(self.table.ledgers.len());
        self.ensure_capacity(record::encoded_len(record.payload.len()), reserve)?;
        let (offset, source_end) = (self.next_offset(), source.end);
        let ActiveSegment { generation, synced_offset, .. } = self.active;
        self.batch.buffer.push(&Record { kind: RecordKind::Moved, generation, synced_offset, ..*record });
        let copy = RecordExtent { offset, end: self.next_offset(), ..source };
        self.batch.effects.push(Effect::Move { ledger: record.ledger, source_end, copy });
        // The copy must be durable before the source is freed, whatever the store's durability.
        (self.batch.needs_sync, self.batch.has_non_appends) = (true, true);
        Ok(())
    }

    /// Stages a record that holds no entries, and returns its offset.
    pub(super) fn stage_control_record(
        &mut self,
        kind: RecordKind,
        ledger: i64,
        entry: i64,
        epoch: u64,
        payload: &[u8],
    ) -> Result<u32, StoreError> {
        // Always leave enough space to delete every ledger, even on a full disk.
        let ledgers = self.table.ledgers.len();
        let reserve = match kind {
            RecordKind::Delete => 0,
            RecordKind::Create => self.shared.options.min_reserve(ledgers + 1),
            RecordKind::Load => deletion_reserve(ledgers + 1),
            _ => deletion_reserve(ledgers),
        };

        // The deletion of an archived ledger frees nothing until a checkpoint follows.
        let needs_checkpoints =
            self.archiver.current.exists() && !matches!(kind, RecordKind::Delete | RecordKind::Checkpoint);
        let reserve = reserve + if needs_checkpoints { CHECKPOINT_RESERVE } else { 0 };
        self.ensure_capacity(record::encoded_len(payload.len()), reserve)?;

        let offset = self.next_offset();
        self.encode_record(kind, ledger, entry, epoch, payload);

        // A load changes nothing by itself, and is synced with the records that follow it.
        self.batch.needs_sync |= kind != RecordKind::Load;
        Ok(offset)
    }

    fn encode_record(&mut self, kind: RecordKind, ledger: i64, entry: i64, epoch: u64, payload: &[u8]) {
        let ActiveSegment { generation, synced_offset, .. } = self.active;
        self.batch.buffer.push(&Record {
            kind,
            generation,
            ledger,
            entry,
            entry_count: 0,
            epoch,
            synced_offset,
            payload,
        });
    }

    /// Returns `true` if records wait for the next commit.
    pub(super) fn has_staged_records(&self) -> bool {
        !self.batch.buffer.is_empty()
    }

    /// Returns the segment offset of the next record to be staged.
    fn next_offset(&self) -> u32 {
        self.active.write_offset + u32::try_from(self.batch.buffer.len()).expect("segment offsets fit in u32")
    }

    /// Returns `true` if `bytes` more bytes fit in the active segment and leave `reserve` bytes free.
    pub(super) fn fits(&self, bytes: usize, reserve: usize) -> bool {
        self.next_offset() as usize + bytes + reserve <= self.active.size as usize
    }

    /// Rolls to the next segment, unless the active one can take `bytes` more bytes and keep `reserve` free.
    fn ensure_capacity(&mut self, bytes: usize, reserve: usize) -> Result<(), StoreError> {
        if !self.must_roll && self.fits(bytes, reserve) {
            return Ok(());
        }
        // The current request was validated against the staged changes, so it must fail if they do.
        self.commit()?;
        self.roll()
    }

    pub(super) fn fail(&mut self, context: &str, error: &io::Error) -> StoreError {
        self.fail_with(StoreError::failed(context, error))
    }

    /// Fails the store if its active segment was removed or replaced.
    pub(super) fn fail_if_removed(&mut self) {
        if self.failure.is_none()
            && let Err(error) = check_not_removed(&*self.active.file)
        {
            self.fail_with(error);
        }
    }

    fn fail_with(&mut self, error: StoreError) -> StoreError {
        tracing::error!(%error, "the log refuses all writes until it is opened again");
        self.failure = Some(error.clone());
        self.shared.state.lock().failure = Some(error.clone());
        error
    }

    /// Writes the staged batch, syncs it if required, makes it visible, and completes its requests.
    ///
    /// On failure, rolls the ledger table back, fails the requests that are not yet acknowledged, and returns
    /// the error.
    pub(super) fn commit(&mut self) -> Result<(), StoreError> {
        self.commit_then(|| false)
    }

    /// Commits, and completes the requests in an [`inline::scope`] with `has_time`.
    fn commit_then(&mut self, has_time: impl FnMut() -> bool) -> Result<(), StoreError> {
        let WriteBatch {
            mut buffer,
            mut record_sizes,
            mut effects,
            mut completions,
            needs_sync,
            has_non_appends,
            ..
        } = take(&mut self.batch);
        let durability = self.shared.options.durability;
        // Acknowledge early only if nothing is known to prevent the write.
        let ack_early = self.acks_before_write()
            && !has_non_appends
            && self.failure.is_none()
            && self.undo_partial_write().is_ok();
        if ack_early {
            self.shared.state.lock().publish_unwritten(&effects);
            complete_all(&mut completions, durability, None);
        }
        let mut result = match &self.failure {
            Some(error) => Err(error.clone()),
            None => self.write(&buffer, ack_early),
        };
        if result.is_ok() && (needs_sync || durability >= Durability::Synced) {
            result = self.sync();
        }
        match &result {
            Ok(()) => self.apply_effects(&effects, &record_sizes),
            Err(error) => {
                self.table = self.shared.state.lock().table.clone();
                self.note_refusal(error, 0);
            }
        }
        inline::scope(has_time, || complete_all(&mut completions, durability, result.as_ref().err()));
        buffer.clear();
        record_sizes.clear();
        // This may free the payloads, so do it after the completions to avoid delaying them.
        drop_all(effects.drain(..).flat_map(Effect::into_payloads));
        self.batch = WriteBatch { buffer, record_sizes, effects, completions, ..WriteBatch::default() };
        if let Some(range) = self.page_cache.after_sync(self.active.synced_offset) {
            self.active.file.drop_cached_range(range);
        }
        self.preallocate_if_due();
        result
    }

    /// Writes `records` at the end of the log.
    ///
    /// After a capacity error the write is rolled back and can be retried, unless its entries are already
    /// acknowledged. Any other failure fails the store.
    pub(super) fn write(&mut self, records: &StagedRecords, is_acknowledged: bool) -> Result<(), StoreError> {
        if records.is_empty() {
            return Ok(());
        }
        self.undo_partial_write()?;
        let length = u32::try_from(records.len()).expect("segment offsets fit in u32");
        if let Err(error) = self.write_to_segment(records) {
            if let Some(retryable) = capacity_error(&error).filter(|_| !is_acknowledged) {
                self.rollback_bytes = length;
                // Until the rollback succeeds the data could survive a crash, so report an unknown outcome
                // rather than a rejection.
                self.undo_partial_write().map_err(|_| self.failure.clone().unwrap_or(StoreError::Dropped))?;
                return Err(retryable);
            }
            return Err(self.fail("could not write to a segment", &error));
        }

        self.active.write_offset += length;
        Ok(())
    }

    fn write_to_segment(&mut self, records: &StagedRecords) -> io::Result<()> {
        // A direct write waits for the disk, which a lower durability is meant to avoid.
        let prefers_direct = self.shared.options.durability >= Durability::Synced
            && is_mostly_uncached(records.uncached_bytes, records.len());

        let is_direct =
            self.output.write(&self.shared.files.directory, &self.active, records, prefers_direct)?;
        if !is_direct {
            self.page_cache.on_uncached_append(records.uncached_bytes);
        }
        Ok(())
    }

    /// Syncs the active segment if it has unsynced data. An error fails the store.
    pub(super) fn sync(&mut self) -> Result<(), StoreError> {
        if self.active.synced_offset < self.active.write_offset {
            if let Err(error) = self.active.file.sync() {
                return Err(self.fail("could not sync a segment", &error));
            }
            self.active.synced_offset = self.active.write_offset;
        }
        Ok(())
    }

    /// Zeroes and syncs the range of a rejected write, if any, so that no part of it survives a crash.
    ///
    /// The rollback can itself hit a capacity error, in which case the next call retries it.
    pub(super) fn undo_partial_write(&mut self) -> Result<(), StoreError> {
        if self.rollback_bytes == 0 {
            return Ok(());
        }
        let ActiveSegment { ref file, write_offset: offset, .. } = self.active;
        let zeroed = segment::write_zeros(&**file, offset..offset + self.rollback_bytes);
        if let Some(retryable) = zeroed.as_ref().err().and_then(capacity_error) {
            return Err(retryable);
        }
        if let Err(error) = zeroed.and_then(|()| file.sync()) {
            return Err(self.fail("could not roll back a partial write", &error));
        }
        self.rollback_bytes = 0;
        Ok(())
    }

    /// Applies a written batch to the visible state, and frees the sealed segments that it emptied.
    ///
    /// Entries that were served from memory are read from the segment afterwards.
    fn apply_effects(&mut self, effects: &[Effect], mut record_sizes: &[RecordSizes]) {
        let shared = Arc::clone(&self.shared);
        let mut state = shared.state.lock();
        let unwritten = take(&mut state.unwritten);
        let mut emptied = Vec::new();
        for effect in effects {
            match *effect {
                Effect::Append { ledger, first, offset, record_count, .. } => {
                    let (own_sizes, rest) = record_sizes.split_at(record_count);
                    record_sizes = rest;
                    let (mut offset, mut next_entry) = (offset, first);
                    for &(count, size, payload_bytes) in own_sizes {
                        let entries = next_entry..next_entry + i64::from(count);
                        let record = RecordExtent { entries, offset, end: offset + size, payload_bytes };
                        state.index.add_record(ledger, &self.active.segment, self.active.generation, &record);
                        (offset, next_entry) = (record.end, record.entries.end);
                    }
                    state.table.set_next_entry(ledger, next_entry);
                }
                Effect::Create { ref group, ledger, epoch, created_at } => {
                    state.table.create(group, ledger, epoch, created_at);
                }
                Effect::Close { ledger } => state.table.close(ledger),
                Effect::Recover { ledger, epoch } => state.table.recover(ledger, epoch),
                Effect::Delete { ledger, leaves_tombstone } => {
                    state.table.delete_resident(ledger, leaves_tombstone);
                    self.schedule.has_tombstones |= leaves_tombstone;
                    self.schedule.is_stale = true;
                    emptied.extend(state.index.remove_ledger(ledger));
                    self.compaction.is_queue_stale = true;
                    self.compaction.has_deletions = true;
                }
                Effect::Move { ledger, source_end, ref copy } => {
                    emptied.extend(state.index.remove_record(ledger, copy, source_end));
                    state.index.add_record(ledger, &self.active.segment, self.active.generation, copy);
                }
                Effect::Pair { store_id } => state.table.store_id = Some(store_id),
                Effect::Load(ref loaded) => state.table.load(loaded),
                Effect::Checkpoint(checkpoint) => state.table.checkpoint = checkpoint,
            }
        }
        drop(state);
        for (generation, segment) in emptied {
            if generation != self.active.generation && !self.archiver.is_archiving(generation) {
                self.add_free_segment(generation, segment);
            }
        }
        // This may free the payloads, so do it outside the lock.
        drop_all(unwritten.into_values().flat_map(|(_, entries)| entries));
    }
}

/// Returns the number of bytes needed for the deletion records of `ledgers` ledgers.
pub(super) const fn deletion_reserve(ledgers: usize) -> usize {
    ledgers * record::encoded_len(0)
}

/// Completes each request with its staged result, or with `failure` if there is one.
fn complete_all(completions: &mut Vec<Completion>, durability: Durability, failure: Option<&StoreError>) {
    for completion in completions.drain(..) {
        completion.complete(durability, failure);
    }
}
