//! Durable cursors of a managed ledger that is being opened: what is kept of them is read, and written again by this owner.
//!
//! What is taken over is all of one moment: when an owner before writes a cursor meanwhile, it is fenced, and they are read again. That changes the version of each, so that nothing more is written by an owner before, and leaves no cursor at a position that is only known here: one in a ledger that is gone, or behind the last
//! entry that was recovered, begins with the next entry that there is.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use folio_sync::unwind::contained;
use folio_sync::{Arc, Counter, Mutex};

use super::open::{Opening, Step};
use super::segment::Segments;
use crate::cursor::{
    Acks, CursorError, Head, Keeping, Marks, Phase, VERSION, fence_of, key_of, keys_of, parse_key,
    restore_deleted,
};
use crate::error::LedgerOpenError;
use crate::position::Position;
use crate::storage::{Change, Done, Expected, MetadataStore, StoreError, Versioned};

/// How many values are written at once at most, or those of one cursor.
const MOST_WRITTEN: usize = 1_000;
/// How often they are read at most, when other owners change them meanwhile.
const MOST_TRIES: u32 = 5;

/// The durable cursors of a managed ledger, by name.
pub(super) type Durable = BTreeMap<String, Arc<Marks>>;

/// What was found under a key that had this version when it was listed.
type Found = ((String, u64), Result<Option<Versioned>, StoreError>);

/// The values of one cursor, by number.
type Values = BTreeMap<usize, Result<Versioned, StoreError>>;

/// What one cursor is written as.
struct Rewrite {
    marks: Arc<Marks>,
    changes: Vec<Change>,
    /// Deleted entries that there is no room for.
    left_out: u64,
}

/// All that there are, while they are taken over.
struct Taking {
    segments: Segments,
    tries: u32,
    /// The epochs of those who have written heads last: they may still write.
    before: BTreeSet<u64>,
    durable: Durable,
    rewrites: Vec<Rewrite>,
    /// Keys that nothing needs when all heads are written.
    unneeded: Vec<String>,
}

