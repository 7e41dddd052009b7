//! The writer, which stores each group of changes as one record, with at most one sync.
//!
//! It also starts new segments ([`roll`]), chooses their sizes ([`space`]), and frees old ones ([`maintain`],
//! [`compact`]). After an error of the kind [`Failed`](StoreError::Failed), it must not be used again.

mod active;
mod backoff;
mod compact;
mod free_files;
mod maintain;
mod merge;
mod pin;
mod reserves;
mod roll;
mod salvage;
mod schedule;
mod space;
mod verify;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use folio_sync::Arc;
use folio_sync::atomic::Ordering;
use folio_sync::time::{Clock, SystemClock};
use folio_sync::unwind::for_each_contained;

pub(crate) use self::active::ActiveSegment;
use self::backoff::Backoff;
use self::compact::Compaction;
pub(crate) use self::free_files::{FreeFile, FreeFiles};
pub(crate) use self::pin::{ActiveContents, Pinned};
use self::reserves::LOG_ALLOWANCE_BYTES;
use self::roll::Losses;
use self::schedule::Schedule;
use self::space::{Demand, Purpose};
use super::builder::LogStoreBuilder;
use super::cache::Cache;
use super::change::{Completion, Edit};
use super::contents::Place;
use super::files::Files;
use super::format::head::{HeadFile, State};
use super::format::record::{Header, encode_section};
use super::format::segment::ROW_BYTES;
use super::format::snapshot::{self, UsedSegment};
use super::format::{CUT_FILE, to_usize};
use super::operation::Kind;
use super::registry::{Registry, SharedLog};
use super::report::Recovery;
use crate::storage::StoreError;
use crate::storage::layer::removal::{RemovalTimer, check_not_removed};
use crate::storage::layer::{Directory, capacity_error};

/// The size up to which changes are combined into one commit.
const MAX_GROUP_BYTES: u64 = 4 << 20;

pub(crate) struct Writer {
    pub(crate) files: Arc<Files>,
    pub(crate) registry: Arc<Registry>,
    max_segment_bytes: u64,
    sync_interval: Duration,
    store_id: u64,
    active: ActiveSegment,
    /// From the oldest to the newest.
    sealed: Vec<UsedSegment>,
    free: FreeFiles,
    head: HeadFile,
    /// What the head must say about the records after the synced ones.
    head_state: State,
    /// Whether the synced head names the active segment, and has that state. No commit may precede that.
    is_head_current: bool,
    /// Whether changes have succeeded that are not synced.
    has_unsynced_changes: bool,
    /// The logs with records that the next sync makes durable.
    awaiting_sync: Vec<Arc<SharedLog>>,
    clock: SystemClock,
    removal_timer: RemovalTimer,
    /// Whether the [cut](super::format::cut) of a migration is yet to be erased, as a torn record would be.
    pub(crate) has_cut_file: bool,
    /// The sequence number after which the next segment comes.
    last_sequence: u64,
    /// About how many bytes all logs take in a snapshot.
    logs_snapshot_bytes: u64,
    /// The number of logs in a snapshot.
    stored_logs: u64,
    /// An upper bound on the live bytes of each sealed segment.
    max_sealed_live_bytes: u64,
    /// The logs that may have spans that are not measured.
    truncated: BTreeMap<Box<str>, Arc<SharedLog>>,
    /// The logs whose spans the disk has failed to measure. They return to `truncated` after a delay.
    unmeasurable: BTreeMap<Box<str>, Arc<SharedLog>>,
    compaction: Compaction,
    schedule: Schedule,
}

/// The state of the files, as recovery has found it.
pub(crate) struct Recovered {
    pub(crate) registry: Registry,
    pub(crate) active: ActiveSegment,
    pub(crate) sealed: Vec<UsedSegment>,
    pub(crate) free: FreeFiles,
    pub(crate) head: HeadFile,
    pub(crate) store_id: u64,
    pub(crate) last_sequence: u64,
    /// Whether the active segment is retired although it is not damaged.
    pub(crate) has_unfinished_roll: bool,
}

