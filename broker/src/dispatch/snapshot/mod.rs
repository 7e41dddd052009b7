//! Reads for a compacted consumer: from the snapshot up to its horizon, and then from the log.
//!
//! The log is trimmed only after the snapshot that covers it has become current. A read of the log is therefore
//! complete if, when it has ended, the horizon is still not after its start. Otherwise it is dropped.

mod dense;
mod numbering;
mod progress;
mod ranges;
mod state;
mod stored;

use folio_ledger::{Position, ReadBounds};
use folio_sync::Arc;

use super::batches::renumber::Numbering;
use super::batches::{Selection, batch_size};
use super::{ConsumerState, DispatchState};
use crate::consumer::Message;
use crate::error::CompactionError;
use crate::snapshot::{Contents, Record, SnapshotReader, Snapshots};
use crate::util::mask;

pub(crate) use self::state::Tracking;
pub(crate) use self::stored::start_property;

/// The records that one read has taken from a snapshot.
pub(crate) struct SnapshotRead {
    /// `None` if the read must use the log after all.
    reader: Option<SnapshotReader>,
    replacements: u64,
    records: Vec<Record>,
    /// The position up to which the snapshot has no other records.
    end: Position,
}

impl SnapshotRead {
    /// Returns the encoded entry of each record.
    pub(super) fn entries(&self) -> impl Iterator<Item = &[u8]> {
        self.records.iter().map(|record| &record.entry[..])
    }

    /// Leaves the record at `index`, and all later ones, to the next read.
    pub(super) fn put_back_from(&mut self, index: usize) {
        let Some(reader) = &mut self.reader else { return };
        for record in self.records.drain(index..).rev() {
            self.end = record.position;
            reader.records.push_front(record);
        }
    }
}

/// Entries from a snapshot, with their [ack sets](crate::Batch::ack_sets) and their number of messages.
#[derive(Default)]
pub(super) struct CompactedEntries {
    pub(super) messages: Vec<Message>,
    pub(super) ack_sets: Vec<Vec<u64>>,
    pub(super) permits: i64,
}

/// The dispatcher's private state while its active consumer is compacted.
pub(super) struct CompactedSource {
    pub(super) consumer: Arc<ConsumerState>,
    /// The next read starts here, or at the first unacknowledged entry if that is later.
    next: Position,
    /// Continues where the last read of the snapshot has ended.
    reader: Option<SnapshotReader>,
    /// The approximate memory of the records that `reader` has read ahead.
    pub(super) buffered_bytes: u64,
    /// Whether the cursor's read position corresponds to `next`.
    pub(super) is_cursor_placed: bool,
}

impl CompactedSource {
    pub(super) fn new(consumer: &Arc<ConsumerState>) -> Self {
        Self {
            consumer: Arc::clone(consumer),
            next: Position::EARLIEST,
            reader: None,
            buffered_bytes: 0,
            is_cursor_placed: false,
        }
    }

    pub(super) fn rewind(&mut self) {
        self.next = Position::EARLIEST;
        self.reader = None;
        self.buffered_bytes = 0;
        self.is_cursor_placed = false;
    }

    /// Returns the position of the next read, with the snapshots if that position is before their horizon.
    ///
    /// Otherwise the read uses the log, and this moves the cursor to the position.
    pub(super) fn prepare(&mut self, state: &DispatchState) -> (Position, Option<Arc<Snapshots>>) {
        self.next = self.next.max(state.first_unacked_compacted().0);
        let snapshots = state.delivery_limits.snapshots().filter(|snapshots| self.next < snapshots.horizon());

        if snapshots.is_none() {
            self.reader = None;
            self.buffered_bytes = 0;
            if !std::mem::replace(&mut self.is_cursor_placed, true) {
                state.cursor.seek(self.next);
            }
        }
        (self.next, snapshots)
    }

    /// Returns a future that reads the current snapshot from the prepared position on.
    pub(super) fn read(
        &mut self,
        snapshots: Arc<Snapshots>,
        bounds: ReadBounds,
    ) -> impl Future<Output = Result<SnapshotRead, CompactionError>> + use<> {
        self.is_cursor_placed = false;
        let start = self.next;
        let mut reader = self.reader.take();

        async move {
            let mut was_reopened = false;
            loop {
                let (current, replacements) = Snapshots::current(&snapshots).await?;
                let Some(snapshot) = current.filter(|snapshot| start < snapshot.summary.horizon) else {
                    return Ok(SnapshotRead { reader: None, replacements, records: Vec::new(), end: start });
                };

                let read = async {
                    // The last reader is of no use once a compaction has replaced its snapshot.
                    let mut reader =
                        match reader.take().filter(|reader| Arc::ptr_eq(&reader.snapshot, &snapshot)) {
                            Some(reader) => reader,
                            None => SnapshotReader::at(&snapshot, start).await?,
                        };
                    let (records, end) = take_records(&mut reader, start, bounds).await?;
                    Ok(SnapshotRead { reader: Some(reader), replacements, records, end })
                };

                match read.await {
                    Err(error) if snapshots.recover(&snapshot, &error) => {
                        // Replacements make progress, but a store that keeps fencing the snapshot does not.
                        let is_same = snapshots.replacements() == replacements;
                        if is_same && std::mem::replace(&mut was_reopened, true) {
                            return Err(error);
                        }
                    }
                    result => return result,
                }
            }
        }
    }

