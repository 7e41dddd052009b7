//! Reads of entries by position, for redelivery.

use folio_cache::{ReadEntry, ReadRequest};
use folio_sync::{Arc, Mutex};

use super::ManagedCursor;
use crate::error::ReadError;
use crate::managed::LedgerCore;
use crate::position::{Entry, Position};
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
}

impl EntryRange {
    /// Appends the whole range to `entries`, continuing after short reads, and passes the result to `done`.
    fn read(
        self,
        core: &Arc<LedgerCore>,
        mut before: Vec<Entry>,
        done: impl FnOnce(Result<Vec<Entry>, ReadError>) + Send + 'static,
    ) {
        let Self { ledger, first, count, last_confirmed } = self;
        let request = ReadRequest { ledger, first, count, last_confirmed: (ledger, last_confirmed) };
        // Entries already read hold a permit that cannot be released while this read waits for another.
        let waits = before.is_empty();
        let again = Arc::clone(core);
        let came = move |read: Result<Vec<ReadEntry<_>>, _>| {
            let read = match read {
                Ok(read) => read,
                Err(error) => return done(Err(ReadError::from(error))),
            };
            let there = u32::try_from(read.len()).unwrap_or(u32::MAX);
            before.extend(read.into_iter().map(Entry::from));
            let (first, left) = (first + i64::from(there), count.saturating_sub(there));
            if left == 0 {
                done(Ok(before));
            } else if there == 0 {
                done(Err(ReadError::Storage(StoreError::NoSuchEntry(Position { ledger, entry: first }))));
            } else {
                let rest = Self { ledger, first, count: left, last_confirmed };
                let core = Arc::clone(&again);
                // Continue through the completer, which bounds the recursion depth of many short reads.
                again.complete_read(Ok(before), move |before| match before {
                    Ok(before) => rest.read(&core, before, done),
                    Err(error) => done(Err(error)),
                });
            }
        };
        if waits {
            core.entry_cache().read(request, Vec::new(), came);
        } else {
            core.entry_cache().read_without_waiting(request, Vec::new(), came);
        }
    }
}

impl ManagedCursor {
    /// Reads the entries at `positions` without moving the read position.
    ///
    /// The positions may be in any order, and duplicates are ignored. Those that are acknowledged, or whose
    /// ledger was trimmed or lost, are reported in [`Replayed::deleted`] instead of being read.
    ///
    /// `done` is called once, with the complete result or an error. It runs on the thread chosen by the
    /// [completion policy](crate::LedgerOptions::completion) and must not block.
    pub fn replay(
        &self,
        positions: impl Into<Vec<Position>>,
        done: impl FnOnce(Result<Replayed, ReadError>) + Send + 'static,
    ) {
        let mut positions = positions.into();
        positions.sort_unstable();
        positions.dedup();
        let (runs, deleted) = match self.plan_replay(positions) {
            Ok(sorted) => sorted,
            Err(error) => return self.ledger.complete_read(Err(error), done),
        };
        if runs.is_empty() {
            return self.ledger.complete_read(Ok(Replayed { entries: Vec::new(), deleted }), done);
        }
        let done: ReplayCallback = Box::new(done);
        let read = runs.iter().map(|_| Vec::new()).collect();
        let all = ReplayOp {
            pending_reads: runs.len(),
            results: read,
            error: None,
            completion: Some((deleted, done)),
        };
        let all = Arc::new(Mutex::new(all));
        for (number, run) in runs.into_iter().enumerate() {
            let (all, core) = (Arc::clone(&all), Arc::clone(&self.ledger));
            let (ledger, entries) = (run.ledger, run.first..run.first + i64::from(run.count));
            run.read(&self.ledger, Vec::new(), move |read| {
                // Only acknowledged entries are trimmed, so report a removed ledger's entries as
                // acknowledged.
                let has_gone = read.is_err() && core.spans.lock().is_removed(ledger);
                let gone = entries.filter(|_| has_gone).map(|entry| Position { ledger, entry }).collect();
                let read = if has_gone { Ok(Vec::new()) } else { read };
                on_range_read(&core, &all, number, (read, gone));
            });
        }
    }

    /// Splits sorted positions into the ranges to read and the positions that are already acknowledged.
    fn plan_replay(&self, positions: Vec<Position>) -> Result<(Vec<EntryRange>, Vec<Position>), ReadError> {
        self.ledger.check_readable()?;
        if self.core.reader.lock().is_closed {
            return Err(ReadError::Closed);
        }
        let confirmed = self.core.tail.confirmed();
        let (mut runs, mut deleted): (Vec<EntryRange>, _) = (Vec::new(), Vec::new());
        let marks = self.core.ack_state.lock();
        let segments = self.ledger.spans.lock();
        for position in positions {
            let Position { ledger, entry } = position;
            let offset = match segments.exact_offset(position).filter(|&offset| offset < confirmed) {
                Some(offset) if marks.acks.is_acked(offset) => None,
                None if segments.is_removed(ledger) => None,
                None => return Err(ReadError::Storage(StoreError::NoSuchEntry(position))),
                found => found,
            };
            let Some(offset) = offset else {
                deleted.push(position);
                continue;
            };
            match runs.last_mut() {
                Some(run) if run.ledger == ledger && run.first + i64::from(run.count) == entry => {
                    run.count += 1;
                }
                _ => {
                    let last_confirmed = confirmed.min(segments.span_at(offset).end()) - 1 - offset + entry;
                    runs.push(EntryRange { ledger, first: entry, count: 1, last_confirmed });
                }
            }
        }
        Ok((runs, deleted))
    }
}

/// Records the result of one range read, and completes the replay if no others are in flight.
///
/// `removed` holds the range's positions if its ledger was removed during the read.
fn on_range_read(
    core: &LedgerCore,
    all: &Mutex<ReplayOp>,
    number: usize,
    (read, mut gone): (Result<Vec<Entry>, ReadError>, Vec<Position>),
) {
    let mut gathered = all.lock();
    if let Some((deleted, _)) = &mut gathered.completion
        && !gone.is_empty()
    {
        deleted.append(&mut gone);
        deleted.sort_unstable();
    }
    match read {
        Ok(entries) => gathered.results[number] = entries,
        Err(error) => gathered.error = Some(error),
    }
    gathered.pending_reads -= 1;
    if gathered.pending_reads > 0 {
        return;
    }
    let (read, error, end) =
        (std::mem::take(&mut gathered.results), gathered.error.take(), gathered.completion.take());
    drop(gathered);
    let Some((deleted, done)) = end else { return };
    let result = match error {
        None => Ok(Replayed { entries: read.into_iter().flatten().collect(), deleted }),
        Some(error) => Err(error),
    };
    core.complete_read(result, done);
}