/// Converts the error of a write, which can be retried if only space or file descriptors were lacking.
pub(crate) fn write_error(context: &'static str) -> impl Fn(io::Error) -> StoreError {
    move |error| capacity_error(&error).unwrap_or_else(|| StoreError::failed(context, &error))
}

/// Converts the error of a sync, which is final, because a later sync could succeed although this one has lost data.
#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn sync_error(error: io::Error) -> StoreError {
    StoreError::failed("could not sync a file", &error)
}

impl Writer {
    pub(crate) fn new(files: Arc<Files>, options: &LogStoreBuilder, recovered: Recovered) -> Box<Self> {
        let Recovered { registry, active, sealed, free, head, store_id, last_sequence, has_unfinished_roll } =
            recovered;
        let mut logs_snapshot_bytes = 0;
        let mut stored_logs = 0;
        let mut truncated = BTreeMap::new();
        for log in registry.all() {
            let contents = &log.state.lock().contents;
            logs_snapshot_bytes += snapshot::estimate_log(&log.name, contents);
            stored_logs += u64::from(contents.is_stored());
            if contents.spans.iter().any(|span| !span.is_measured()) {
                truncated.insert(log.name.clone(), Arc::clone(&log));
            }
        }

        let mut writer = Box::new(Self {
            files,
            registry: Arc::new(registry),
            max_segment_bytes: options.segment_bytes.into(),
            sync_interval: options.sync_interval,
            store_id,
            active,
            sealed,
            free,
            head,
            head_state: State::Open,
            is_head_current: false,
            has_unsynced_changes: false,
            awaiting_sync: Vec::new(),
            clock: SystemClock::uncached(),
            removal_timer: RemovalTimer::default(),
            has_cut_file: false,
            last_sequence,
            logs_snapshot_bytes,
            stored_logs,
            max_sealed_live_bytes: 0,
            truncated,
            unmeasurable: BTreeMap::new(),
            compaction: Compaction::default(),
            schedule: Schedule::new(),
        });
        writer.schedule.has_unfinished_roll = has_unfinished_roll;
        writer.measure_truncated_logs();
        writer.note_sealed_segments();
        writer
    }

    /// Returns the queued bytes up to which changes should share the next commit.
    pub(crate) fn max_group_bytes(&self) -> usize {
        // A larger group would leave the rest of the segment unused.
        let worthwhile = self.active.remaining_bytes().max(self.active.size() / 8);
        to_usize(worthwhile.min(MAX_GROUP_BYTES).min(self.max_segment_bytes / 4))
    }

    pub(crate) fn has_unsynced_changes(&self) -> bool {
        self.has_unsynced_changes
    }

    /// Stores `edits` atomically, applies them to their logs, and adds the appended entries to `cache`.
    ///
    /// After [`Full`](StoreError::Full) or [`TooManyFiles`](StoreError::TooManyFiles), none is stored.
    pub(crate) fn commit(
        &mut self,
        mut edits: Vec<&Edit>,
        completion: Completion,
        cache: Option<&Cache>,
    ) -> Result<(), StoreError> {
        // Even a truncation without an effect must not succeed while a refused append can still reappear.
        self.active.ensure_end_marks()?;
        if edits.is_empty() {
            // An unsynced change may be the reason why this one has no effect.
            return if completion == Completion::Synced { self.sync_changes() } else { Ok(()) };
        }

        if completion == Completion::Written && self.head_state != State::Unsynced {
            self.head_state = State::Unsynced;
            self.is_head_current = false;
        }

        edits.sort_by(|first, second| first.log.name.cmp(&second.log.name));
        match self.try_commit(&edits, completion, cache) {
            Err(StoreError::Full) => {
                self.retry_on_full_disk(|writer| writer.try_commit(&edits, completion, cache))
            }
            result => result,
        }
    }

