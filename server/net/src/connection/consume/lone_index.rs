//! Message IDs that select one message of a batch by its index, without an ack set.
//!
//! The `pulsar` crate acknowledges each message of a batch in this way, and the .NET client those in a list. The
//! clients for Java, Go and C++ never put an index in an acknowledgement, nor do Folio's own.

use folio_broker::Position;
use folio_service::refusal::Refusal;
use folio_wire::protocol::command;

use crate::connection::position::{MAX_BATCH_MESSAGES, position};

/// An acknowledged message of a batch.
#[derive(Clone, Copy)]
pub(in crate::connection) struct LoneIndex {
    pub(super) position: Position,
    index: u32,
    /// The batch size, if the ID has it.
    pub(in crate::connection) stated_size: Option<u32>,
    pub(super) is_cumulative: bool,
}

impl LoneIndex {
    /// Returns the message of `id`, unless that has an ack set or stands for a whole entry.
    #[inline]
    pub(in crate::connection) fn of(id: &command::MessageId, is_cumulative: bool) -> Option<Self> {
        let index = u32::try_from(id.batch_index?).ok().filter(|_| id.ack_set.is_empty())?;
        let stated_size = id.batch_size.and_then(|size| u32::try_from(size).ok()).filter(|size| *size > 0);
        Some(Self { position: position(id), index, stated_size, is_cumulative })
    }

    /// Returns the equivalent ack set for a batch of `size` messages, or `None` if that has no such index.
    pub(in crate::connection) fn ack_set(self, size: u32) -> Result<Option<Vec<u64>>, Refusal> {
        if size > MAX_BATCH_MESSAGES {
            return Err(Refusal::permanent(format!(
                "a batch that is acknowledged in part must have at most {MAX_BATCH_MESSAGES} messages"
            )));
        }
        if self.index >= size {
            return Ok(None);
        }

        let every_index = |word: u32| u64::MAX >> (64 - (size - word * 64).min(64));
        let mut ack_set: Vec<_> = (0..size.div_ceil(64)).map(every_index).collect();

        let word = self.index as usize / 64;
        let bit = 1 << (self.index % 64);
        ack_set[word] &= !bit;
        if self.is_cumulative {
            ack_set[..word].fill(0);
            ack_set[word] &= !(bit - 1);
        }
        Ok(Some(ack_set))
    }
}
