//! Acknowledges the chunks of messages that their producers have abandoned.
//!
//! A timeout alone would lose a complete message whose next chunk is only held up by a slow client, a dispatch rate
//! or an open transaction. After the timeout, the session therefore asks for the end of the log. The message is
//! abandoned once the session has read up to there without finding another chunk.
//!
//! In a Shared or `Key_Shared` subscription, the other chunks may be waiting for another consumer. The session first
//! has its own chunks redelivered, and acknowledges them only if they return to it.

use std::sync::Arc;
use std::task::{Context, Poll};

use folio_service::service::steps::Step;
use folio_service::service::transactions::Participation;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::Consumer;
use super::ids::{EntryKey, Receipt};

/// A request for the last positions of topics.
pub(super) struct Probe {
    /// The messages whose newest chunk arrived before this time had timed out when the request was made.
    cutoff: Instant,
    /// Resolves to the last entry of each source. A source whose request fails is probed again on a later tick.
    ends: BoxFuture<'static, Vec<EntryKey>>,
}

impl Consumer {
    /// Clears the abandoned messages, and starts a probe for those that have timed out. Called on each tick.
    pub(super) fn check_incomplete(&mut self) {
        let Some(timeout) = self.options.chunk_timeout else { return };
        let Some(cutoff) = Instant::now().checked_sub(timeout) else { return };

        let mut timed_out = Vec::new();
        for source in 0..self.sources.len() {
            self.clear_abandoned(source);

            let topic = self.client.topic(source);
            if topic.is_persistent && self.sources[source].chunks.has_timed_out(cutoff) {
                timed_out.push((source, topic.clone()));
            }
        }
        if timed_out.is_empty() || self.probe.is_some() {
            return;
        }

        let caller = Arc::clone(&self.client.caller);
        let ends = async move {
            let mut ends = Vec::new();
            for (source, topic) in timed_out {
                // Unlike the last message ID, this position includes the entries that transactions withhold.
                let reports =
                    caller.service().on_owners::<Participation>(&[topic], Step::Participation).await;
                if let Some(end) =
                    reports.ok().and_then(|reports| reports.first()?.last_position.parse().ok())
                {
                    ends.push(EntryKey { source, position: end });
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

        for EntryKey { source, position: end } in ends {
            self.sources[source].chunks.set_log_end(cutoff, end);
            self.clear_abandoned(source);
        }
    }

    /// Acknowledges the chunks of a source's abandoned messages, or first gives them back to the broker.
    fn clear_abandoned(&mut self, source: usize) {
        if !self.options.is_ordered()
            && let Some(receipt) = Receipt::of_chunks(source, self.sources[source].chunks.give_back())
        {
            self.redeliver(vec![receipt]);
        }

        for chunks in self.sources[source].chunks.take_abandoned() {
            let Some(receipt) = Receipt::of_chunks(source, chunks) else { continue };
            tracing::warn!(
                topic = %self.client.topic(source),
                subscription = self.options.request.subscription,
                position = %receipt.id.position(),
                "acknowledging the chunks of an incomplete message"
            );
            self.acknowledge(&receipt);
        }
    }
}
