//! Sorted delayed entries, each encoded as its difference from the previous one.
//!
//! | Field | Encoding | Present |
//! |---|---|---|
//! | Size class, and which fields follow | One byte | Always |
//! | Delivery time | Varint of the increase | Always |
//! | Ledger ID | Zigzag varint of the difference | With [`HAS_LEDGER`] |
//! | Entry ID | Zigzag varint of the difference | Always |
//! | Hash | Two bytes | With [`HAS_HASH`] |
//! | Redeliveries | Varint | With [`HAS_REDELIVERIES`] |
//!
//! The encoding is never stored.

use folio_ledger::Position;
use folio_log::unstable::{put_varint, read_varint};

use crate::dispatch::shared::routing::{EntryInfo, NO_HASH};

const SIZE_CLASS: u8 = 0b1_1111;
const HAS_LEDGER: u8 = 1 << 5;
const HAS_HASH: u8 = 1 << 6;
const HAS_REDELIVERIES: u8 = 1 << 7;

/// One delayed entry. Entries are ordered by delivery time, and then by position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Delayed {
    pub(super) due_ms: u64,
    pub(super) position: Position,
    redeliveries: u32,
    hash: u16,
    /// The exponent of the smallest power of two that is at least the payload's size, up to 31.
    size_class: u8,
}

impl Delayed {
    pub(super) fn new(due_ms: u64, position: Position, info: EntryInfo) -> Self {
        let exponent = info.bytes.saturating_sub(1).bit_width();
        let size_class = u8::try_from(exponent).unwrap_or(SIZE_CLASS).min(SIZE_CLASS);
        Self { due_ms, position, redeliveries: info.redeliveries, hash: info.hash, size_class }
    }

    pub(super) fn info(&self) -> EntryInfo {
        EntryInfo {
            hash: self.hash,
            messages: 1,
            bytes: 1 << self.size_class,
            redeliveries: self.redeliveries,
        }
    }

    fn encode(&self, previous: &Self, out: &mut Vec<u8>) {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let header = self.size_class
            | flag(self.position.ledger != previous.position.ledger, HAS_LEDGER)
            | flag(self.hash != NO_HASH, HAS_HASH)
            | flag(self.redeliveries > 0, HAS_REDELIVERIES);

        out.push(header);
        put_varint(out, self.due_ms - previous.due_ms);
        if header & HAS_LEDGER != 0 {
            write_difference(self.position.ledger, previous.position.ledger, out);
        }
        write_difference(self.position.entry, previous.position.entry, out);
        if header & HAS_HASH != 0 {
            out.extend(self.hash.to_le_bytes());
        }
        if header & HAS_REDELIVERIES != 0 {
            put_varint(out, self.redeliveries.into());
        }
    }

    /// Decodes the entry after this one, or returns `None` if `input` is empty.
    fn decode_next(&self, input: &mut &[u8]) -> Option<Self> {
        let header = read_byte(input)?;
        let mut next = Self { redeliveries: 0, hash: NO_HASH, size_class: header & SIZE_CLASS, ..*self };

        next.due_ms += read_varint(input)?;
        if header & HAS_LEDGER != 0 {
            next.position.ledger = read_difference(self.position.ledger, input)?;
        }
        next.position.entry = read_difference(self.position.entry, input)?;
        if header & HAS_HASH != 0 {
            next.hash = u16::from_le_bytes([read_byte(input)?, read_byte(input)?]);
        }
        if header & HAS_REDELIVERIES != 0 {
            next.redeliveries = read_varint(input)?.try_into().ok()?;
        }
        Some(next)
    }
}

/// At least one entry. Runs are ordered by their first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Run {
    first: Delayed,
    /// No entry has a lower position.
    min_position: Position,
    /// No entry has a higher position.
    max_position: Position,
    /// The entries after `first` start at `offset`.
    encoded: Box<[u8]>,
    offset: usize,
}

impl Run {
    /// Sorts and encodes `entries`. Returns `None` if there are none.
    pub(super) fn new(mut entries: Vec<Delayed>) -> Option<Self> {
        entries.sort_unstable();
        let first = *entries.first()?;
        let min_position = entries.iter().map(|entry| entry.position).min()?;
        let max_position = entries.iter().map(|entry| entry.position).max()?;

        let mut encoded = Vec::new();
        for (previous, entry) in entries.iter().zip(&entries[1..]) {
            entry.encode(previous, &mut encoded);
        }
        // Copied, because an allocator may shrink a block without giving its end back.
        Some(Self { first, min_position, max_position, encoded: encoded[..].into(), offset: 0 })
    }

    pub(super) fn first(&self) -> &Delayed {
        &self.first
    }

    pub(super) fn min_position(&self) -> Position {
        self.min_position
    }

    pub(super) fn max_position(&self) -> Position {
        self.max_position
    }

    pub(super) fn encoded_bytes(&self) -> usize {
        self.encoded.len()
    }

    /// Drops the first entry. Returns `false` if it was the last, in which case the run must be dropped.
    #[must_use]
    pub(super) fn advance(&mut self) -> bool {
        let mut rest = &self.encoded[self.offset..];
        let Some(next) = self.first.decode_next(&mut rest) else { return false };
        self.first = next;

        // Otherwise one entry with a long delay would retain the memory of the whole run.
        if rest.len() <= self.encoded.len() / 2 {
            self.encoded = rest.into();
            self.offset = 0;
        } else {
            self.offset = self.encoded.len() - rest.len();
        }
        true
    }

    pub(super) fn into_entries(self) -> Vec<Delayed> {
        let mut rest = &self.encoded[self.offset..];
        std::iter::successors(Some(self.first), |previous| previous.decode_next(&mut rest)).collect()
    }
}

fn read_byte(input: &mut &[u8]) -> Option<u8> {
    input.split_off_first().copied()
}

fn write_difference(value: i64, previous: i64, out: &mut Vec<u8>) {
    let difference = value.wrapping_sub(previous);
    put_varint(out, ((difference << 1) ^ (difference >> 63)).cast_unsigned());
}

fn read_difference(previous: i64, input: &mut &[u8]) -> Option<i64> {
    let zigzag = read_varint(input)?;
    let difference = (zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed();
    Some(previous.wrapping_add(difference))
}