impl<T: Send + 'static> Opening<T> {
    /// Reads what is kept of the cursors, and writes it again; then all is there.
    pub(super) fn load_cursors(self: Step<T>) {
        let segments = self.segments();
        self.try_cursors(segments, 1);
    }

    /// Takes away what is kept of the cursors of a managed ledger that was deleted, while that is still known of it.
    pub(super) fn forget_cursors(self: Step<T>, expected: Expected) {
        let keys = keys_of(self.record.id);
        self.then(
            move |around, done| around.metadata.list(&keys, done),
            move |opening, mut keys: Vec<(String, u64)>| {
                if keys.is_empty() {
                    return opening.begin_anew(expected);
                }
                keys.truncate(MOST_WRITTEN);
                let gone = |(key, _)| Change { key, expected: Expected::Any, value: None };
                let changes = keys.into_iter().map(gone).collect();
                opening.then(
                    move |around, done| around.metadata.commit(changes, done),
                    move |opening, _: Vec<_>| opening.forget_cursors(expected),
                );
            },
        );
    }

    fn try_cursors(self: Step<T>, segments: Segments, tries: u32) {
        let keys = keys_of(self.record.id);
        self.then(
            move |around, done| around.metadata.list(&keys, done),
            move |opening, keys: Vec<(String, u64)>| {
                if keys.is_empty() {
                    return opening.finish(segments, Durable::new());
                }
                opening.then(
                    move |around, done| get_all(&around.metadata, keys, done),
                    move |opening, found| opening.take_over(segments, tries, found),
                );
            },
        );
    }

    /// Takes what was found for its own, and writes it.
    fn take_over(self: Step<T>, segments: Segments, tries: u32, found: Vec<Found>) {
        let (id, epoch) = (self.record.id, self.record.epoch);
        let mut by_name: BTreeMap<String, Values> = BTreeMap::new();
        let mut taking = Taking {
            segments,
            tries,
            before: BTreeSet::new(),
            durable: Durable::new(),
            rewrites: Vec::new(),
            unneeded: Vec::new(),
        };
        // What was listed was there at one moment; what is read later may be of another one.
        let mut is_of_one_moment = true;
        for ((key, listed), value) in found {
            let value = match value {
                Ok(value) => {
                    is_of_one_moment &= value.as_ref().is_some_and(|value| value.version == listed);
                    let Some(value) = value else { continue };
                    Ok(value)
                }
                Err(error @ StoreError::Damaged(_)) => Err(error),
                Err(error) => return self.failed(LedgerOpenError::from(error)),
            };
            match parse_key(&key) {
                Some((_, piece, name)) => {
                    drop(by_name.entry(name.to_owned()).or_default().insert(piece, value));
                }
                // A newer owner takes them over.
                None if key == fence_of(id, epoch) => return self.failed(LedgerOpenError::Contended),
                None => taking.unneeded.push(key),
            }
        }
        for head in by_name.values().filter_map(|values| values.get(&0)?.as_ref().ok()) {
            taking.before.extend(Head::decode(&head.value).map(|(head, _)| head.epoch));
        }
        if taking.before.last() > Some(&epoch) {
            return self.failed(LedgerOpenError::Contended);
        }
        taking.before.remove(&epoch);
        if !is_of_one_moment {
            return self.fence_before(taking);
        }
        for (name, values) in by_name {
            let Some(head) = values.get(&0) else {
                taking.unneeded.extend(values.keys().map(|&piece| key_of(id, &name, piece)));
                continue;
            };
            let version = head.as_ref().map_or(0, |head| head.version);
            let marks = Arc::new(marks_of(&name, &values, &taking.segments));
            taking.durable.insert(name, Arc::clone(&marks));
            // One that is damaged stays as it is.
            let draft = match marks.lock() {
                deleted if deleted.keeping.as_ref().is_none_or(|keeping| keeping.ended.is_some()) => None,
                mut deleted => deleted.draft(epoch),
            };
            if let Some(draft) = draft {
                let first = draft.first_left();
                let position = taking.segments.of(first).position(first);
                let mut image = draft.image(position, self.options.max_cursor_bytes);
                let changes = image.changes(id, Expected::Version(version));
                taking.rewrites.push(Rewrite { marks, changes, left_out: image.left_out });
            }
        }
        self.rewrite(taking);
    }

    /// Writes the next of them, until none is left.
    fn rewrite(self: Step<T>, mut taking: Taking) {
        let (mut heads, mut changes) = (Vec::new(), Vec::new());
        while let Some(rewrite) = taking.rewrites.pop() {
            if !changes.is_empty() && changes.len() + rewrite.changes.len() > MOST_WRITTEN {
                taking.rewrites.push(rewrite);
                break;
            }
            heads.push((changes.len(), rewrite.left_out, rewrite.marks));
            changes.extend(rewrite.changes);
        }
        if taking.rewrites.is_empty() {
            // With the last heads: until then owners before are kept from writing them.
            let gone = |key| Change { key, expected: Expected::Any, value: None };
            changes.extend(taking.unneeded.drain(..).map(gone));
        }
        if changes.is_empty() {
            return self.finish(taking.segments, taking.durable);
        }
        self.then_any(
            move |around, done| around.metadata.commit(changes, done),
            move |opening, versions: Result<Vec<Option<u64>>, _>| match versions {
                Ok(versions) => {
                    for (at, left_out, marks) in heads {
                        if let Some(keeping) = marks.lock().keeping.as_deref_mut() {
                            keeping.version = versions.get(at).copied().flatten();
                            keeping.phase = Phase::Idle;
                            // Counted when there is who counts.
                            keeping.note_left_out(left_out, &Counter::default());
                        }
                    }
                    opening.rewrite(taking);
                }
                // The owner before has written one since it was read.
                Err(StoreError::Conflict { .. }) => opening.fence_before(taking),
                Err(error) => opening.failed(LedgerOpenError::from(error)),
            },
        );
    }

    /// Keeps the owners before from writing cursors, as they do, and reads them again.
    fn fence_before(self: Step<T>, taking: Taking) {
        let Taking { segments, tries, before, .. } = taking;
        if tries >= MOST_TRIES {
            return self.failed(LedgerOpenError::Contended);
        }
        let id = self.record.id;
        let fence = |epoch| Change {
            key: fence_of(id, epoch),
            expected: Expected::Any,
            value: Some(Bytes::from_static(&[VERSION])),
        };
        let fences: Vec<_> = before.into_iter().map(fence).collect();
        if fences.is_empty() {
            return self.try_cursors(segments, tries + 1);
        }
        self.then(
            move |around, done| around.metadata.commit(fences, done),
            move |opening, _: Vec<_>| opening.try_cursors(segments, tries + 1),
        );
    }
}

