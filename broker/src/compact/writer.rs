//! Packs records into the blocks of a new snapshot.

use std::collections::VecDeque;

use folio_ledger::{AppendFuture, ManagedLedger};

use crate::error::CompactionError;
use crate::snapshot::{Contents, FORMAT, Record, SUMMARY, Summary};
use crate::util::mask;

/// The size at which a block is full.
const BLOCK_BYTES: usize = 32 << 10;

/// A block that is in flight to the store.
struct PendingBlock {
    appended: AppendFuture,
    bytes: usize,
}

/// Appends the records of a snapshot in order, and builds its [`Summary`].
pub(super) struct Writer<'a> {
    ledger: &'a ManagedLedger,
    /// The block that is being filled. It always starts with the [`FORMAT`] byte.
    block: Vec<u8>,
    appends: VecDeque<PendingBlock>,
    bytes_in_flight: usize,
    summary: Summary,
}

impl<'a> Writer<'a> {
    /// Creates a writer for an empty `ledger`. `summary` must describe an empty snapshot.
    pub(super) fn new(ledger: &'a ManagedLedger, summary: Summary) -> Self {
        Self { ledger, block: vec![FORMAT], appends: VecDeque::new(), bytes_in_flight: 0, summary }
    }

    /// Adds `record`, and waits until at most `max_in_flight` bytes are being appended.
    pub(super) async fn push(
        &mut self,
        record: &Record,
        max_in_flight: usize,
    ) -> Result<(), CompactionError> {
        self.summarize(record);

        // Filling at most half of the store's limit leaves space for the fields before an entry.
        let max_bytes = self.ledger.max_entry_bytes();
        let full_bytes = BLOCK_BYTES.min(max_bytes / 2);
        if self.block.len() + record.entry.len() > full_bytes {
            self.end_block();
        }

        let mut rest = record.encode(&mut self.block, max_bytes);
        while let Some(fragment) = rest {
            self.end_block();
            rest = fragment.encode(&mut self.block, max_bytes);
        }

        self.drain_to(max_in_flight).await
    }

    /// Adds `record` to the counts and positions of the summary.
    fn summarize(&mut self, record: &Record) {
        let summary = &mut self.summary;
        let messages = match &record.contents {
            Contents::Value => 1,
            Contents::Hidden | Contents::Fragment => 0,
            Contents::Batch { values, .. } => mask::count(values),
            Contents::Opaque => {
                summary.opaque += 1;
                1
            }
            Contents::Unfinished => {
                summary.first_unfinished.get_or_insert(record.position);
                1
            }
        };
        summary.entries += u64::from(messages > 0);
        summary.messages += u64::from(messages);

        let last = record.last_messages();
        summary.last_value = last.value.or(summary.last_value);
        summary.last_message = last.any.or(summary.last_message);
    }

    /// Starts appending the current block, unless it has no records.
    fn end_block(&mut self) {
        if self.block.len() <= 1 {
            return;
        }

        // Unlike the buffer, which the next block reuses, a copy has no spare capacity.
        let block = bytes::Bytes::copy_from_slice(&self.block);
        self.block.truncate(1);

        let bytes = block.len();
        self.summary.blocks += 1;
        self.bytes_in_flight += bytes;
        self.appends.push_back(PendingBlock { appended: self.ledger.append_future(block), bytes });
    }

    /// Waits until at most `max_bytes` are in flight.
    async fn drain_to(&mut self, max_bytes: usize) -> Result<(), CompactionError> {
        while self.bytes_in_flight > max_bytes
            && let Some(block) = self.appends.pop_front()
        {
            block.appended.await?;
            self.bytes_in_flight -= block.bytes;
        }
        Ok(())
    }

    /// Appends the summary, which makes the snapshot complete, and returns it.
    pub(super) async fn finish(mut self) -> Result<Summary, CompactionError> {
        self.end_block();
        self.drain_to(0).await?;
        debug_assert!(self.appends.is_empty(), "all records are stored before the summary");

        // The summary counts its own block.
        let summary = Summary { blocks: self.summary.blocks + 1, ..self.summary };
        let block = [&[FORMAT, SUMMARY], summary.to_string().as_bytes()].concat();
        self.ledger.append_future(block.into()).await?;

        self.ledger.terminate().await?;
        Ok(summary)
    }
}
