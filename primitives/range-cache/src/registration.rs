//! What all handles of one cache share.

use folio_sync::Arc;

use crate::core::Core;
use crate::eviction::EvictionQueue;
use crate::range::Span;

/// The maximum inline size of a value, in bytes. A removal moves up to a page of values onto the stack.
const MOST_BYTES: usize = 256;

/// A cache's registration with its eviction queue, if it has one.
///
/// Handles and inserters share it. When the last one is dropped, the cache is cleared and unregistered.
pub(crate) struct Registration<V> {
    pub(crate) core: Arc<Core<V>>,
    /// `None` if the cache trims itself.
    pub(crate) queue: Option<EvictionQueue<V>>,
}

impl<V> Registration<V> {
    pub(crate) fn new(core: Arc<Core<V>>, queue: Option<EvictionQueue<V>>) -> Self {
        const {
            assert!(
                size_of::<V>() <= MOST_BYTES,
                "the value type must be at most 256 bytes: wrap it in an `Arc` or a `Box`"
            );
        };
        Self { core, queue }
    }
}

impl<V> Drop for Registration<V> {
    fn drop(&mut self) {
        self.core.remove_range(Span::ALL);
        if let Some(queue) = &self.queue {
            queue.shared().delist(&self.core);
        }
    }
}
