//! The record of a managed ledger in the metadata store.
//!
//! | Encoding | Field |
//! |---|---|
//! | byte | Format version |
//! | varint | Owner's epoch |
//! | varint | Unique ID of the managed ledger: its first owner's epoch |
//! | varint | Revision, which increases with each write |
//! | byte | 1 if the managed ledger is being deleted |
//! | byte, 2 varints | 1 if terminated; if so, the last position's ledger ID and entry ID, each plus 1 |
//! | varint, strings | Property count, then each name and value |
//! | varint, 4 varints each | Ledger count, then each ledger's ID delta, entries, bytes and close time |
//! | 3 varints | First stored [page](super::list), then the start and end of the pages in use |
//! | varint | Number of trimmed ledgers in the first page in use |
//! | varint, varints | Garbage ledger count, then each ID delta |
//! | varint | `unlisted_below` |
//! | byte, 2 varints, strings | 1 if rescued entries are held; if so, last ledger, consumer count and names |
//!
//! The creation time, if there is one, is stored among the properties as `folio.created`.
//!
//! An ID delta is the difference from the previous ID, or from 0 for the first. An open ledger is stored with
//! 0 for its entries, bytes and close time. Version 1 ends after the ledgers.

use std::collections::BTreeSet;

use bytes::Bytes;
use folio_log::storage::Position;

use super::list::LedgerList;
use super::record_key;
use crate::encoding::{
    Properties, put_properties, put_string, put_varint, read_bool, read_properties, read_string, read_varint,
    read_varint_i64,
};
use crate::storage::{Change, Expected, MAX_VALUE_BYTES, StoreError};

/// The format version that this release writes.
pub(crate) const VERSION: u8 = 2;

/// The property of a managed ledger that a repair holds, so that nothing is trimmed until it is released.
#[doc(hidden)]
pub const HELD_PROPERTY: &str = "folio.held";

/// The property of a managed ledger whose positions are stored elsewhere, so that a repair must not change them.
///
/// Its value is an entry in hexadecimal. A repair writes that in place of each lost entry that has an intact one
/// after it in its ledger, instead of renumbering those.
#[doc(hidden)]
pub const FILLER_PROPERTY: &str = "folio.filler";

/// The stored property that holds [`LedgerRecord::created_at`].
const CREATED_PROPERTY: &str = "folio.created";

/// The maximum encoded size of the properties. The rest of a value is reserved for the other fields.
const MAX_PROPERTY_BYTES: usize = MAX_VALUE_BYTES - 1_024;

#[derive(Clone, Debug, Default)]
pub(crate) struct LedgerRecord {
    pub(crate) epoch: u64,
    /// The first owner's epoch. It is unique, even among managed ledgers that reuse a name.
    pub(crate) id: u64,
    pub(crate) revision: u64,
    pub(crate) is_deleted: bool,
    pub(crate) terminated: Option<Position>,
    pub(crate) properties: Properties,
    /// In milliseconds since the Unix epoch, or 0 if unknown. It is not in `properties`, because an empty map
    /// takes no memory.
    pub(crate) created_at: u64,
    pub(crate) ledgers: LedgerList,
    /// Ledgers that were removed from the list and may still be in the log. Unless `is_deleted` is set, a
    /// ledger with entries is deleted only if it is recorded here.
    pub(crate) garbage: BTreeSet<i64>,
    /// Unlisted ledgers below this ID are tolerated, because metadata format 1 did not record which
    /// ledgers were awaiting deletion.
    pub(crate) unlisted_below: i64,
    pub(crate) rescued: Option<Box<Rescued>>,
}

/// Protects the entries that `repair` rescued from trimming.
#[derive(Clone, Debug)]
pub(crate) struct Rescued {
    /// `i64::MAX` if the managed ledger is [held](LedgerRecord::is_held).
    pub(crate) last_ledger: i64,
    /// The durable cursors that end the protection by acknowledging all of `last_ledger`.
    pub(crate) consumers: Vec<String>,
}

/// The reason why a stored value could not be decoded as a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DecodeError {
    Version(u8),
    Damaged,
}

impl LedgerRecord {
    /// Returns `true` if the ledger is listed or recorded as garbage.
    pub(crate) fn references(&self, ledger: i64) -> bool {
        self.garbage.contains(&ledger) || self.ledgers.find(ledger).is_some()
    }

