//! Which clients have messages that are not answered: the broker is shut behind these.
//!
//! Whoever sends its first message is let in under the lock, and leaves when the last one is answered. Who is in already looks at a flag, which only has to be seen some time: what is sent until
//! then is waited for, too.

use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};

type DrainCallback = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct State {
    active: usize,
    /// Called when nobody is busy any more.
    on_drained: Vec<DrainCallback>,
}

/// The clients that have messages on their way.
#[derive(Default)]
pub(crate) struct ActiveSenders {
    state: Mutex<State>,
    is_closed: AtomicBool,
}

/// A client that has messages on their way, until it is dropped: not under a lock, since what waits for it is called.
pub(crate) struct SenderGuard(Arc<ActiveSenders>);

impl ActiveSenders {
    /// Lets in a client that had none before; not after the end.
    pub(crate) fn enter(this: &Arc<Self>) -> Option<SenderGuard> {
        let mut state = this.state.lock();
        if this.is_closed() {
            return None;
        }
        state.active += 1;
        Some(SenderGuard(Arc::clone(this)))
    }

    /// Whether nothing more is to be sent.
    pub(crate) fn is_closed(&self) -> bool {
        // Relaxed: set under the lock, by which `enter` sees it; to others it is a hint.
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Lets nobody in any more, and calls this when all is answered that was sent before.
    pub(crate) fn close(&self, then: impl FnOnce() + Send + 'static) {
        let mut state = self.state.lock();
        // Relaxed: as above.
        self.is_closed.store(true, Ordering::Relaxed);
        if state.active > 0 {
            return state.on_drained.push(Box::new(then));
        }
        drop(state);
        then();
    }
}

impl Drop for SenderGuard {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.active -= 1;
        let waiting = if state.active == 0 { std::mem::take(&mut state.on_drained) } else { Vec::new() };
        drop(state);
        for then in waiting {
            contained(then);
        }
    }
}