    /// Marks the records of `read` that the consumer must receive as pending, and returns their entries.
    pub(super) fn accept_snapshot(&mut self, state: &DispatchState, read: SnapshotRead) -> CompactedEntries {
        let SnapshotRead { reader, replacements, records, end } = read;
        let mut entries = CompactedEntries::default();
        let Some(summary) = reader.as_ref().map(|reader| reader.snapshot.summary) else { return entries };
        let start = std::mem::replace(&mut self.next, end);
        self.buffered_bytes = reader.as_ref().map_or(0, buffered_bytes);
        self.reader = reader;
        if let Some(reader_end) = self.consumer.reader_end() {
            reader_end.extend_to(summary.horizon);
        }

        state.update_progress(|progress| {
            // A seek may already have restarted the progress.
            if self.consumer.is_closed() {
                return;
            }

            let skips_tombstones = progress.can_skip_tombstones(&summary, replacements);
            for record in records {
                let position = record.position;
                let Some(visible) = record.visible(skips_tombstones) else { continue };
                let mut unacked = state.unacked_in(progress, position);
                unacked.intersect(&Selection::from_delivery(visible));
                if unacked.is_empty() {
                    continue;
                }

                if let Contents::Batch { size, values, .. } = &record.contents {
                    let batch = progress.batches.entry(position).or_default();
                    batch.unacked.clone_from(&unacked);
                    batch.size = Some(*size);
                    if batch.numbering == Numbering::Original && mask::count(values) < *size {
                        batch.numbering = Numbering::Undecided;
                    }
                }

                entries.permits += i64::from(unacked.count(batch_size(&record.entry)));
                entries.messages.push(Message::new(position, record.entry));
                entries.ack_sets.push(unacked.into_delivery());
            }
            progress.record_read(start..end, entries.messages.iter().map(|message| message.position));

            // With its last visible message, the consumer has the whole snapshot.
            let last = summary.last(skips_tombstones);
            if summary.first_unfinished.is_none() && last.is_none_or(|(last, _)| last < end) {
                progress.skip_to(summary.horizon);
            }
        });
        entries
    }

    /// Returns `true` if the result of a read of the log lacks no entry that has been compacted and trimmed since.
    pub(super) fn is_log_read_complete(&mut self, state: &DispatchState) -> bool {
        let horizon =
            state.delivery_limits.snapshots().map_or(Position::EARLIEST, |snapshots| snapshots.horizon());
        self.is_cursor_placed &= horizon <= self.next;
        horizon <= self.next
    }

    /// Marks `messages` as pending. They are the deliverable entries of a read of the log up to `end`.
    pub(super) fn accept_log(&mut self, state: &DispatchState, messages: &[Message], end: Position) {
        let start = std::mem::replace(&mut self.next, end);
        let mut tracking = state.tracking();
        tracking.copied_before = tracking.copied_before.max(Some(end));
        drop(tracking);

        state.update_progress(|progress| {
            if self.consumer.is_closed() {
                return;
            }

            // The cursor alone has the ack sets of these entries.
            for message in messages {
                progress.drop_batch(message.position);
            }

            // An entry that was acknowledged during the read would otherwise stay pending.
            let first_unacked = progress.first_unacked();
            let positions = messages.iter().map(|message| message.position);
            let is_unacked =
                |position: &Position| *position >= first_unacked && !progress.acked.contains(*position);
            let unacked: Vec<_> = positions.filter(is_unacked).collect();
            progress.record_read(start..end, unacked);
        });
    }
}

/// Estimates the memory of the records that `reader` has read ahead.
fn buffered_bytes(reader: &SnapshotReader) -> u64 {
    reader.records.iter().map(|record| (size_of::<Record>() + record.entry.len()) as u64).sum()
}

/// Takes the records from `start` on that `bounds` allow. Also returns the position of the next read.
async fn take_records(
    reader: &mut SnapshotReader,
    start: Position,
    bounds: ReadBounds,
) -> Result<(Vec<Record>, Position), CompactionError> {
    if !reader.fill(bounds.max_bytes).await? {
        return Ok((Vec::new(), reader.snapshot.summary.horizon));
    }

    let mut records = Vec::new();
    let mut bytes = 0;
    let mut end = start;
    while let Some(position) = reader.records.front().map(|record| record.position) {
        end = end.max(position);
        if records.len() >= bounds.max_entries || bytes >= bounds.max_bytes || position > bounds.max_position
        {
            break;
        }

        // An acknowledgement or a skip may have moved the start past records that were already read.
        if let Some(record) = reader.records.pop_front().filter(|_| position >= start) {
            bytes += record.entry.len() as u64;
            end = position.next();
            records.push(record);
        }
    }
    Ok((records, end))
}
