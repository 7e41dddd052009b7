//! Stores a large cursor so that most writes contain only what has changed.
//!
//! The stored bytes are still those of the [format](super::record), whose reader merges repeated items. Only
//! their division into pieces differs:
//!
//! | Value | Contents |
//! |---|---|
//! | Head | The number of bitmaps |
//! | First pieces | The bitmaps of the *base*, which is the state at the last full write |
//! | *Journal* | The bitmaps of later acknowledgements, the number of ack sets, and the later ack sets |
//! | Last pieces | The ack sets of the base |
//!
//! A write replaces the head and the journal. It starts a new base once that is cheaper than the journals that
//! were written since the last one.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::record::{CursorHead, StoredAck, cursor_key, decode_acks, put_batch_ack, put_bitmap};
use crate::encoding::{put_varint, read_varint};
use crate::storage::{Change, Expected, MAX_VALUE_BYTES};

/// The size below which acknowledgements are always written in full.
const MIN_BASE_BYTES: usize = 1_024;

/// The number of items of one kind, and their encoding.
type Section<T> = (u64, T);

/// The layout of a cursor's next write, and after that of the stored cursor.
pub(crate) struct Journaled {
    base: Bytes,
    bitmaps: Section<Bytes>,
    ack_sets: Section<Bytes>,
    later_bitmaps: u64,
    journal: Bytes,
    /// The size of the journals that were written for this base, or `None` if the base is not stored yet.
    spent: Option<usize>,
}

impl Journaled {
    /// Returns the layout for the acknowledgements `encoded`, or `None` if they are too small to need one.
    ///
    /// `stored` is the layout of the previous write, if that has succeeded and was not followed by a reset.
    pub(super) fn next(stored: Option<Box<Self>>, encoded: &Bytes) -> Option<Box<Self>> {
        if encoded.len() < MIN_BASE_BYTES {
            return None;
        }
        stored.and_then(|stored| stored.extended(encoded)).or_else(|| Self::new(encoded).map(Box::new))
    }

    fn new(base: &Bytes) -> Option<Self> {
        let mut rest = &base[..];
        let bitmap_count = read_varint(&mut rest)?;
        let start = rest;
        for _ in 0..bitmap_count {
            let [_ledger, _high_bits, bytes] = [(); 3].map(|()| read_varint(&mut rest));
            rest = rest.get(usize::try_from(bytes?).ok()?..)?;
        }
        let bitmaps = (bitmap_count, base.slice_ref(&start[..start.len() - rest.len()]));
        let ack_sets = (read_varint(&mut rest)?, base.slice_ref(rest));

        let mut journal = Vec::new();
        put_varint(&mut journal, ack_sets.0);
        Some(Self {
            base: base.clone(),
            bitmaps,
            ack_sets,
            later_bitmaps: 0,
            journal: journal.into(),
            spent: None,
        })
    }

    /// Puts what `encoded` adds to the base into the journal. Returns `None` if a new base is due.
    fn extended(mut self: Box<Self>, encoded: &[u8]) -> Option<Box<Self>> {
        let [(later_bitmaps, mut journal), (later_ack_sets, ack_sets)] = difference(&self.base, encoded)?;
        put_varint(&mut journal, self.ack_sets.0 + later_ack_sets);
        journal.extend(ack_sets);

        let spent = self.spent.unwrap_or(0) + journal.len();
        if journal.len() > MAX_VALUE_BYTES || spent > encoded.len() {
            return None;
        }

        self.later_bitmaps = later_bitmaps;
        self.journal = journal.into();
        self.spent = Some(spent);
        Some(self)
    }

    /// Like [`CursorHead::build_changes`], but omits the pieces that are already stored.
    pub(super) fn build_changes(
        &self,
        head: &mut CursorHead,
        (id, name): (u64, &str),
        expected: Expected,
        previous_pieces: usize,
    ) -> Vec<Change> {
        let base = |section: &Bytes| -> Vec<_> {
            let pieces = section.chunks(MAX_VALUE_BYTES);
            pieces.map(|piece| self.spent.is_none().then(|| section.slice_ref(piece))).collect()
        };
        let pieces =
            [base(&self.bitmaps.1), vec![Some(self.journal.clone())], base(&self.ack_sets.1)].concat();
        head.pieces = pieces.len();

        let mut encoded_head = head.encode();
        put_varint(&mut encoded_head, self.bitmaps.0 + self.later_bitmaps);

        let change = |piece, expected, value| Change { key: cursor_key(id, name, piece), expected, value };
        let mut changes = vec![change(0, expected, Some(encoded_head.into()))];
        let written = (1..).zip(pieces).filter(|(_, value)| value.is_some());
        let obsolete = (head.pieces + 1..=previous_pieces).map(|piece| (piece, None));
        changes.extend(written.chain(obsolete).map(|(piece, value)| change(piece, Expected::Any, value)));
        changes
    }
}

