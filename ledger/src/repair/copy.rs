//! Writes the repaired store.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use folio_log::storage::{Position, ask};
use folio_log::unstable::ENTRY_OVERHEAD;
use folio_log::wait;
use folio_sync::time::SystemClock;

use super::appender::Appender;
use super::plan::{LedgerPlan, ManagedPlan, Plan, is_consumer};
use super::report::{RepairError, RepairReport};
use super::{Finish, Source};
use crate::catalog::StoredCursor;
use crate::cursor::renumber_acks;
use crate::managed::{
    FILLER_PROPERTY, LedgerList, LedgerRecord, ListedLedger, NEXT_LEDGER_KEY, Pairing, Rescued, wall_millis,
};
use crate::storage::layer::{Directory, RealDirectory};
use crate::storage::{
    Append, Change, Durability, Expected, FileOptions, FileStorage, LogStorage, METADATA_FILE, MetadataStore,
    OpenError, RedbMetadata, RedbOptions, StoreError,
};

/// The size of the appends in flight, well below the limits of the new log's queue.
const WINDOW_BYTES: usize = 2 << 20;
/// The name of the [`METADATA_FILE`] until the copy is complete.
const UNFINISHED_METADATA_FILE: &str = "metadata.redb.new";

/// The new store.
pub(super) struct Destination<'a> {
    path: PathBuf,
    source: &'a Source,
    log: FileStorage,
    metadata: RedbMetadata,
    report: &'a mut RepairReport,
    /// Called with the number of entries copied so far.
    progress: &'a mut dyn FnMut(u64),
}

impl<'a> Destination<'a> {
    pub(super) fn create(
        path: &Path,
        source: &'a Source,
        report: &'a mut RepairReport,
        progress: &'a mut dyn FnMut(u64),
    ) -> Result<Self, RepairError> {
        let options = FileOptions {
            // Closing each ledger syncs it.
            durability: Durability::Written,
            segment_bytes: (source.segment_bytes / 4096 * 4096).max(32 << 10),
            max_entry_bytes: usize::MAX,
            ..FileOptions::default()
        };
        // Compaction may have moved an entry to a smaller segment than the one that accepted it.
        let options = options.allowing_entry_bytes(source.largest_entry_bytes);

        let (log, _) = FileStorage::open(RealDirectory::new(path), options)?;
        let metadata = RedbMetadata::open(path.join(UNFINISHED_METADATA_FILE), &RedbOptions::default())?;
        Ok(Self { path: path.to_owned(), source, log, metadata, report, progress })
    }

    /// Writes everything. The log is paired first and the metadata is named last, so an incomplete copy is refused.
    pub(super) fn write(mut self, plan: Plan, finish: Finish<'_>) -> Result<(), RepairError> {
        self.copy_all(plan)?;
        finish(self.log, self.metadata)?;

        let renamed =
            std::fs::rename(self.path.join(UNFINISHED_METADATA_FILE), self.path.join(METADATA_FILE));
        let synced = renamed.and_then(|()| RealDirectory::new(&self.path).sync());
        Ok(synced.map_err(|error| OpenError::from(error).with_path(self.path.display()))?)
    }

    fn copy_all(&mut self, plan: Plan) -> Result<(), StoreError> {
        let store_id = wait(ask(|done| self.log.pair(Pairing::random_id(), done)))?;
        let Plan { managed, mut other_values, mut next_ledger_id, .. } = plan;
        let mut changes = Vec::new();
        for (name, managed) in managed {
            changes.extend(self.copy_managed(&name, managed, next_ledger_id)?);
            next_ledger_id = next_ledger_id.saturating_add(1);
        }

        // Any of the application's values may be one that must not be overlooked. The source's format cannot
        // decide that: it may be damaged, and the application may have added values during the repair.
        if other_values.values().any(Option::is_some) {
            changes.push(Change::raise_format());
        }

        other_values
            .insert(NEXT_LEDGER_KEY.to_owned(), Some(Bytes::copy_from_slice(&next_ledger_id.to_le_bytes())));
        let put = |(key, value)| Change { key, expected: Expected::Absent, value };
        changes.extend(other_values.into_iter().filter(|(_, value)| value.is_some()).map(put));
        changes.push(Pairing { store_id, unlisted_below: 0, is_complete: true }.to_change(Expected::Absent));
        wait(ask(|done| self.metadata.commit(changes, done))).map(drop)
    }

