//! Joins the chunks of large messages.

use std::cmp::Ordering;

use folio_client::MessageId;
use folio_wire::Metadata;

use super::decode::MAX_PAYLOAD_BYTES;
use crate::output::tell;

/// The maximum number of incomplete messages. Beyond it, the oldest is dropped without an acknowledgement.
const MAX_INCOMPLETE: usize = 100;

/// The chunks of one message so far.
pub(super) struct Joined {
    uuid: String,
    next_chunk: u32,
    pub(super) payload: Vec<u8>,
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
        if index == 0 {
            // A producer that starts again may split the message differently.
            joined.payload.clear();
            joined.next_chunk = 0;
        }
        let is_last = index + 1 == count;
        match index.cmp(&joined.next_chunk) {
            Ordering::Equal if joined.payload.len() + chunk.len() > MAX_PAYLOAD_BYTES as usize => {
                return Err(format!("has chunks of more than {MAX_PAYLOAD_BYTES} bytes in total"));
            }
            Ordering::Equal => {
                joined.payload.extend_from_slice(chunk);
                joined.next_chunk += 1;
            }
            // The subscription started within the message, or a chunk has expired.
            Ordering::Greater if is_last => {
                skip(&self.0.remove(at));
                return Ok(None);
            }
            // A duplicate, or a chunk after a missing one.
            Ordering::Less | Ordering::Greater => {}
        }
        if !is_last {
            joined.ids.push(id);
            return Ok(None);
        }
        let joined = self.0.remove(at);
        match metadata.chunked_bytes {
            Some(stated) if stated as usize != joined.payload.len() => {
                Err(format!("is corrupt: its chunks have {} bytes instead of {stated}", joined.payload.len()))
            }
            _ => Ok(Some(joined)),
        }
    }

    /// Starts a message and returns its index.
    fn start(&mut self, uuid: &str) -> usize {
        if self.0.len() == MAX_INCOMPLETE {
            skip(&self.0.remove(0));
        }
        self.0.push(Joined { uuid: uuid.to_owned(), next_chunk: 0, payload: Vec::new(), ids: Vec::new() });
        self.0.len() - 1
    }
}

fn skip(Joined { uuid, next_chunk, .. }: &Joined) {
    tell(format_args!(
        "warning: left the chunked message {uuid:?} unacknowledged: chunk {next_chunk} is missing"
    ));
}
