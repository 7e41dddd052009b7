//! Aliases that keep programs written against earlier releases compiling.

use folio_ledger::Position;

use crate::error::AckError;
use crate::subscription::{ConsumerHandle, Subscription};

impl ConsumerHandle {
    /// Alias of [`acknowledge_batch_indexes`](Self::acknowledge_batch_indexes).
    ///
    /// # Errors
    /// Returns the same errors as that method.
    #[doc(hidden)]
    pub fn acknowledge_part(&self, position: Position, ack_set: &[u64]) -> Result<bool, AckError> {
        self.acknowledge_batch_indexes(position, ack_set)
    }

    /// Alias of [`ack_set`](Self::ack_set).
    #[doc(hidden)]
    pub fn left_of(&self, position: Position) -> Option<Vec<u64>> {
        self.ack_set(position)
    }
}

impl Subscription {
    /// Alias of [`first_unacked`](Self::first_unacked).
    #[doc(hidden)]
    pub fn mark_deleted(&self) -> Position {
        self.first_unacked()
    }
}