    /// Moves the last ledger to the garbage if it has no confirmed entries.
    pub(crate) fn discard_empty_last(&mut self) {
        if let Some(empty) = self.ledgers.tail.pop_if(|last| last.entries == 0) {
            self.garbage.insert(empty.ledger);
        }
    }

    /// Returns `true` if all entries count as rescued, and consuming them does not release them.
    pub(crate) fn is_held(&self) -> bool {
        self.rescued.as_ref().is_some_and(|rescued| rescued.last_ledger == i64::MAX)
    }

    #[cfg(not(any(loom, shuttle)))]
    pub(crate) fn hold(&mut self) {
        self.rescued = Some(Box::new(Rescued { last_ledger: i64::MAX, consumers: Vec::new() }));
        self.properties.insert(HELD_PROPERTY.to_owned(), String::new());
    }

    /// Ends the protection of rescued entries. Returns `false` if there was none.
    pub(crate) fn release_rescued(&mut self) -> bool {
        let was_held = self.properties.remove(HELD_PROPERTY).is_some();
        self.rescued.take().is_some() || was_held
    }

    /// Adds a consumer of the rescued entries, unless they are held or the record has no space for its name.
    pub(crate) fn add_rescued_consumer(&mut self, name: String) {
        let can_add = !self.is_held() && self.encode().len() + name.len() < MAX_PROPERTY_BYTES;
        if can_add && let Some(rescued) = &mut self.rescued {
            rescued.consumers.push(name);
        }
    }

    /// Fails if the properties leave too little space for the other fields.
    pub(crate) fn check_properties(&self) -> Result<(), StoreError> {
        let mut encoded = Vec::new();
        self.encode_properties(&mut encoded);

        let names = self.rescued.iter().flat_map(|rescued| &rescued.consumers);
        let max_bytes = MAX_PROPERTY_BYTES.saturating_sub(names.map(|name| name.len() + 2).sum());
        if encoded.len() > max_bytes {
            Err(StoreError::TooLarge { bytes: encoded.len(), most: max_bytes })
        } else {
            Ok(())
        }
    }

    /// Moves older ledgers to pages so that the record fits in a value. Returns the page writes to commit
    /// with the record.
    pub(crate) fn seal_pages(&mut self) -> Vec<Change> {
        let has_text = !self.properties.is_empty() || self.rescued.is_some();
        let is_large = has_text && self.encode().len() > MAX_PROPERTY_BYTES;
        self.ledgers.seal_pages(self.id, is_large)
    }

    /// Returns the change that stores this record under `name`.
    pub(crate) fn to_change(&self, name: &str, expected: Expected) -> Change {
        Change { key: record_key(name), expected, value: Some(self.encode()) }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        put_varint(&mut out, self.epoch);
        put_varint(&mut out, self.id);
        put_varint(&mut out, self.revision);
        out.push(self.is_deleted.into());

        out.push(self.terminated.is_some().into());
        if let Some(end) = self.terminated {
            put_varint(&mut out, (end.ledger + 1).cast_unsigned());
            put_varint(&mut out, (end.entry + 1).cast_unsigned());
        }

        self.encode_properties(&mut out);
        self.ledgers.encode(&mut out);

        put_varint(&mut out, self.garbage.len() as u64);
        let mut previous = 0;
        for &ledger in &self.garbage {
            put_varint(&mut out, (ledger - previous).cast_unsigned());
            previous = ledger;
        }
        put_varint(&mut out, self.unlisted_below.cast_unsigned());

        out.push(self.rescued.is_some().into());
        if let Some(rescued) = &self.rescued {
            put_varint(&mut out, rescued.last_ledger.cast_unsigned());
            put_varint(&mut out, rescued.consumers.len() as u64);
            for name in &rescued.consumers {
                put_string(&mut out, name);
            }
        }

        // An in-memory store keeps the value, so it should have no spare capacity.
        out.into_boxed_slice().into()
    }

    fn encode_properties(&self, out: &mut Vec<u8>) {
        let mut properties = self.properties.clone();
        if self.created_at > 0 {
            properties.insert(CREATED_PROPERTY.to_owned(), self.created_at.to_string());
        }
        put_properties(out, &properties);
    }

    /// Decodes a record. Its list is incomplete until the [pages are loaded](LedgerList::load_pages).
    pub(crate) fn decode(value: &[u8]) -> Result<Self, DecodeError> {
        match value.split_first() {
            Some((&version @ 1..=VERSION, rest)) => {
                Self::decode_body(version, rest).ok_or(DecodeError::Damaged)
            }
            Some((&version, _)) => Err(DecodeError::Version(version)),
            None => Err(DecodeError::Damaged),
        }
    }

