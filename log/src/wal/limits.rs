//! The size limits of changes, which are checked before their payloads are copied.

use super::error::LogError;
use super::operation::{Payloads, PayloadsBuilder};
use crate::storage::ENTRY_OVERHEAD;

const MAX_NAME_BYTES: usize = 512;
const MAX_VALUE_BYTES: usize = 64 << 10;
/// With this, the largest batch fits into a segment, whose offsets have 32 bits.
const MAX_ENTRY_BYTES: usize = 1 << 30;
/// The most memory that an append reserves on the guess that all its entries are like the first.
const MAX_GUESSED_BYTES: usize = 16 << 20;

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(super) entry_bytes: usize,
    value_bytes: usize,
    batch_weight: usize,
}

impl Limits {
    pub(crate) fn new(segment_bytes: u32) -> Self {
        let segment_bytes = segment_bytes as usize;
        let entry_bytes = segment_bytes.saturating_mul(4).min(MAX_ENTRY_BYTES);
        Self {
            entry_bytes,
            value_bytes: MAX_VALUE_BYTES.min(segment_bytes / 16),
            // The largest entry can share a batch with a value and with truncations.
            batch_weight: entry_bytes + segment_bytes / 4,
        }
    }

    /// Checks the sizes of entries, and copies them.
    pub(crate) fn copy_entries(
        self,
        entries: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Result<Payloads, LogError> {
        let entries = entries.into_iter();
        let expected_count = entries.size_hint().0;
        let mut payloads = PayloadsBuilder::default();
        let mut weight = 0;

        for entry in entries {
            let entry = entry.as_ref();
            let is_first = weight == 0;
            check_size("entry", entry.len(), self.entry_bytes)?;
            weight += entry.len() + ENTRY_OVERHEAD;
            self.check_batch(weight)?;

            if is_first {
                payloads.reserve(expected_count.min(MAX_GUESSED_BYTES / weight), entry.len());
            }
            payloads.push(entry);
        }
        Ok(payloads.finish())
    }

    /// Checks the size of a value, and copies it.
    pub(crate) fn copy_value(self, value: &[u8]) -> Result<Payloads, LogError> {
        check_size("value", value.len(), self.value_bytes)?;
        Ok(Payloads::copy_of([value]))
    }

    pub(crate) fn check_batch(self, weight: usize) -> Result<(), LogError> {
        check_size("batch", weight, self.batch_weight)
    }
}

pub(crate) fn check_name(name: &str) -> Result<(), LogError> {
    check_size("name", name.len(), MAX_NAME_BYTES)
}

fn check_size(what: &'static str, bytes: usize, max_bytes: usize) -> Result<(), LogError> {
    if bytes > max_bytes { Err(LogError::TooLarge { what, bytes, max_bytes }) } else { Ok(()) }
}
