//! Consumers that receive only some of a topic's keys.

use std::ops::RangeInclusive;

use folio_sync::Arc;

use crate::dispatch::{DispatchState, KeyFilter};
use crate::error::SubscribeError;
use crate::options::{PayloadFormat, SubscriptionType};
use crate::subscription::ConsumerHandle;

impl ConsumerHandle {
    /// Restricts this Exclusive consumer to the messages whose keys hash into `ranges`.
    ///
    /// The subscription acknowledges all other messages, and they use no permits. Keys are
    /// [hashed](crate::ConsumerOptions::hashes) as in a sticky `Key_Shared` subscription. The [ack set](Self::ack_set)
    /// of a batch omits its other keys, but an encrypted batch goes by the key of its entry. Call this before granting
    /// any permits.
    ///
    /// # Errors
    /// Fails with [`SubscribeError::Hashes`] if there is no range, if a range is empty or overlaps another, or if the
    /// consumer is already restricted. Also fails if the subscription is not Exclusive or the topic has raw payloads.
    pub fn restrict_keys(&self, ranges: &[RangeInclusive<u16>]) -> Result<(), SubscribeError> {
        let state = &self.subscription.0.state;
        if state.format == PayloadFormat::Raw {
            return Err(SubscribeError::RawTopic);
        }
        if !matches!(state.membership.lock().options.kind, SubscriptionType::Exclusive) {
            return Err(SubscribeError::OtherKind);
        }

        let filter = Arc::new(KeyFilter::new(ranges).ok_or(SubscribeError::Hashes)?);
        let stored = self.consumer.key_filter.get_or_init(|| Arc::clone(&filter));
        if Arc::ptr_eq(stored, &filter) { Ok(()) } else { Err(SubscribeError::Hashes) }
    }

    pub(crate) fn key_filter(&self) -> Option<Arc<KeyFilter>> {
        self.consumer.key_filter.get().cloned()
    }

    /// Returns the state of the subscription if this consumer reads the compacted snapshot.
    pub(crate) fn state_if_compacted(&self) -> Option<Arc<DispatchState>> {
        self.consumer.is_compacted.then(|| Arc::clone(&self.subscription.0.state))
    }
}
