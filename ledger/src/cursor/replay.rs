//! Reads of entries by position, for redelivery.

use folio_cache::{ReadEntry, ReadRequest};
use folio_log::Answer;
use folio_log::storage::{Position, ask};
use folio_sync::{Arc, Mutex};

use super::{ManagedCursor, ReaderState};
use crate::entry::Entry;
use crate::error::ReadError;
use crate::managed::LedgerCore;
use crate::storage::StoreError;

/// The result of [`ManagedCursor::replay`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replayed {
    /// The entries that were read, in position order.
    pub entries: Vec<Entry>,
    /// The positions that were skipped because they are acknowledged or their ledger was removed, in order.
    pub deleted: Vec<Position>,
}

type ReplayCallback = Box<dyn FnOnce(Result<Replayed, ReadError>) + Send>;

/// Combines the results of a replay's range reads into one completion.
struct ReplayOp {
    /// The number of range reads in flight.
    pending_reads: usize,
    /// The entries read for each range.
    results: Vec<Vec<Entry>>,
    error: Option<ReadError>,
    completion: Option<(Vec<Position>, ReplayCallback)>,
}

/// Consecutive entries of one ledger.
struct EntryRange {
    ledger: i64,
    first: i64,
    count: u32,
    last_confirmed: i64,
    /// Whether the entries keep their permits.
    keeps_in_flight: bool,
}

impl EntryRange {
    /// Appends the whole range to `entries`, continuing after short reads, and passes the result to `done`.
    fn read(
        self,
        core: &Arc<LedgerCore>,
        mut entries: Vec<Entry>,
        done: impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static,
    ) {
        let Self { ledger, first, count, last_confirmed, keeps_in_flight } = self;
        let request = ReadRequest { ledger, first, count, last_confirmed: (ledger, last_confirmed) };

        // A permit that the earlier entries hold cannot be released while this read waits for another.
        let may_wait = entries.is_empty() || !keeps_in_flight;
        let callback_core = Arc::clone(core);
        let on_read = move |read: Result<Vec<ReadEntry<_>>, _>| {
            let read = match read {
                Ok(read) => read,
                Err(error) => return done(Err(ReadError::from(error))),
            };

            let received = u32::try_from(read.len()).unwrap_or(u32::MAX);
            let read = read.into_iter().map(Entry::from);
            entries.extend(read.map(|entry| if keeps_in_flight { entry } else { entry.detach() }));

            let first = first + i64::from(received);
            let remaining = count.saturating_sub(received);
            if remaining == 0 {
                done(Ok(entries));
            } else if received == 0 {
                done(Err(ReadError::Storage(StoreError::NoSuchEntry(Position { ledger, entry: first }))));
            } else {
                let rest = Self { first, count: remaining, ..self };
                let core = Arc::clone(&callback_core);
                // Continue through the completer, which bounds the recursion depth of many short reads.
                callback_core.complete_read(Ok(entries), move |entries| match entries {
                    Ok(entries) => rest.read(&core, entries, done),
                    Err(error) => done(Err(error)),
                });
            }
        };

        if may_wait {
            core.entry_cache().read(request, Vec::new(), on_read);
        } else {
            core.entry_cache().read_without_waiting(request, Vec::new(), on_read);
        }
    }
}

impl ManagedCursor {
    /// Reads the entries at `positions` without moving the read position.
    ///
    /// The positions may be in any order, and duplicates are ignored. Those that are acknowledged, or whose
    /// ledger was trimmed or lost, are reported in [`Replayed::deleted`] instead of being read. Only the entries
    /// of consecutive positions can [stay in flight](Self::keep_entries_in_flight).
    pub fn replay(&self, positions: impl Into<Vec<Position>>) -> Answer<Replayed, ReadError> {
        ask(|done| self.start_replay(positions.into(), |replayed| done.complete(replayed)))
    }

