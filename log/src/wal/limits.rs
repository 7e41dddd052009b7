//! The size limits of changes, which are checked before their payloads are copied.

use super::error::LogError;
use super::operation::{Payloads, PayloadsBuilder};
use crate::storage::ENTRY_OVERHEAD;

const MAX_NAME_BYTES: usize = 512;
const MAX_VALUE_BYTES: usize = 64 << 10;
/// How far the weight of a batch must stay below a quarter of a segment.
const BATCH_MARGIN: usize = 73;

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    entry_bytes: usize,
    batch_weight: usize,
}

impl Limits {
    pub(crate) fn new(segment_bytes: u32) -> Self {
        let segment_bytes = segment_bytes as usize;
        Self { entry_bytes: segment_bytes / 8, batch_weight: segment_bytes / 4 - BATCH_MARGIN }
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
                payloads.reserve(expected_count.min(self.batch_weight / weight), entry.len());
            }
            payloads.push(entry);
        }
        Ok(payloads.finish())
    }

    /// Checks the size of a value, and copies it.
    pub(crate) fn copy_value(self, value: &[u8]) -> Result<Payloads, LogError> {
        check_size("value", value.len(), MAX_VALUE_BYTES.min(self.entry_bytes / 2))?;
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
