//! Loads the durable cursors during open, and rewrites them under the new owner's epoch.
//!
//! The cursors must be read as a consistent snapshot. If a previous owner writes one in the meantime, that
//! owner is fenced and all cursors are read again.
//!
//! Rewriting changes each cursor's version, so later writes by a previous owner fail. It also persists
//! positions that were adjusted during loading: a cursor in a removed ledger, or after the last recovered
//! entry, moves to the next available entry.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use folio_log::storage::Position;
use folio_sync::{Arc, Counter};

use super::batching::{CommitBatch, key_deletion};
use super::open::OpenOp;
use super::span::LedgerSpans;
use super::stores::FetchedValue;
use crate::cursor::{
    AckState, Acks, CursorError, CursorHead, PersistPhase, PersistState, VERSION, cursor_fence_key,
    cursor_key, parse_cursor_key, restore_acks,
};
use crate::error::LedgerOpenError;
use crate::storage::{Change, Expected, StoreError, Versioned};

/// The maximum number of attempts to read the cursors while other owners modify them.
const MAX_ATTEMPTS: u32 = 5;

/// The durable cursors of a managed ledger, by name.
pub(super) type DurableCursors = BTreeMap<String, Arc<AckState>>;

/// The stored values of one cursor, by piece index. Piece 0 is the head.
pub(super) type CursorPieces = BTreeMap<usize, Result<Versioned, StoreError>>;

/// The pending rewrite of one cursor.
struct Rewrite {
    ack_state: Arc<AckState>,
    changes: Vec<Change>,
    /// The number of acknowledgements omitted because of `max_cursor_bytes`.
    unpersisted_acks: u64,
}

/// The state of one attempt to take over all durable cursors.
struct CursorTakeover {
    spans: LedgerSpans,
    attempts: u32,
    /// The epochs of the previous owners that last wrote the cursor heads. They may still be writing.
    previous_epochs: BTreeSet<u64>,
    durable: DurableCursors,
    rewrites: Vec<Rewrite>,
    /// The deletions of fences and of pieces without a head. None is committed before the last head.
    deletions: VecDeque<Change>,
}

impl OpenOp {
    /// Loads and rewrites the durable cursors, then finishes the open.
    pub(super) fn load_cursors(self: Box<Self>) {
        let spans = self.build_spans();
        self.fetch_cursors(spans, 1);
    }

    fn fetch_cursors(self: Box<Self>, spans: LedgerSpans, attempts: u32) {
        let id = self.record.id;
        self.then_async(
            |stores| async move { Ok(stores.fetch_cursor_values(id).await?) },
            move |op, fetched| op.take_over_cursors(spans, attempts, fetched),
        );
    }

    /// Restores the cursors from the fetched values and starts rewriting them under this owner's epoch.
    fn take_over_cursors(self: Box<Self>, spans: LedgerSpans, attempts: u32, fetched: Vec<FetchedValue>) {
        let id = self.record.id;
        let epoch = self.record.epoch;
        let mut by_name: BTreeMap<String, CursorPieces> = BTreeMap::new();
        let mut takeover = CursorTakeover {
            spans,
            attempts,
            previous_epochs: BTreeSet::new(),
            durable: DurableCursors::new(),
            rewrites: Vec::new(),
            deletions: VecDeque::new(),
        };

        // The listing is a snapshot, but the values may have changed before they were read.
        let mut is_consistent = true;
        for ((key, listed_version), value) in fetched {
            let value = match value {
                Ok(value) => {
                    is_consistent &= value.as_ref().is_some_and(|value| value.version == listed_version);
                    let Some(value) = value else { continue };
                    Ok(value)
                }
                Err(damaged) => Err(damaged),
            };

            match parse_cursor_key(&key) {
                Some((_, piece, name)) => {
                    drop(by_name.entry(name.to_owned()).or_default().insert(piece, value));
                }
                // A newer owner has fenced this one and is taking over the cursors.
                None if key == cursor_fence_key(id, epoch) => return self.fail(LedgerOpenError::Contended),
                None => takeover.deletions.push_back(key_deletion(key)),
            }
        }

        for head in by_name.values().filter_map(|values| values.get(&0)?.as_ref().ok()) {
            if let Some((head, _)) = CursorHead::decode(&head.value) {
                takeover.previous_epochs.insert(head.epoch);
            }
        }
        // A head with a greater epoch was written by a newer owner.
        if takeover.previous_epochs.last() > Some(&epoch) {
            return self.fail(LedgerOpenError::Contended);
        }

        takeover.previous_epochs.remove(&epoch);
        if !is_consistent {
            return self.fence_previous_owners(takeover);
        }

        let max_cursor_bytes = self.context.metadata.limits().cap_cursor_bytes(self.options.max_cursor_bytes);
        for (name, values) in by_name {
            let Some(head) = values.get(&0) else {
                // Pieces without a head belong to no cursor.
                for (piece, value) in values {
                    // If this owner is already fenced, a newer one may have created a cursor of this name.
                    let expected = value.map_or(Expected::Any, |value| Expected::Version(value.version));
                    let deletion = key_deletion(cursor_key(id, &name, piece));
                    takeover.deletions.push_front(Change { expected, ..deletion });
                }
                continue;
            };

            let version = head.as_ref().map_or(0, |head| head.version);
            let ack_state = Arc::new(restore_ack_state(&name, &values, &takeover.spans));
            takeover.durable.insert(name, Arc::clone(&ack_state));

            // A damaged cursor is not rewritten.
            let draft = match ack_state.lock() {
                inner if inner.persist.as_ref().is_none_or(|persist| persist.close_reason.is_some()) => None,
                mut inner => inner.begin_persist(epoch),
            };
            if let Some(draft) = draft {
                let first = draft.first_unacked();
                let position = takeover.spans.span_at(first).position(first);
                let mut snapshot = draft.encode(position, max_cursor_bytes);
                let changes = snapshot.build_changes(id, Expected::Version(version));
                takeover.rewrites.push(Rewrite {
                    ack_state,
                    changes,
                    unpersisted_acks: snapshot.unpersisted_acks,
                });
            }
        }

        self.rewrite_cursors(takeover);
    }

