//! Sealing the active segment, and starting the next one with a snapshot.
//!
//! The table is synced before the snapshot that refers to it, and the snapshot before the head that names it. Once the
//! head may name the new segment, the old one takes no further record. Until it does, no file is freed, because
//! recovery would still start from the old segment.

use folio_sync::Arc;

use super::space::Demand;
use super::{ActiveSegment, FreeFile, Writer, write_error};
use crate::storage::StoreError;
use crate::storage::layer::{StoreFile, random_id};
use crate::wal::format::segment::{self, CONTENT_OFFSET, Lineage, ROW_BYTES, Row, Segment};
use crate::wal::format::{record, snapshot, to_usize, watermark};
use crate::wal::registry::SharedLog;
use crate::wal::spans::Locations;

/// Whether a snapshot still marks the damaged logs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Losses {
    Retain,
    Accept,
}

impl Writer {
    /// Stores the state of all logs in a new segment, in a store that is being created.
    pub(crate) fn write_snapshot(&mut self) -> Result<(), StoreError> {
        let reserves = self.reserves(0);
        self.free.ensure(&reserves, reserves)?;
        self.roll(Demand::NOTHING, Losses::Retain)
    }

    /// Starts a segment with space for `demand`, and makes the head name it. Its snapshot installs any finished merge.
    pub(super) fn roll(&mut self, demand: Demand, losses: Losses) -> Result<(), StoreError> {
        self.active.ensure_end_marks()?;
        self.release_unused_segments()?;
        let predecessor = self.confirm_head()?;

        // The file comes first, so that the old segment can still take smaller records if the disk is full.
        let mut file = self.next_file(self.snapshot_record_bytes(0), demand)?;
        let logs = self.registry.all();
        self.schedule.has_unfinished_roll |= !self.active.is_retired;
        self.active.is_retired = true;
        self.seal(&logs).inspect_err(|_| self.free.add(file))?;
        self.install_finished_merge();

        let summary = self.encode_snapshot(&logs, losses);
        let header = record::Header::new(&summary, watermark::PAYLOAD_BYTES);
        let snapshot_end = CONTENT_OFFSET + header.record_bytes();
        if file.size < snapshot_end + demand.bytes {
            // The estimate was too low.
            self.free.add(file);
            file = self.next_file(snapshot_end, demand)?;
        }

        let lineage = Lineage { store_id: self.store_id, predecessor };
        let active = self.activate(file, lineage, header, &summary).inspect_err(|_| self.free.add(file))?;
        let old = std::mem::replace(&mut self.active, active);
        if old.size() > 0 {
            self.sealed.push(old.used);
        }
        for log in &logs {
            let last_record = &mut log.state.lock().contents.last_record;
            *last_record = last_record.and(Some(CONTENT_OFFSET));
        }

        self.note_sealed_segments();
        self.schedule.note_roll();
        self.persist_head(self.head_state)?;
        self.after_roll(demand)
    }

    /// Moves the locations of the active segment's entries from memory to a table at its end, and syncs it.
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
            return self.sync_changes();
        }
        self.active.file().write_at(start, &table).map_err(write_error("could not write to a file"))?;
        self.sync_active_segment()?;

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
        self.stored_logs = 0;
        for log in logs {
            let contents = &log.state.lock().contents;
            if contents.is_stored() {
                snapshot::encode_log(&log.name, contents, retained(contents.loss), &mut summary);
                self.logs_snapshot_bytes += snapshot::estimate_log(&log.name, contents);
                self.stored_logs += 1;
            }
        }
        summary
    }

    /// Writes and syncs the header and the snapshot of a new segment.
    fn activate(
        &mut self,
        free: FreeFile,
        lineage: Lineage,
        header: record::Header,
        summary: &[u8],
    ) -> Result<ActiveSegment, StoreError> {
        let FreeFile { number, size, is_written, is_synced } = free;
        let file = self.files.get(number).map_err(write_error("could not open a file"))?;

        // All attempts get the same number. The header that one leaves behind is then never newer than the one that the
        // head comes to name, even if an unsynced write hides it for a while.
        let sequence = self.last_sequence + 1;
        let salt = random_id();
        let start = segment::Header { sequence, salt, size, lineage: Some(lineage) };
        let mut active = ActiveSegment::new(Segment::new(number, salt, size), file, start, header);
        if is_written {
            active.written_end = size;
        }

        // Recovery takes a segment that is shorter than its header says for damaged. A sync alone need not store the
        // length, if an earlier one has failed.
        if !is_synced {
            active.file().write_at(size - 1, &[0]).map_err(write_error("could not write to a file"))?;
            active.sync()?;
        }

        let mut bytes = start.encode();
        header.encode(salt, CONTENT_OFFSET, summary, &mut bytes);
        bytes.resize(to_usize(active.end), 0);
        active.finish_write(0, &mut bytes);

        let written = active.file().write_at(0, &bytes).and_then(|()| active.write_watermark(0));
        written.map_err(write_error("could not write a snapshot"))?;
        active.sync()?;

        self.last_sequence = sequence;
        Ok(active)
    }
}
