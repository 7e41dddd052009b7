//! Joins the chunks of large messages.

use folio_client::MessageId;
use folio_wire::{ChunkBuffer, ChunkOutcome, Metadata};

use super::decode::MAX_PAYLOAD_BYTES;
use crate::output::tell;

/// The maximum number of incomplete messages. Beyond it, the oldest is dropped without an acknowledgement.
const MAX_INCOMPLETE: usize = 100;

/// The chunks of one message so far.
pub(super) struct Joined {
    uuid: String,
    pub(super) buffer: ChunkBuffer,
    /// The entries before the last chunk, including duplicates.
    pub(super) ids: Vec<MessageId>,
}

/// The incomplete messages of one partition, oldest first. Their chunks may be interleaved.
#[derive(Default)]
pub(super) struct Chunks(Vec<Joined>);

impl Chunks {
    /// Adds a chunk, and returns its message if that is now complete.
    pub(super) fn add(
        &mut self,
        id: MessageId,
        metadata: &Metadata<'_>,
        chunk: &[u8],
    ) -> Result<Option<Joined>, String> {
        let (Some(uuid), Some(index), Some(count)) =
            (metadata.chunk_uuid, metadata.chunk_id, metadata.chunks)
        else {
            return Err("is a chunk without a UUID or an index".to_owned());
        };
        let at = match self.0.iter().position(|joined| joined.uuid == uuid) {
            Some(at) => at,
            None => self.start(uuid),
        };
        let joined = &mut self.0[at];

        let is_last = index + 1 == count;
        match joined.buffer.add(index, chunk, MAX_PAYLOAD_BYTES as usize) {
            ChunkOutcome::TooLarge => {
                return Err(format!("has chunks of more than {MAX_PAYLOAD_BYTES} bytes in total"));
            }
            // The subscription started within the message, or a chunk has expired.
            ChunkOutcome::AfterGap if is_last => {
                skip(&self.0.remove(at));
                return Ok(None);
            }
            _ => {}
        }
        if !is_last {
            joined.ids.push(id);
            return Ok(None);
        }

        let joined = self.0.remove(at);
        match metadata.chunked_bytes {
            Some(stated) if stated as usize != joined.buffer.bytes() => Err(format!(
                "is corrupt: its chunks have {} bytes instead of {stated}",
                joined.buffer.bytes()
            )),
            _ => Ok(Some(joined)),
        }
    }

    /// Starts a message and returns its index.
    fn start(&mut self, uuid: &str) -> usize {
        if self.0.len() == MAX_INCOMPLETE {
            skip(&self.0.remove(0));
        }
        self.0.push(Joined { uuid: uuid.to_owned(), buffer: ChunkBuffer::default(), ids: Vec::new() });
        self.0.len() - 1
    }
}

fn skip(Joined { uuid, buffer, .. }: &Joined) {
    let next_chunk = buffer.next_index();
    tell(format_args!(
        "warning: left the chunked message {uuid:?} unacknowledged: chunk {next_chunk} is missing"
    ));
}