    /// Commits the pending rewrites in batches, then finishes the open.
    fn rewrite_cursors(self: Box<Self>, mut takeover: CursorTakeover) {
        let mut heads = Vec::new();
        let mut batch = CommitBatch::new(self.context.metadata.limits().for_batches());

        // One cursor's changes always stay in one commit.
        while let Some(rewrite) = takeover.rewrites.pop_if(|rewrite| batch.fits(&rewrite.changes)) {
            heads.push((batch.changes.len(), rewrite.unpersisted_acks, rewrite.ack_state));
            for change in rewrite.changes {
                batch.push(change);
            }
        }
        if takeover.rewrites.is_empty() {
            // The fences must block previous owners until the last heads are written.
            batch.fill(&mut takeover.deletions);
        }

        let changes = batch.changes;
        if changes.is_empty() {
            return self.finish(takeover.spans, takeover.durable);
        }

        self.then_result(
            move |context, done| context.metadata.commit(changes, done),
            move |op, versions: Result<Vec<Option<u64>>, _>| match versions {
                Ok(versions) => {
                    for (head_index, unpersisted_acks, ack_state) in heads {
                        if let Some(persist) = ack_state.lock().persist.as_deref_mut() {
                            persist.version = versions.get(head_index).copied().flatten();
                            persist.phase = PersistPhase::Idle;
                            // The managed ledger's counters do not exist yet. `finish` adds the total.
                            persist.set_unpersisted_acks(unpersisted_acks, &Counter::default());
                        }
                    }
                    op.rewrite_cursors(takeover);
                }
                // A previous owner wrote a cursor after it was read.
                Err(StoreError::Conflict { .. }) => op.fence_previous_owners(takeover),
                Err(error) => op.fail(LedgerOpenError::from(error)),
            },
        );
    }

    /// Writes fence keys that stop the previous owners' cursor writes, then reads the cursors again.
    ///
    /// Fails the open with `Contended` after [`MAX_ATTEMPTS`] attempts.
    fn fence_previous_owners(self: Box<Self>, takeover: CursorTakeover) {
        let CursorTakeover { spans, attempts, previous_epochs, .. } = takeover;
        if attempts >= MAX_ATTEMPTS {
            return self.fail(LedgerOpenError::Contended);
        }

        let id = self.record.id;
        let fence = |epoch| Change {
            key: cursor_fence_key(id, epoch),
            expected: Expected::Any,
            value: Some(Bytes::from_static(&[VERSION])),
        };
        let fences = previous_epochs.into_iter().map(fence).collect();
        self.then_async(
            |stores| async move { Ok(stores.commit_in_batches(fences).await?) },
            move |op, ()| op.fetch_cursors(spans, attempts + 1),
        );
    }
}