    pub(super) fn start_replay(
        &self,
        mut positions: Vec<Position>,
        done: impl FnOnce(Result<Replayed, ReadError>) + Send + 'static,
    ) {
        positions.sort_unstable();
        positions.dedup();

        let (ranges, deleted) = match self.plan_replay(positions) {
            Ok(plan) => plan,
            Err(error) => return self.ledger.complete_read(Err(error), done),
        };
        if ranges.is_empty() {
            return self.ledger.complete_read(Ok(Replayed { entries: Vec::new(), deleted }), done);
        }

        let done: ReplayCallback = Box::new(done);
        let results = ranges.iter().map(|_| Vec::new()).collect();
        let op =
            ReplayOp { pending_reads: ranges.len(), results, error: None, completion: Some((deleted, done)) };
        let op = Arc::new(Mutex::new(op));

        let is_split = ranges.len() > 1;
        for (index, mut range) in ranges.into_iter().enumerate() {
            // The other ranges may be waiting for this one's permit.
            range.keeps_in_flight &= !is_split;

            let op = Arc::clone(&op);
            let core = Arc::clone(&self.ledger);
            let ledger = range.ledger;
            let entries = range.first..range.first + i64::from(range.count);
            range.read(&self.ledger, Vec::new(), move |read| {
                // Only acknowledged entries are trimmed, so report a removed ledger's entries as
                // acknowledged.
                let is_removed = read.is_err() && core.spans.lock().is_removed(ledger);
                let removed = if is_removed {
                    entries.map(|entry| Position { ledger, entry }).collect()
                } else {
                    Vec::new()
                };

                let read = if is_removed { Ok(Vec::new()) } else { read };
                on_range_read(&core, &op, index, (read, removed));
            });
        }
    }

    /// Splits sorted positions into the ranges to read and the positions that are already acknowledged.
    fn plan_replay(&self, positions: Vec<Position>) -> Result<(Vec<EntryRange>, Vec<Position>), ReadError> {
        self.ledger.check_readable()?;
        let ReaderState { is_closed, keeps_in_flight, .. } = *self.core.reader.lock();
        if is_closed {
            return Err(ReadError::Closed);
        }

        let confirmed = self.core.tail.confirmed();
        let mut ranges: Vec<EntryRange> = Vec::new();
        let mut deleted = Vec::new();
        let ack_state = self.core.ack_state.lock();
        let spans = self.ledger.spans.lock();
        for position in positions {
            let Position { ledger, entry } = position;
            let offset = match spans.exact_offset(position).filter(|&offset| offset < confirmed) {
                Some(offset) if ack_state.acks.is_acked(offset) => None,
                None if spans.is_removed(ledger) => None,
                None => return Err(ReadError::Storage(StoreError::NoSuchEntry(position))),
                found => found,
            };
            let Some(offset) = offset else {
                deleted.push(position);
                continue;
            };

            match ranges.last_mut() {
                Some(range) if range.ledger == ledger && range.first + i64::from(range.count) == entry => {
                    range.count += 1;
                }
                _ => {
                    let last_confirmed = confirmed.min(spans.span_at(offset).end()) - 1 - offset + entry;
                    ranges.push(EntryRange {
                        ledger,
                        first: entry,
                        count: 1,
                        last_confirmed,
                        keeps_in_flight,
                    });
                }
            }
        }
        Ok((ranges, deleted))
    }
}

/// Records the result of one range read, and completes the replay if no others are in flight.
///
/// `removed` holds the range's positions if its ledger was removed during the read.
fn on_range_read(
    core: &LedgerCore,
    op: &Mutex<ReplayOp>,
    index: usize,
    (read, mut removed): (Result<Vec<Entry>, ReadError>, Vec<Position>),
) {
    let mut state = op.lock();
    if let Some((deleted, _)) = &mut state.completion
        && !removed.is_empty()
    {
        deleted.append(&mut removed);
        deleted.sort_unstable();
    }

    match read {
        Ok(entries) => state.results[index] = entries,
        Err(error) => state.error = Some(error),
    }

    state.pending_reads -= 1;
    if state.pending_reads > 0 {
        return;
    }

    let results = std::mem::take(&mut state.results);
    let error = state.error.take();
    let completion = state.completion.take();
    drop(state);

    let Some((deleted, done)) = completion else { return };
    let result = match error {
        None => Ok(Replayed { entries: results.into_iter().flatten().collect(), deleted }),
        Some(error) => Err(error),
    };
    core.complete_read(result, done);
}