    /// Commits edits that are sorted by log.
    fn try_commit(
        &mut self,
        edits: &[&Edit],
        completion: Completion,
        cache: Option<&Cache>,
    ) -> Result<(), StoreError> {
        // Recovery has decided which files are free by the head that it has read.
        self.confirm_head()?;

        let (mut summary, mut header, demand) = summarize(edits);
        self.ensure_reserves(demand)?;
        if !self.active.can_take(demand.bytes) {
            self.roll(demand, Losses::Retain)?;

            // Each log's previous record is now the snapshot, whose offset is the shortest to encode.
            (summary, header, _) = summarize(edits);
        }
        self.ensure_head_is_current()?;

        self.active.raise_watermark(self.head_state)?;
        let record = self.active.append(header, &summary, edits)?;
        self.schedule.note_commit(demand, self.active.end - self.active.synced);
        self.note_unsynced_logs(edits);
        match completion {
            Completion::Synced => {
                self.active.prefill(header.record_bytes());
                self.sync_active_segment()?;
            }
            Completion::Written => {
                self.has_unsynced_changes = true;
                self.active.start_writeback();
            }
        }

        self.apply(edits, record, record + header.payload_start(), cache);
        self.measure_truncated_logs();
        self.prepare_next_file(demand);
        Ok(())
    }

    fn note_unsynced_logs(&mut self, edits: &[&Edit]) {
        for Edit { log, .. } in edits {
            if !log.awaits_sync.load(Ordering::Relaxed) {
                log.awaits_sync.store(true, Ordering::Relaxed);
                self.awaiting_sync.push(Arc::clone(log));
            }
        }
    }

    /// Syncs the changes that have succeeded without a sync, if there are any.
    pub(super) fn sync_changes(&mut self) -> Result<(), StoreError> {
        if self.has_unsynced_changes { self.sync_active_segment() } else { Ok(()) }
    }

    fn sync_active_segment(&mut self) -> Result<(), StoreError> {
        let start = self.clock.now();
        self.active.sync()?;
        if self.removal_timer.take_if_due(start) {
            self.check_not_removed()?;
        }
        self.has_unsynced_changes = false;

        let duration = self.clock.now().since(start);
        if !self.awaiting_sync.is_empty() {
            self.registry.syncs.add(duration);
        }
        for log in self.awaiting_sync.drain(..) {
            log.awaits_sync.store(false, Ordering::Relaxed);
            log.syncs.add(duration);
        }

        self.schedule.note_sync();

        // The head that recovery has found can be the only evidence of a loss, until a new segment has recorded that.
        if self.is_head_current
            && let Err(error) = self.head.note(self.active.head(self.head_state))
        {
            tracing::debug!(%error, "cannot record the last sync now");
        }
        Ok(())
    }

    /// Fails if a file that commits are written to was removed or replaced.
    fn check_not_removed(&self) -> Result<(), StoreError> {
        if self.active.size() > 0 {
            check_not_removed(self.active.file())?;
        }
        self.head.check_not_removed()
    }

    /// Makes the store ready for commits, unless that would erase the evidence for `report`.
    ///
    /// A damaged store stays as it is until its first change. A torn record stays at least until the open has returned,
    /// so that the next open reports it if this one fails or is killed.
    pub(crate) fn start(&mut self, report: &Recovery) -> Result<(), StoreError> {
        if report.cut.is_none() && !self.active.is_retired {
            self.ensure_head_is_current()?;

            // A copy of a store can lack its reserves, and the disk can fill before the first append.
            return self.restore_reserves();
        }

        // A caller whose log does not open may never look at the report.
        if !report.damages.is_empty() {
            self.active.is_retired = true;
            self.schedule.has_unfinished_roll = false;
        }
        Ok(())
    }

    /// Makes the head durable as it is. Returns the salt of the segment that it names, or 0.
    fn confirm_head(&mut self) -> Result<u64, StoreError> {
        self.head.confirm(&self.files.directory).map_err(write_error("could not record the last sync"))
    }

    fn ensure_head_is_current(&mut self) -> Result<(), StoreError> {
        if self.is_head_current { Ok(()) } else { self.persist_head(self.head_state) }
    }