/// Returns a cursor's persisted ack state, limited to the entries that still exist.
///
/// A cursor that cannot be decoded is marked as unusable. It retains all entries from the position in its
/// head, or from the start of the log if the head is unreadable too.
pub(super) fn restore_ack_state(name: &str, values: &CursorPieces, spans: &LedgerSpans) -> AckState {
    let mut persist = PersistState::new(name.to_owned());
    persist.pieces = values.keys().last().copied().unwrap_or(0);

    let end = spans.last().base;
    let end = if spans.last().end() == i64::MAX { end } else { spans.last().end() };
    let head =
        values.get(&0).and_then(|head| head.as_ref().ok()).and_then(|head| CursorHead::decode(&head.value));
    let first = spans.first().base;
    let first = head.as_ref().map_or(first, |(head, _)| {
        let (ledger, entry) = head.first_unacked;
        spans.offset_at_or_after(Position { ledger, entry }).min(end)
    });

    let mut acks = Acks::new(first);
    let encoded = head.as_ref().and_then(|(head, inline)| join_pieces(values, head.pieces, inline));
    let is_valid = encoded.is_some_and(|bytes| restore_acks(&mut acks, spans, end, &bytes));
    if !is_valid {
        acks = Acks::new(first);
        let safe = spans.span_at(first).position(first);
        let value = values.get(&0).and_then(|head| head.as_ref().ok()).map(|head| &head.value);
        let newer = value.and_then(|value| value.first().copied()).filter(|&found| found > VERSION);
        persist.close_reason = Some(match newer {
            Some(found) => CursorError::Version { found, known: VERSION },
            None => CursorError::Damaged { safe },
        });
    }

    let span = Arc::clone(spans.span_at(acks.first_unacked()));
    if let Some((head, _)) = &head {
        persist.revision = head.revision;
    }

    let ack_state = AckState::new(acks, span, Some(persist));
    if let Some((head, _)) = head {
        let mut inner = ack_state.lock();
        inner.properties = Arc::new(head.properties);
        inner.mark_properties = Arc::new(head.mark_properties);
    }
    ack_state
}

/// Returns the encoded individual acknowledgements: the bytes stored in the head, followed by each piece.
///
/// Returns `None` if a piece is missing or unreadable.
fn join_pieces(values: &CursorPieces, pieces: usize, inline: &[u8]) -> Option<Vec<u8>> {
    let mut encoded = inline.to_vec();
    for piece in 1..=pieces {
        encoded.extend_from_slice(&values.get(&piece)?.as_ref().ok()?.value);
    }
    Some(encoded)
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use folio_sync::Mutex;

    use super::*;
    use crate::managed::span::LedgerSpan;
    use crate::storage::{Done, MemoryMetadata, MetadataStore};

    /// If the store lost the end of a ledger, a cursor past the new end moves to the next ledger, and its
    /// acknowledgements do not apply to that ledger's entries.
    #[test]
    fn cursor_past_a_truncated_ledger_moves_to_the_next_one() {
        let before = LedgerSpans::new([Arc::new(LedgerSpan::closed(3, 0, 100, 1, 1))]);
        let mut acks = Acks::new(50);
        for offset in [52, 60, 99] {
            acks.ack(offset, before.first());
        }

        let ack_state =
            AckState::new(acks, Arc::clone(before.first()), Some(PersistState::new("c".to_owned())));
        let draft = ack_state.lock().begin_persist(1).expect("the cursor is durable");
        let mut snapshot = draft.encode(Position { ledger: 3, entry: 50 }, usize::MAX);

        let metadata: Arc<dyn MetadataStore> =
            folio_sync::arc_dyn!(MemoryMetadata::new() => dyn MetadataStore);
        metadata
            .commit(snapshot.build_changes(7, Expected::Absent), Done::new(|result| assert!(result.is_ok())));
        let value = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&value);
        metadata.get(&cursor_key(7, "c", 0), Done::new(move |found| *slot.lock() = found.ok().flatten()));
        let value = value.lock().take().expect("the cursor head was committed");
        let values = CursorPieces::from([(0, Ok(value))]);

        for (entries, first, individual_acks) in
            [(100, 50, 3), (61, 50, 2), (55, 50, 1), (51, 50, 0), (50, 50, 0), (20, 20, 0)]
        {
            let closed = LedgerSpan::closed(3, 0, entries, 1, 1);
            let after = LedgerSpans::new([closed, LedgerSpan::open(8, entries)].map(Arc::new));
            let ack_state = restore_ack_state("c", &values, &after);
            assert_eq!(
                (ack_state.first_unacked(), ack_state.lock().acks.individual_count()),
                (first, individual_acks),
                "{entries} entries are left"
            );
        }
    }
}