    /// Copies a managed ledger's entries and returns its metadata. `unused_id` is a fresh ledger ID.
    fn copy_managed(
        &mut self,
        name: &str,
        mut plan: ManagedPlan,
        unused_id: i64,
    ) -> Result<Vec<Change>, StoreError> {
        let epoch = unused_id.cast_unsigned() + 1;
        let id = plan.retained_id().unwrap_or(epoch);
        let filler = plan.record.properties.get(FILLER_PROPERTY).and_then(|text| decode_hex(text));
        let mut copied = Vec::new();
        for (&ledger, ledger_plan) in plan.ledgers.iter_mut().filter(|(_, ledger)| ledger.intact() > 0) {
            copied.push(self.copy_ledger(name, ledger, epoch, ledger_plan, filler.as_ref())?);
            if filler.is_some() {
                let end = ledger_plan.entries;
                ledger_plan.lost.retain(|lost| lost.end == end);
            }
        }
        self.report.filled.extend(filler.map(|_| name.to_owned()));
        let is_held = plan.record.is_held();
        self.report.rebuilt.extend((plan.record.id == 0).then(|| name.to_owned()));
        let LedgerRecord { properties, created_at, terminated, rescued, .. } =
            std::mem::take(&mut plan.record);
        let last = copied.last().copied();
        // Entries after the recorded end belong to a later managed ledger of this name.
        let is_terminated = terminated.is_some_and(|end| last.is_none_or(|last| last.ledger <= end.ledger));
        if copied.is_empty() {
            // A record without ledgers means that the creation failed. The ledger also keeps the name in the
            // log, so that a later repair can report the loss of the record.
            let empty = LedgerPlan { entries: 0, lost: Vec::new(), closed_at: 0 };
            copied.push(self.copy_ledger(name, unused_id, epoch, &empty, None)?);
        }
        let end = copied.last().filter(|_| is_terminated);
        let terminated = end.map(|last| Position { ledger: last.ledger, entry: last.entries - 1 });
        let ledgers = LedgerList::new(copied);
        let rescued = rescued.filter(|_| is_held || last.is_some());
        let mut record = LedgerRecord {
            epoch,
            id,
            terminated,
            properties,
            created_at,
            ledgers,
            rescued,
            ..LedgerRecord::default()
        };

        let mut changes = record.seal_pages();
        let mut cursors = std::mem::take(&mut plan.cursors);
        for cursor in &mut cursors {
            changes.extend(renumber_cursor(cursor, record.id, &plan));
        }
        if let Some((from, last)) = plan.rescued_from.zip(last).filter(|_| !is_held) {
            hold_rescued(&mut record, from, last, cursors);
        }
        self.report.rescued.extend(record.rescued.as_ref().map(|_| name.to_owned()));
        self.report.held.extend(is_held.then(|| name.to_owned()));
        changes.push(record.to_change(name, Expected::Absent));
        Ok(changes)
    }

    fn copy_ledger(
        &mut self,
        name: &str,
        ledger: i64,
        epoch: u64,
        plan: &LedgerPlan,
        filler: Option<&Bytes>,
    ) -> Result<ListedLedger, StoreError> {
        wait(ask(|done| self.log.create(name, ledger, epoch, done)))?;
        let mut appender = Appender::new(&self.log, WINDOW_BYTES);
        let limits = appender.read_limits();
        let closed_at = if plan.closed_at == 0 { wall_millis(&SystemClock::new()) } else { plan.closed_at };
        let mut listed = ListedLedger { ledger, entries: 0, bytes: 0, closed_at };
        let mut append = |listed: &mut ListedLedger, entries: Vec<Bytes>| {
            listed.bytes += entries.iter().map(|entry| entry.len() as u64).sum::<u64>();
            let append = Append { ledger, epoch, first: listed.entries, entries };
            appender.push(append).map(|next_entry| listed.entries = next_entry)
        };
        self.source.read(ledger, plan.entries, limits, |first, entries| {
            while let Some(filler) = filler
                && let Ok(missing @ 1..) = usize::try_from(first - listed.entries)
            {
                let count = missing.min(limits.bytes / (filler.len() + ENTRY_OVERHEAD)).max(1);
                append(&mut listed, vec![filler.clone(); count])?;
            }
            self.report.entries += entries.len() as u64;
            append(&mut listed, entries)?;
            (self.progress)(self.report.entries);
            Ok(())
        })?;
        appender.finish()?;
        wait(ask(|done| self.log.close(ledger, epoch, done)))?;
        self.report.bytes += listed.bytes;
        Ok(listed)
    }
}

fn decode_hex(text: &str) -> Option<Bytes> {
    let byte = |start| u8::from_str_radix(text.get(start..start + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(byte).collect()
}

/// Translates a cursor's positions to those of the copy, and returns its values.
fn renumber_cursor(cursor: &mut StoredCursor, id: u64, plan: &ManagedPlan) -> Vec<Change> {
    let (ledger, entry) = cursor.head.first_unacked;
    cursor.head.first_unacked =
        (ledger, plan.ledgers.get(&ledger).map_or(0, |plan| plan.intact_before(entry)));
    let acks = renumber_acks(cursor.acks.as_deref().unwrap_or_default(), |Position { ledger, entry }| {
        let plan = plan.ledgers.get(&ledger)?;
        Some(plan.intact_before(entry)).filter(|&new| plan.intact_before(entry.saturating_add(1)) > new)
    });
    cursor.head.build_changes((id, &cursor.name), Expected::Absent, &acks, 0)
}

/// Exempts all entries from trimming. Cursors that still have to read the rescued ones become their
/// consumers.
fn hold_rescued(record: &mut LedgerRecord, from: i64, last: ListedLedger, cursors: Vec<StoredCursor>) {
    let earlier =
        record.rescued.replace(Box::new(Rescued { last_ledger: last.ledger, consumers: Vec::new() }));
    for StoredCursor { name, head, .. } in cursors.into_iter().filter(is_consumer) {
        let reads_earlier = earlier.as_ref().is_none_or(|earlier| earlier.consumers.contains(&name));
        if head.first_unacked <= (from, 0) && reads_earlier {
            record.add_rescued_consumer(name);
        }
    }
}
