//! Keeps deduplication from discarding new messages to which the C++ client has given used sequence IDs.
//!
//! Until it has had a receipt, that client restarts its count after the `last_sequence_id` of each connection, although
//! its pending messages have those IDs already. The Python and Node.js clients are built on it.
//!
//! Where a restart looks like a resend, or like a message that the application repeats, it counts as a restart. That
//! stores a message twice, instead of discarding a new one. The client never restarts a count that begins at an
//! `initial_sequence_id`, but does not send that setting, so only [`OWN_IDS`] can rule a restart out.

use folio_broker::{Producer, Publish, Topic};
use folio_service::transport::Client;
use folio_wire::protocol::command;

/// More messages than a client can have pending.
const SKIPPED_IDS: i64 = 1 << 32;
/// The producer property with which an application states that it chooses the sequence IDs, or the first of them.
const OWN_IDS: &str = "folio.ownSequenceIds";

/// How a producer is kept from losing messages to a restart of its count.
pub(in crate::connection) enum Numbering {
    /// The count does not restart, or has done so.
    Steady,
    /// The reported `last_sequence_id` is far ahead. The client ignores it if it has had a receipt.
    Skipping,
    /// The restart is accepted when it arrives.
    ///
    /// This is for names that the application has chosen. It may resume its input at `last_sequence_id`, which must
    /// therefore be true.
    Watching(Restarts),
}

/// The restarts that a reconnected client may have made.
pub(in crate::connection) struct Restarts {
    /// The ID with which the count would restart on this connection.
    latest: u64,
    /// The most restarts that can still arrive. Each reconnection causes at most one.
    remaining: u64,
    /// Whether the client may have restarted its count on an earlier connection, without having sent the new IDs.
    may_be_earlier: bool,
    /// Whether the client has resent the name's first message, and so has had no receipt.
    has_no_receipt: bool,
    previous: Option<Sent>,
}

impl Restarts {
    /// Returns `true` if a restart explains why the IDs go back to `first` after the entry `sent`.
    fn explain(&self, first: u64, sent: Sent) -> bool {
        // The count may have restarted within the previous batch.
        let follows = |restart| first.checked_sub(restart).is_some_and(|used| used < sent.messages.into());
        let is_earlier = follows(0) || (self.has_no_receipt && first < self.latest);
        self.remaining > 0 && (follows(self.latest) || (self.may_be_earlier && is_earlier))
    }
}

/// The last numbered entry that a client has sent.
#[derive(Clone, Copy)]
pub(in crate::connection) struct Sent {
    sequence: u64,
    messages: u32,
}

impl Numbering {
    pub(in crate::connection) fn new(
        client: &Client,
        request: &command::Producer,
        topic: &Topic,
        producer: &Producer,
    ) -> Self {
        // A retried creation also has an epoch, but no generated name yet.
        let may_be_reconnecting = request.epoch() > 0 && !request.producer_name().is_empty();
        let has_own_ids = request
            .metadata
            .iter()
            .any(|pair| pair.key == OWN_IDS.as_bytes() && pair.value.eq_ignore_ascii_case(b"true"));

        if !may_be_reconnecting
            || has_own_ids
            || !client.version.starts_with("Pulsar-CPP")
            || topic.options().deduplication.is_none()
        {
            Self::Steady
        } else if request.user_provided_name() {
            Self::Watching(Restarts {
                latest: producer.last_sequence().map_or(0, |last| last + 1),
                remaining: request.epoch(),
                may_be_earlier: request.epoch() > 1,
                has_no_receipt: false,
                previous: None,
            })
        } else {
            Self::Skipping
        }
    }

    /// Returns the `last_sequence_id` to report to the client.
    pub(in crate::connection) fn last_sequence_id(&self, producer: &Producer) -> i64 {
        let last = producer.last_sequence().map_or(-1, u64::cast_signed);
        if matches!(self, Self::Skipping) { last.saturating_add(SKIPPED_IDS) } else { last }
    }

    /// Rewinds `producer` if `run`, whose sequence IDs increase, restarts the client's count.
    #[inline]
    pub(super) fn observe(&mut self, run: &[Publish], producer: &mut Producer) {
        let Self::Watching(restarts) = self else { return };
        let Some(first) = run.first().map(|message| message.sequence) else { return };

        match restarts.previous {
            None if first == 0 => {
                restarts.has_no_receipt = true;
                // Or it has had all its receipts since it restarted from 0, and this is its next message.
                if restarts.may_be_earlier && restarts.latest > 0 {
                    rewind(producer, first);
                }
            }
            // No client resends a message on the connection that has carried it.
            Some(sent) if first <= sent.sequence => {
                if !restarts.explain(first, sent) {
                    *self = Self::Steady;
                    return;
                }
                restarts.remaining -= 1;
                rewind(producer, first);
            }
            _ => {}
        }

        if let Some(last) = run.iter().rfind(|message| message.is_numbered) {
            restarts.previous = Some(Sent { sequence: last.sequence, messages: last.messages });
        } else if restarts.previous.is_some_and(|sent| first <= sent.sequence) {
            // The remaining chunks of this message are no further restart.
            restarts.previous = first.checked_sub(1).map(|sequence| Sent { sequence, messages: 1 });
        }
    }
}

#[cold]
fn rewind(producer: &mut Producer, first: u64) {
    producer.rewind_sequence(first);
    tracing::warn!(
        producer = producer.name(),
        "this producer uses sequence IDs again after reconnecting, so its messages may be stored twice; give it \
         both an `initial_sequence_id` of at least 0 and the property `{OWN_IDS}=true`"
    );
}
