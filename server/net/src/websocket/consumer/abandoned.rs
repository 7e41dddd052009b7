//! Acknowledges the chunks of messages that their producers have abandoned.
//!
//! A timeout alone would lose a complete message whose next chunk is only held up by a slow client, a dispatch rate
//! or an open transaction. After the timeout, the session therefore asks for the end of the log. The message is
//! abandoned once the session has read up to there without finding another chunk.
//!
//! In a Shared or `Key_Shared` subscription, the other chunks may be waiting for another consumer. The session first
//! has its own redelivered, and acknowledges them only if they return.

use std::sync::Arc;
use std::task::{Context, Poll};

use folio_broker::Position;
use folio_service::service::steps::Step;
use folio_service::service::transactions::Participation;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::Consumer;
use super::acks::Receipt;
use crate::websocket::encoding::MessageId;

/// A request for the last positions of topics.
pub(super) struct Probe {
    /// The messages whose newest chunk arrived before this time had timed out when the request was made.
    cutoff: Instant,
    /// Returns each source with its last position. The next tick asks again for those that are missing.
    ends: BoxFuture<'static, Vec<(usize, Position)>>,
}

fn receipt(source: usize, mut chunks: Vec<Position>) -> Option<Receipt> {
    let Position { ledger, entry } = chunks.pop()?;
    Some(Receipt { source, id: MessageId { ledger, entry, ..MessageId::default() }, chunks })
}

impl Consumer {
    /// Clears the abandoned messages, and starts a probe for those that have timed out. Called on each tick.
    pub(super) fn check_incomplete(&mut self) {
        let Some(cutoff) = self.options.chunk_timeout.and_then(|time| Instant::now().checked_sub(time))
        else {
            return;
        };

        let mut due = Vec::new();
        for source in 0..self.sources.len() {
            self.clear_abandoned(source);
            let topic = self.client.topic(source);
            if topic.is_persistent && self.sources[source].chunks.has_timed_out(cutoff) {
                due.push((source, topic.clone()));
            }
        }
        if due.is_empty() || self.probe.is_some() {
            return;
        }

        let caller = Arc::clone(&self.client.caller);
        let ends = async move {
            let mut ends = Vec::new();
            for (source, topic) in due {
                // Unlike the last message ID, this position includes the entries that transactions withhold.
                let found = caller.service().on_owners::<Participation>(&[topic], Step::Participation).await;
                if let Some(end) = found.ok().and_then(|found| found.first()?.last_position.parse().ok()) {
                    ends.push((source, end));
                }
            }
            ends
        };
        self.probe = Some(Probe { cutoff, ends: ends.boxed() });
    }

    pub(super) fn poll_probe(&mut self, context: &mut Context<'_>) {
        let Some(probe) = &mut self.probe else { return };
        let Poll::Ready(ends) = probe.ends.poll_unpin(context) else { return };
        let cutoff = probe.cutoff;
        self.probe = None;

        for (source, end) in ends {
            self.sources[source].chunks.set_log_end(cutoff, end);
            self.clear_abandoned(source);
        }
    }

    fn clear_abandoned(&mut self, source: usize) {
        if !self.options.is_ordered()
            && let Some(receipt) = receipt(source, self.sources[source].chunks.give_back())
        {
            self.redeliver(vec![receipt]);
        }

        for chunks in self.sources[source].chunks.take_abandoned() {
            let Some(receipt) = receipt(source, chunks) else { continue };
            tracing::warn!(
                topic = %self.client.topic(source),
                subscription = self.options.request.subscription,
                position = %receipt.entry().1,
                "acknowledging the chunks of an incomplete message"
            );
            self.acknowledge(&receipt);
        }
    }
}
