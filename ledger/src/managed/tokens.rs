//! Hides the type of a batch's tokens from the writer.
//!
//! A writer that was generic over the token type would be compiled again for each type, and in each crate that uses a
//! managed ledger. The tokens stay in a plain vector, so the dynamic calls are per batch, not per entry.

use std::any::Any;

use folio_log::storage::Position;
use folio_log::unstable::Epoch;
use folio_sync::Arc;
use folio_sync::time::Instant;

use crate::append::{AppendFailures, AppendSink, Receipts, notify_appended, notify_failed, record_failed};
use crate::error::AppendError;

/// The tokens of a batch, and the sink that receives them.
pub(crate) trait Tokens: Any + Send {
    /// Removes and returns the tokens from `index` on.
    fn split_off(&mut self, index: usize) -> Box<dyn Tokens>;

    fn shrink_to(&mut self, capacity: usize);

    /// Passes all tokens to the sink, with consecutive positions from `first` on.
    fn notify_appended(&mut self, first: Position, at: Instant);

    /// Records the failure of all tokens, if they are promises.
    fn record_failed(&self, error: &AppendError, failures: &AppendFailures, started: Epoch) -> Receipts;

    /// Passes all tokens to the sink with `error`.
    fn notify_failed(&mut self, error: &AppendError, receipts: Receipts, at: Instant);
}

impl dyn Tokens {
    pub(crate) fn empty<T: Send + 'static>(sink: &Arc<dyn AppendSink<T>>) -> Box<Self> {
        Box::new(TypedTokens { tokens: Vec::new(), sink: Arc::clone(sink) })
    }

    /// Returns the vector of tokens, whose type must be `T`.
    pub(crate) fn as_vec<T: 'static>(&mut self) -> &mut Vec<T> {
        let typed = (self as &mut dyn Any).downcast_mut::<TypedTokens<T>>();
        &mut typed.expect("all tokens of a managed ledger have the same type").tokens
    }
}

struct TypedTokens<T> {
    tokens: Vec<T>,
    sink: Arc<dyn AppendSink<T>>,
}

impl<T: Send + 'static> Tokens for TypedTokens<T> {
    fn split_off(&mut self, index: usize) -> Box<dyn Tokens> {
        Box::new(Self { tokens: self.tokens.split_off(index), sink: Arc::clone(&self.sink) })
    }

    fn shrink_to(&mut self, capacity: usize) {
        self.tokens.shrink_to(capacity);
    }

    fn notify_appended(&mut self, first: Position, at: Instant) {
        notify_appended(&*self.sink, self.tokens.drain(..), first, at);
    }

    fn record_failed(&self, error: &AppendError, failures: &AppendFailures, started: Epoch) -> Receipts {
        record_failed(&*self.sink, self.tokens.len(), error, failures, started)
    }

    fn notify_failed(&mut self, error: &AppendError, receipts: Receipts, at: Instant) {
        notify_failed(&*self.sink, self.tokens.drain(..), error, receipts, at);
    }
}