/// What is kept of a cursor, as far as the entries are there; one whose values cannot be read keeps all from where on nothing is missed.
fn marks_of(name: &str, values: &Values, segments: &Segments) -> Marks {
    let mut keeping = Keeping::new(name.to_owned());
    keeping.pieces = values.keys().last().copied().unwrap_or(0);
    let end = segments.last().base;
    let end = if segments.last().end() == i64::MAX { end } else { segments.last().end() };
    let head = values.get(&0).and_then(|head| head.as_ref().ok()).and_then(|head| Head::decode(&head.value));
    let first = segments.first().base;
    let first = head.as_ref().map_or(first, |(head, _)| {
        let (ledger, entry) = head.first_left;
        segments.offset(Position { ledger, entry }).min(end)
    });
    let mut acks = Acks::new(first);
    let whole = head.as_ref().and_then(|(head, inside)| whole(values, head.pieces, inside));
    let is_sound = whole.is_some_and(|deleted| restore_deleted(&mut acks, segments, end, &deleted));
    if !is_sound {
        acks = Acks::new(first);
        let safe = segments.of(first).position(first);
        let value = values.get(&0).and_then(|head| head.as_ref().ok()).map(|head| &head.value);
        let newer = value.and_then(|value| value.first().copied()).filter(|&found| found > VERSION);
        keeping.ended = Some(match newer {
            Some(found) => CursorError::Version { found, known: VERSION },
            None => CursorError::Damaged { safe },
        });
    }
    let segment = Arc::clone(segments.of(acks.first_left()));
    if let Some((head, _)) = &head {
        keeping.change = head.change;
    }
    let marks = Marks::new(acks, segment, Some(keeping));
    if let Some((head, _)) = head {
        let mut deleted = marks.lock();
        (deleted.properties, deleted.mark_properties) =
            (Arc::new(head.properties), Arc::new(head.mark_properties));
    }
    marks
}

/// What is deleted behind the mark, with all pieces; none if one is missing.
fn whole(values: &Values, pieces: usize, inside: &[u8]) -> Option<Vec<u8>> {
    let mut whole = inside.to_vec();
    for piece in 1..=pieces {
        whole.extend_from_slice(&values.get(&piece)?.as_ref().ok()?.value);
    }
    Some(whole)
}

/// Answers the values of all keys, in whatever order.
fn get_all(metadata: &Arc<dyn MetadataStore>, keys: Vec<(String, u64)>, done: Done<Vec<Found>>) {
    let all = Arc::new(Mutex::new((keys.len(), Vec::with_capacity(keys.len()), Some(done))));
    for (key, version) in keys {
        let (all, of) = (Arc::clone(&all), (key.clone(), version));
        let found = Done::new(move |value| {
            let mut all = all.lock();
            all.0 -= 1;
            all.1.push((of, value));
            let last =
                if all.0 == 0 { all.2.take().map(|done| (std::mem::take(&mut all.1), done)) } else { None };
            drop(all);
            if let Some((found, done)) = last {
                done.tell(Ok(found));
            }
        });
        contained(|| metadata.get(&key, found));
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;
    use crate::managed::segment::Segment;
    use crate::storage::MemoryMetadata;

    /// I59: a cursor that was behind what is there now, since the store has lost the last entries of its ledger, begins with the next one, and has deleted nothing of that.
    #[test]
    fn a_mark_behind_the_end_is_at_the_next_ledger() {
        let before = Segments::new([Arc::new(Segment::closed(3, 0, 100, 1, 1))]);
        let mut acks = Acks::new(50);
        for offset in [52, 60, 99] {
            acks.delete(offset, before.first());
        }
        let marks = Marks::new(acks, Arc::clone(before.first()), Some(Keeping::new("c".to_owned())));
        let draft = marks.lock().draft(1).expect("it has a name");
        let mut image = draft.image(Position { ledger: 3, entry: 50 }, usize::MAX);
        let metadata: Arc<dyn MetadataStore> =
            folio_sync::arc_dyn!(MemoryMetadata::new() => dyn MetadataStore);
        metadata.commit(image.changes(7, Expected::Absent), Done::new(|made| assert!(made.is_ok())));
        let value = Arc::new(Mutex::new(None));
        let put = Arc::clone(&value);
        metadata.get(&key_of(7, "c", 0), Done::new(move |found| *put.lock() = found.ok().flatten()));
        let value = value.lock().take().expect("it is written");
        let values = Values::from([(0, Ok(value))]);
        for (entries, first, ahead) in
            [(100, 50, 3), (61, 50, 2), (55, 50, 1), (51, 50, 0), (50, 50, 0), (20, 20, 0)]
        {
            let closed = Segment::closed(3, 0, entries, 1, 1);
            let after = Segments::new([closed, Segment::open(8, entries)].map(Arc::new));
            let marks = marks_of("c", &values, &after);
            assert_eq!(
                (marks.first_left(), marks.lock().acks.ahead()),
                (first, ahead),
                "{entries} entries are left"
            );
        }
    }
}
