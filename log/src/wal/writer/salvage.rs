//! Cutting damaged logs at their damage.
//!
//! A salvage changes the logs in memory, and one snapshot makes all of it durable. If that fails, the logs stay
//! marked, so none opens shortened without a report.

use folio_sync::Arc;

use super::Writer;
use super::roll::Losses;
use super::space::Demand;
use crate::storage::{Damage, StoreError};
use crate::wal::loss::{Cause, Loss};
use crate::wal::registry::SharedLog;
use crate::wal::report::{Salvage, SalvagedLog};
use crate::wal::unsynced::Unsynced;

/// A log that needs a salvage, and its first damaged entry, if it has one.
pub(crate) type DamagedLog = (Arc<SharedLog>, Option<Damage>);

impl Writer {
    /// Verifies all entries, and returns the logs that are damaged.
    pub(crate) fn find_damaged_logs(&mut self) -> Result<Vec<DamagedLog>, StoreError> {
        if self.files.is_read_only {
            return Err(StoreError::ReadOnly);
        }

        // No timer runs while the cuts retire the active segment.
        self.sync_changes()?;

        let numbers = self.segments().map(|used| used.segment.number).collect();
        let mut errors = self.verify(&numbers);
        let mut damaged = Vec::new();

        for log in self.registry.all() {
            let damage = match errors.remove(&log.name) {
                None => None,
                Some(StoreError::Damaged(damage)) => Some(damage),
                Some(error) => return Err(error),
            };
            let contents = &mut log.state.lock().contents;
            if damage.is_some() || contents.loss.is_some() {
                damaged.push((Arc::clone(&log), damage));
            } else {
                // A missing file may have been restored.
                contents.damaged_entry = None;
            }
        }
        Ok(damaged)
    }

    /// Removes the entries of each log from its damage on, in memory. The caller must hold the queue's lock.
    pub(crate) fn cut_damaged_logs(&mut self, damaged: &[DamagedLog]) -> Salvage {
        let mut report = Salvage { logs: Vec::new(), may_lack_logs: self.registry.loss.lock().is_some() };

        for (log, entry) in damaged {
            let state = &mut *log.state.lock();
            let contents = &mut state.contents;
            let loss = *contents.loss.get_or_insert(Loss::without_segment(Cause::Salvage));

            if let Some(index) = entry.as_ref().and_then(Damage::index) {
                contents.indexes.end = index;
                contents.spans.retain(&contents.indexes);
                state.unsynced = Unsynced::new(contents);
                state.followers.rewind(index);
                self.truncated.insert(log.name.clone(), Arc::clone(log));
            }
            report.logs.push(SalvagedLog {
                name: log.name.to_string(),
                indexes: contents.indexes.clone(),
                may_be_stale: loss.cause != Cause::Salvage,
                damage: entry.clone().unwrap_or_else(|| loss.to_damage().in_log(&log.name, None)),
            });
        }

        self.active.is_retired |= !report.is_empty();
        report
    }

    /// Stores the logs without their marks.
    pub(crate) fn accept_losses(&mut self, report: &Salvage) -> Result<(), StoreError> {
        // A missing file that compaction has skipped may have been restored.
        self.reconsider_segments();
        self.measure_truncated_logs();
        self.schedule.needs_tick = true;

        if report.is_empty() {
            return Ok(());
        }
        self.roll(Demand::NOTHING, Losses::Accept)?;

        self.registry.clear_loss();
        for log in self.registry.all() {
            let contents = &mut log.state.lock().contents;
            contents.loss = None;
            contents.damaged_entry = None;
        }
        Ok(())
    }
}
