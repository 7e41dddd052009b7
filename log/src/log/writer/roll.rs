//! Sealing the active segment, and starting the next one with a snapshot.
//!
//! The table is synced before the snapshot that refers to it. Recovery uses the newest intact snapshot, so the old
//! segment takes no further record once the new one may have been written.

use folio_sync::Arc;

use super::space::{Demand, Purpose};
use super::{ActiveSegment, FreeFile, Writer, write_error};
use crate::log::format::segment::{self, ROW_BYTES, Row, SNAPSHOT_OFFSET, Segment};
use crate::log::format::{record, snapshot, to_usize, watermark};
use crate::log::registry::SharedLog;
use crate::log::spans::Locations;
use crate::storage::StoreError;
use crate::storage::file::random_id;
use crate::storage::layer::StoreFile;

/// Whether a snapshot still marks the damaged logs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Losses {
    Retain,
    Accept,
}

impl Writer {
    /// Stores the state of all logs in a new segment, and makes the head name it.
    pub(crate) fn write_snapshot(&mut self) -> Result<(), StoreError> {
        self.free.ensure_without_removals(self.reserves(Purpose::Move, 0))?;
        self.roll(Demand::NOTHING, Losses::Retain)?;
        self.ensure_head_is_current()
    }

    /// Starts a segment with space for `demand`.
    pub(super) fn roll(&mut self, demand: Demand, losses: Losses) -> Result<(), StoreError> {
        self.active.ensure_end_marks()?;
        self.release_unused_segments();

        // The file comes first, so that the old segment can still take smaller records if the disk is full.
        let mut file = self.next_file(self.snapshot_record_bytes(0), demand)?;
        let logs = self.registry.all();
        self.schedule.has_unfinished_roll |= !self.active.is_retired;
        self.active.is_retired = true;
        self.seal(&logs).inspect_err(|_| self.free.add(file))?;

        let summary = self.encode_snapshot(&logs, losses);
        let header = record::Header::new(&summary, watermark::PAYLOAD_BYTES);
        let snapshot_end = SNAPSHOT_OFFSET + header.record_bytes();
        if file.size < snapshot_end + demand.bytes {
            // The estimate was too low.
            self.free.add(file);
            file = self.next_file(snapshot_end, demand)?;
        }

        let active = self.activate(file, header, &summary).inspect_err(|_| self.free.add(file))?;
        let mut old = std::mem::replace(&mut self.active, active);

        // Unless compaction alone has written and ended the segment, moving its entries again can free space.
        if demand.purpose != Purpose::Move || !old.has_mostly_moves() {
            old.used.settled_bytes = 0;
        }
        if old.size() > 0 {
            self.sealed.push(old.used);
        }
        for log in &logs {
            let last_record = &mut log.state.lock().contents.last_record;
            *last_record = last_record.and(Some(SNAPSHOT_OFFSET));
        }

        self.is_head_current = false;
        self.after_roll(demand);
        Ok(())
    }

    /// Moves the locations of the active segment's entries from memory to a table at its end.
    fn seal(&mut self, logs: &[Arc<SharedLog>]) -> Result<(), StoreError> {
        let segment = &self.active.used.segment;
        let start = segment.size - self.active.entry_count * ROW_BYTES;
        let mut table = Vec::new();
        let mut bytes_before = 0;

        for log in logs {
            for span in log.state.lock().contents.spans.iter() {
                let Locations::Memory(locations) = &span.locations else { continue };
                for &location in locations {
                    segment.encode_row(
                        start + table.len() as u64,
                        Row { location, bytes_before },
                        &mut table,
                    );
                    bytes_before += location.length;
                }
            }
        }
        if table.is_empty() {
            return Ok(());
        }
        self.active.file().write_at(start, &table).map_err(write_error("could not write to a file"))?;
        self.active.sync()?;

        let mut offset = start;
        for log in logs {
            for span in log.state.lock().contents.spans.iter_mut() {
                if matches!(span.locations, Locations::Memory(_)) {
                    span.locations = Locations::Table { offset, is_measured: true };
                    offset += span.count() * ROW_BYTES;
                }
            }
        }
        Ok(())
    }

    fn encode_snapshot(&mut self, logs: &[Arc<SharedLog>], losses: Losses) -> Vec<u8> {
        let retained = |loss: Option<_>| loss.filter(|_| losses == Losses::Retain);
        let live: Vec<_> = self.segments().filter(|used| used.segment.live_bytes() > 0).collect();
        let mut summary = Vec::new();
        snapshot::encode_start(retained(*self.registry.loss.lock()), &live, &mut summary);

        // A salvage or a migration may have changed logs without a commit.
        self.logs_snapshot_bytes = 0;
        for log in logs {
            let contents = &log.state.lock().contents;
            if contents.is_stored() {
                snapshot::encode_log(&log.name, contents, retained(contents.loss), &mut summary);
                self.logs_snapshot_bytes += snapshot::estimate_log(&log.name, contents);
            }
        }
        summary
    }

    /// Writes and syncs the header and the snapshot of a new segment.
    fn activate(
        &mut self,
        free: FreeFile,
        header: record::Header,
        summary: &[u8],
    ) -> Result<ActiveSegment, StoreError> {
        let FreeFile { number, size, is_written, is_synced } = free;
        let file = self.files.get(number).map_err(write_error("could not open a file"))?;

        // A failed attempt may leave its header behind, so no number is used twice.
        self.last_sequence += 1;
        let sequence = self.last_sequence;
        let salt = random_id();
        let mut active = ActiveSegment::new(Segment::new(number, salt, size), file, sequence, header);
        if is_written {
            active.written_end = size;
        }

        // Recovery takes a segment that is shorter than its header says for damaged.
        if !is_synced {
            active.sync()?;
        }

        let mut bytes = segment::Header { sequence, salt, size }.encode();
        header.encode(salt, SNAPSHOT_OFFSET, summary, &mut bytes);
        bytes.resize(to_usize(active.end), 0);
        active.finish_write(0, &mut bytes);

        let written = active.file().write_at(0, &bytes).and_then(|()| active.write_watermark(0));
        written.map_err(write_error("could not write a snapshot"))?;
        active.sync()?;
        Ok(active)
    }
}
