//! Records where each connection from Pulsar has begun.
//!
//! Pulsar does not reveal what it has omitted between two connections, such as the messages that this topic has lost
//! in a restore. Only the copies of one connection are known to be complete.

use folio_broker::ledger::LedgerError;
use folio_broker::{Position, Topic};

/// The number of connections that are stored for each stream. The copies of earlier ones are not claimed.
const MAX_CONNECTIONS: usize = 32;

/// The last position of a stream before each of its connections, in ascending order.
#[derive(Debug)]
pub struct PulsarConnections(Vec<Position>);

fn property(stream: u64) -> String {
    format!("folio.connections.{stream:x}")
}

impl PulsarConnections {
    pub(crate) fn stored(topic: &Topic, stream: u64) -> Self {
        let properties = topic.ledger().properties();
        let text = properties.get(&property(stream)).map_or("", String::as_str);
        let starts: Option<Vec<Position>> = text.split(',').map(|start| start.parse().ok()).collect();
        Self(starts.unwrap_or_default())
    }

    /// Persists that a connection begins after `last`. It must not have stored anything yet.
    pub async fn record(topic: &Topic, stream: u64, last: Position) -> Result<(), LedgerError> {
        let Self(mut starts) = Self::stored(topic, stream);
        if starts.last() == Some(&last) {
            return Ok(());
        }

        starts.retain(|start| *start < last);
        starts.push(last);
        starts.drain(..starts.len().saturating_sub(MAX_CONNECTIONS));

        let value = starts.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        topic.ledger().set_property(&property(stream), &value).await
    }

    /// Returns the start of the connection that has stored the copy at `position` of the stream.
    pub(crate) fn start_of(&self, position: Position) -> Option<Position> {
        self.0.iter().copied().rfind(|start| *start < position)
    }
}
