//! Packs records into the blocks of a new snapshot.

use std::collections::VecDeque;

use folio_ledger::{AppendFuture, ManagedLedger, Promise, ask};

use crate::error::CompactionError;
use crate::snapshot::{Contents, FORMAT, Record, SUMMARY, Summary};
use crate::util::mask;

/// The size at which a block is full.
const BLOCK_BYTES: usize = 32 << 10;

pub(super) struct Writer<'a> {
    ledger: &'a ManagedLedger<Promise>,
    block: Vec<u8>,
    /// The appends in flight, with their sizes.
    appends: VecDeque<(AppendFuture, usize)>,
    bytes_in_flight: usize,
    summary: Summary,
}

impl<'a> Writer<'a> {
    /// `summary` must be that of an empty snapshot.
    pub(super) fn new(ledger: &'a ManagedLedger<Promise>, summary: Summary) -> Self {
        Self { ledger, block: vec![FORMAT], appends: VecDeque::new(), bytes_in_flight: 0, summary }
    }

    /// Adds `record`, and waits until at most `max_in_flight` bytes are being appended.
    pub(super) async fn push(
        &mut self,
        record: &Record,
        max_in_flight: usize,
    ) -> Result<(), CompactionError> {
        self.summarize(record);
        let max_bytes = self.ledger.max_entry_bytes();
        // With this much room left, the fields before the entry fit.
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

    fn end_block(&mut self) {
        if self.block.len() > 1 {
            // A copy has no spare capacity.
            let block = bytes::Bytes::copy_from_slice(&self.block);
            self.block.truncate(1);
            self.summary.blocks += 1;
            self.bytes_in_flight += block.len();
            self.appends.push_back((self.ledger.append_future(block.clone()), block.len()));
        }
    }

    async fn drain_to(&mut self, max_bytes: usize) -> Result<(), CompactionError> {
        while self.bytes_in_flight > max_bytes
            && let Some((append, bytes)) = self.appends.pop_front()
        {
            append.await?;
            self.bytes_in_flight -= bytes;
        }
        Ok(())
    }

    /// Appends the summary, which makes the snapshot complete, and returns it.
    pub(super) async fn finish(mut self) -> Result<Summary, CompactionError> {
        self.end_block();
        self.drain_to(0).await?;
        let summary = Summary { blocks: self.summary.blocks + 1, ..self.summary };
        let block = [&[FORMAT, SUMMARY], summary.to_string().as_bytes()].concat();
        self.ledger.append_future(block.into()).await?;
        ask(|done| self.ledger.terminate(done)).await?;
        Ok(summary)
    }
}