/// Returns the bitmaps and the ack sets of the acknowledgements that `newer` has and `older` lacks.
fn difference(older: &[u8], newer: &[u8]) -> Option<[Section<Vec<u8>>; 2]> {
    let mut old_bitmaps = BTreeMap::new();
    let mut old_ack_sets = Vec::new();
    decode_acks(older, |ack| match ack {
        StoredAck::Entries(ledger, high_bits, entries) => {
            old_bitmaps.insert((ledger, high_bits), entries);
        }
        StoredAck::BatchIndexes(position, ack_set) => old_ack_sets.push((position, ack_set)),
    })?;

    let mut bitmaps = (0, Vec::new());
    let mut ack_sets = (0, Vec::new());
    decode_acks(newer, |ack| match ack {
        StoredAck::Entries(ledger, high_bits, mut entries) => {
            if let Some(old) = old_bitmaps.get(&(ledger, high_bits)) {
                entries -= old;
                entries.optimize();
            }
            if !entries.is_empty() {
                bitmaps.0 += 1;
                put_bitmap(&mut bitmaps.1, ledger, high_bits, &entries);
            }
        }
        StoredAck::BatchIndexes(position, ack_set) => {
            let index = old_ack_sets.binary_search_by_key(&position, |(old, _)| *old);
            if !index.is_ok_and(|index| old_ack_sets[index].1 == ack_set) {
                ack_sets.0 += 1;
                put_batch_ack(&mut ack_sets.1, position, &ack_set);
            }
        }
    })?;
    Some([bitmaps, ack_sets])
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use folio_sync::Arc;

    use super::*;
    use crate::cursor::record::{encode_acks, restore_acks};
    use crate::cursor::{Acks, parse_cursor_key};
    use crate::managed::{LedgerSpan, LedgerSpans};
    use crate::storage::Seed;

    const END: i64 = 60_000;

    /// A cursor, and the values that its writes have left in a store.
    struct Stored {
        spans: LedgerSpans,
        acks: Acks,
        layout: Option<Box<Journaled>>,
        values: BTreeMap<usize, Bytes>,
    }

    impl Stored {
        fn new() -> Self {
            let spans = [LedgerSpan::closed(3, 0, END / 2, 1, 1), LedgerSpan::open(9, END / 2)];
            let spans = LedgerSpans::new(spans.map(Arc::new));
            Self { spans, acks: Acks::new(0), layout: None, values: BTreeMap::new() }
        }

        fn ack(&mut self, offset: i64, ack_set: u64) {
            self.acks.ack_batch_indexes(offset, &[ack_set], self.spans.span_at(offset));
        }

        /// Returns the number of bytes written.
        fn write(&mut self) -> usize {
            let (encoded, _) = encode_acks(self.acks.clone(), usize::MAX);
            let mut head = CursorHead::default();
            let pieces = self.values.len().saturating_sub(1);
            self.layout = Journaled::next(self.layout.take(), &encoded);
            let changes = match &self.layout {
                Some(layout) => layout.build_changes(&mut head, (7, "c"), Expected::Any, pieces),
                None => head.build_changes((7, "c"), Expected::Any, &encoded, pieces),
            };

            for change in &changes {
                let (_, piece, _) = parse_cursor_key(&change.key).expect("it is a cursor's key");
                self.values.remove(&piece);
                self.values.extend(change.value.clone().map(|value| (piece, value)));
            }
            changes.iter().map(Change::size).sum()
        }

        fn assert_restores(&self) {
            let (head, inline) = CursorHead::decode(&self.values[&0]).expect("the head is valid");
            assert!(self.values.keys().copied().eq(0..=head.pieces));

            let pieces = self.values.values().skip(1).flatten();
            let encoded: Vec<_> = inline.iter().chain(pieces).copied().collect();
            let mut restored = Acks::new(self.acks.first_unacked());
            assert!(restore_acks(&mut restored, &self.spans, END, &encoded));
            assert_eq!(encode_acks(restored, usize::MAX), encode_acks(self.acks.clone(), usize::MAX));
        }
    }

    #[test]
    #[ignore = "slow"]
    fn every_write_restores_the_same_acknowledgements() {
        let seed = &mut Seed::new(1);
        let mut cursor = Stored::new();
        let mut bases = 0;
        let mut journals = 0;
        for _ in 0..150 {
            for _ in 0..1 << seed.below(10) {
                let offset = seed.below(END.cast_unsigned()).cast_signed();
                let ack_set = seed.below(4);
                cursor.ack(offset, ack_set);
            }
            if seed.happens(100) {
                cursor
                    .acks
                    .ack_before(END.min(cursor.acks.first_unacked() + seed.below(5_000).cast_signed()));
            }

            cursor.write();
            cursor.assert_restores();
            let spent = cursor.layout.as_ref().map(|layout| layout.spent);
            bases += u32::from(spent == Some(None));
            journals += u32::from(spent.flatten().is_some());
        }
        assert!(bases > 5 && journals > 50, "{bases} bases and {journals} journals");

        cursor.acks.ack_before(END);
        cursor.write();
        assert_eq!(cursor.values.len(), 1);
    }

    #[test]
    #[ignore = "slow"]
    fn a_few_acknowledgements_cost_a_fraction_of_the_state() {
        let mut cursor = Stored::new();
        (0..10_000).for_each(|offset| cursor.ack(offset, 0b110));
        let full = cursor.write();

        let mut written = 0;
        for second in 1..=60 {
            cursor.ack(2 * second, 0b100);
            cursor.ack(2 * second + 1, 0);
            written += cursor.write();
        }
        cursor.assert_restores();
        assert!(full > 100_000 && written < full / 2, "{written} bytes for a state of {full}");
    }
}