    fn persist_head(&mut self, state: State) -> Result<(), StoreError> {
        // A head whose write fails can reach the disk all the same.
        self.is_head_current = false;

        if self.has_cut_file {
            let directory = &self.files.directory;
            let failed = write_error("could not erase the incomplete write");
            directory.remove(CUT_FILE).map_err(&failed)?;
            self.has_cut_file = false;
            directory.sync().map_err(failed)?;
        }

        // Recovery expects end marks after the offset in the head.
        self.active.ensure_end_marks()?;

        self.head
            .persist(&self.files.directory, self.active.head(state))
            .map_err(write_error("could not record the last sync"))?;
        self.is_head_current = state == self.head_state;
        Ok(())
    }

    /// Makes a written record visible. It is at the offset `record`, and its payloads start at `payloads`.
    fn apply(&mut self, edits: &[&Edit], record: u64, payloads: u64, cache: Option<&Cache>) {
        let mut place = Place { segment: &self.active.used.segment, record, payloads };
        let mut wakers = Vec::new();

        for edits in edits.chunk_by(|first, second| first.has_same_log(second)) {
            let log = &edits[0].log;
            let state = &mut *log.state.lock();
            self.logs_snapshot_bytes -= snapshot::estimate_log(&log.name, &state.contents);
            self.stored_logs -= u64::from(state.contents.is_stored());

            for Edit { operation, .. } in edits {
                state.contents.apply(operation, &place);
                place.payloads += operation.payloads.bytes.len() as u64;

                let kind = operation.kind;
                if let (Kind::Append, Some(cache)) = (kind, cache) {
                    cache.insert(&mut state.cached, operation);
                }
                if matches!(kind, Kind::TruncateBack | Kind::Delete) {
                    state.followers.rewind(state.contents.indexes.end);
                }
                if kind == Kind::Delete {
                    self.registry.note_deletion(&log.name);
                }
                if kind.is_removal() {
                    self.truncated.insert(log.name.clone(), Arc::clone(log));
                    self.compaction.is_stuck = false;
                    self.schedule.merge_backoff = Backoff::default();
                }
            }

            self.logs_snapshot_bytes += snapshot::estimate_log(&log.name, &state.contents);
            self.stored_logs += u64::from(state.contents.is_stored());
            wakers.extend(state.followers.take_wakers());
        }
        for_each_contained(wakers, std::task::Waker::wake);
    }
}

/// Returns the summary and the header of a record with `edits`, and the space that it needs.
fn summarize(edits: &[&Edit]) -> (Vec<u8>, Header, Demand) {
    let mut summary = Vec::with_capacity(256);
    let mut demand = Demand::NOTHING;
    let mut payload_bytes = 0;

    for edits in edits.chunk_by(|first, second| first.has_same_log(second)) {
        let log = &edits[0].log;
        let contents = &log.state.lock().contents;
        encode_section(&log.name, contents.last_record, edits, &mut summary);

        let mut value_bytes: usize = 0;
        for Edit { operation, .. } in edits {
            payload_bytes += operation.payloads.bytes.len() as u64;
            demand.bytes += operation.entry_count() * ROW_BYTES;
            match operation.kind {
                Kind::Append => demand.purpose = Purpose::Append,
                Kind::SetValue => value_bytes = operation.payloads.bytes.len(),
                Kind::Move | Kind::TruncateFront | Kind::TruncateBack | Kind::Delete => {}
            }
        }

        // A deletion works on a full disk, even that of a log which was never stored.
        if edits.last().is_some_and(|edit| edit.operation.kind == Kind::Delete) {
            continue;
        }
        let mut growth = value_bytes.saturating_sub(contents.value.len()) as u64;
        if !contents.is_stored() {
            growth += log.name.len() as u64 + snapshot::ITEM_BYTES + LOG_ALLOWANCE_BYTES;
        }
        if edits.iter().any(|edit| edit.operation.kind == Kind::Append) {
            // The entries may start a span.
            growth += snapshot::ITEM_BYTES;
        }

        let has_removal = contents.is_stored() && edits.iter().any(|edit| edit.operation.kind.is_removal());
        demand.snapshot_growth += growth;
        demand.grows_only_with_removals &= growth == 0 || has_removal;
    }

    let header = Header::new(&summary, payload_bytes);
    demand.bytes += header.record_bytes();
    (summary, header, demand)
}
