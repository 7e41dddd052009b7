//! Verifying entries, and cutting damaged logs at their damage.
//!
//! A salvage changes the logs in memory, and one snapshot makes all of it durable. If that fails, the logs stay
//! marked, so none opens shortened without a report.

use std::collections::HashSet;

use folio_sync::Arc;

use super::Writer;
use super::roll::Losses;
use super::space::Demand;
use crate::log::TARGET;
use crate::log::fetch::Fetch;
use crate::log::loss::{Cause, Loss};
use crate::log::registry::SharedLog;
use crate::log::report::{Salvage, SalvagedLog};
use crate::log::unsynced::Unsynced;
use crate::storage::{Damage, StoreError};

/// A log that needs a salvage, and its first damaged entry, if it has one.
pub(crate) type DamagedLog = (Arc<SharedLog>, Option<Damage>);

impl Writer {
    /// Marks the logs with a damaged entry in the active segment, in a suspect one, or in the newest `max_bytes`.
    pub(crate) fn verify_newest(&mut self, max_bytes: u64) -> Result<(), StoreError> {
        let mut numbers = HashSet::from([self.active.used.segment.number]);
        let mut bytes = self.active.used.segment.live_bytes();
        for used in self.sealed.iter().rev() {
            if used.is_suspect || bytes < max_bytes {
                numbers.insert(used.segment.number);
            }
            bytes += used.segment.live_bytes();
        }

        for log in self.registry.all() {
            let damage = match self.first_damaged_entry(&log, &numbers) {
                // One bad sector must not stop the other logs.
                Err(error @ StoreError::ReadFailed(_)) => {
                    tracing::error!(target: TARGET, %error, "cannot verify a log");
                    Some(Damage::new("", "the disk fails to read entries").in_log(&log.name, None))
                }
                verified => verified?,
            };
            log.state.lock().contents.damaged_entry = damage.map(Box::new);
        }
        Ok(())
    }

    /// Verifies all entries, and returns the logs that are damaged.
    pub(crate) fn find_damaged_logs(&mut self) -> Result<Vec<DamagedLog>, StoreError> {
        let numbers = self.segments().map(|used| used.segment.number).collect();
        let mut damaged = Vec::new();

        for log in self.registry.all() {
            let damage = self.first_damaged_entry(&log, &numbers)?;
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
        if report.is_empty() {
            return Ok(());
        }
        self.roll(Demand::NOTHING, Losses::Accept)?;
        self.ensure_head_is_current()?;

        self.registry.clear_loss();
        for log in self.registry.all() {
            let contents = &mut log.state.lock().contents;
            contents.loss = None;
            contents.damaged_entry = None;
        }
        self.schedule.has_removals = true;
        Ok(())
    }

    /// Verifies a log's entries in the segments with these `numbers`, and marks a segment with damage as suspect.
    fn first_damaged_entry(
        &mut self,
        log: &SharedLog,
        numbers: &HashSet<u64>,
    ) -> Result<Option<Damage>, StoreError> {
        let state = log.state.lock();
        let spans = &state.contents.spans;
        let selected = spans.iter().filter(|span| numbers.contains(&span.segment.number));
        let fetches: Vec<_> = selected
            .map(|span| (span.segment.number, Fetch::new(&log.name, spans, &span.indexes, usize::MAX)))
            .collect();
        drop(state);

        for (number, fetch) in fetches {
            match fetch.verify(&self.files) {
                Err(StoreError::Damaged(damage)) => {
                    for used in self.sealed.iter_mut().chain([&mut self.active.used]) {
                        used.is_suspect |= used.segment.number == number;
                    }
                    return Ok(Some(damage));
                }
                verified => verified?,
            }
        }
        Ok(None)
    }
}