    fn decode_body(version: u8, mut rest: &[u8]) -> Option<Self> {
        let input = &mut rest;
        let mut record = Self {
            epoch: read_varint(input)?,
            id: read_varint(input)?,
            revision: read_varint(input)?,
            ..Self::default()
        };
        record.is_deleted = read_bool(input)?;

        if read_bool(input)? {
            let ledger = read_varint_i64(input)?;
            let entry = read_varint_i64(input)?;
            record.terminated = Some(Position { ledger: ledger - 1, entry: entry - 1 });
        }

        record.properties = read_properties(input)?;
        if let Some(Ok(time @ 1..)) = record.properties.get(CREATED_PROPERTY).map(|text| text.parse()) {
            record.created_at = time;
            // Collected again, because a map keeps its node when its last entry is removed.
            let stored = std::mem::take(&mut record.properties).into_iter();
            record.properties = stored.filter(|(name, _)| name != CREATED_PROPERTY).collect();
        }

        record.ledgers = LedgerList::decode(input, version > 1)?;
        if version == 1 {
            return rest.is_empty().then_some(Self { unlisted_below: i64::MAX, ..record });
        }

        let mut ledger: i64 = 0;
        for _ in 0..read_varint(input)? {
            ledger = ledger.checked_add(read_varint_i64(input)?)?;
            record.garbage.insert(ledger);
        }
        record.unlisted_below = read_varint_i64(input)?;

        if read_bool(input)? {
            let last_ledger = read_varint_i64(input)?;
            let consumers = (0..read_varint(input)?).map(|_| read_string(input)).collect::<Option<_>>()?;
            record.rescued = Some(Box::new(Rescued { last_ledger, consumers }));
        }

        rest.is_empty().then_some(record)
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;
    use crate::managed::ListedLedger;

    fn full() -> LedgerRecord {
        let listed = |ledger, entries, bytes, closed_at| ListedLedger { ledger, entries, bytes, closed_at };
        LedgerRecord {
            epoch: 300,
            id: 7,
            revision: u64::MAX,
            is_deleted: false,
            terminated: Some(Position { ledger: 900, entry: -1 }),
            properties: [("a".to_owned(), "ä".to_owned()), (String::new(), "b".repeat(200))].into(),
            ledgers: LedgerList::new(vec![
                listed(0, 1, 2, 3),
                listed(7, 50_000, 1 << 40, 1 << 41),
                listed(900, 0, 0, 0),
            ]),
            garbage: [3, 800].into(),
            unlisted_below: 2,
            created_at: 1 << 41,
            rescued: Some(Box::new(Rescued { last_ledger: 7, consumers: vec!["billing".to_owned()] })),
        }
    }

    #[test]
    fn ledger_record_round_trips() {
        for record in
            [LedgerRecord::default(), LedgerRecord { is_deleted: true, ..LedgerRecord::default() }, full()]
        {
            assert_eq!(format!("{:?}", LedgerRecord::decode(&record.encode())), format!("Ok({record:?})"));
        }
    }

    #[test]
    fn decode_rejects_truncation_trailing_bytes_and_unknown_versions() {
        let value = full().encode();
        for end in 0..value.len() {
            assert_eq!(
                LedgerRecord::decode(&value[..end]).map(drop),
                Err(DecodeError::Damaged),
                "{end} bytes"
            );
        }
        let longer = [&value[..], &[0]].concat();
        assert_eq!(LedgerRecord::decode(&longer).map(drop), Err(DecodeError::Damaged));
        let newer = [&[VERSION + 1], &value[1..]].concat();
        assert_eq!(LedgerRecord::decode(&newer).map(drop), Err(DecodeError::Version(VERSION + 1)));
    }

    #[test]
    fn decoding_a_corrupt_record_does_not_panic() {
        let value = full().encode();
        for bit in 0..value.len() * 8 {
            let mut flipped = value.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let _result = LedgerRecord::decode(&flipped);
        }
    }

    #[test]
    fn ledger_ids_that_do_not_increase_are_damage() {
        let mut record = full();
        record.ledgers.tail[1].ledger = 0;
        assert_eq!(LedgerRecord::decode(&record.encode()).map(drop), Err(DecodeError::Damaged));
    }
}
