//! Defers completions until the thread's outermost completion returns.
//!
//! # Guarantees
//! * A deferred completion runs exactly once, on the thread that deferred it, before the call that ran the
//!   outermost completion returns. Panics and dropped completers do not change that.
//! * A thread's deferred completions start in the order in which they were deferred, each at depth 1.
//! * A thread that is not running a completion holds no memory for them.
//!
//! # Protocol
//! Each thread has one queue for all completers, because they share the depth. [`defer`] appends to the queue
//! and requests a drain. Whichever completer brings the depth back to 0 then calls [`drain`].
//!
//! The drain holds one nesting level until the queue is empty, so no completion inside it starts another
//! drain. No user code runs while the queue is borrowed.
//!
//! A panic is reported to the completer that deferred the completion, so the queue keeps that completer alive.
//! Only the first of consecutive entries from one completer holds a reference, which the drain keeps until it
//! meets the next reference. A chain therefore does not update the shared reference count at each overflow.
//!
//! # Orderings
//! None, because the queue never leaves its thread.
//!
//! # Limits
//! The queue has no destructor, so that it still works in the destructors of other thread-local values. On a
//! platform that destroys it regardless, a completion that would be deferred is rejected.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::mem::{self, ManuallyDrop};
use std::ptr;

use folio_sync::{Arc, RejectReason, Rejected, unwind};

use crate::completer::Shared;
use crate::completion::Completion;
use crate::depth::{self, Level};

folio_sync::thread_local! {
    /// This thread's deferred completions. Nothing leaks, because each drain frees the buffer.
    static QUEUE: RefCell<ManuallyDrop<Queue>> = RefCell::new(ManuallyDrop::new(Queue::new()));
}

struct Queue {
    entries: VecDeque<Deferred>,
    /// The address of the completer that deferred last, or 0 if none has since the last drain.
    ///
    /// An entry or the drain keeps that completer alive, so no other completer can have the same address.
    last_owner: usize,
}

struct Deferred {
    run: Box<dyn FnOnce()>,
    /// The completer of this entry, or `None` if it is the same as for the previous entry.
    new_owner: Option<Arc<Shared>>,
}

impl Queue {
    const fn new() -> Self {
        Self { entries: VecDeque::new(), last_owner: 0 }
    }

    #[inline]
    fn push(&mut self, run: Box<dyn FnOnce()>, owner: &Arc<Shared>) {
        let address = ptr::from_ref::<Shared>(owner).addr();
        let mut new_owner = None;
        if address != self.last_owner {
            self.last_owner = address;
            new_owner = Some(Arc::clone(owner));
        }

        self.entries.push_back(Deferred { run, new_owner });
    }
}

/// Appends `completion` to this thread's queue. The thread must be at the depth limit of `owner`.
///
/// # Errors
/// Returns the completion if the queue already has `max_deferred` entries, or if thread-local storage has been
/// destroyed.
#[inline]
pub(crate) fn defer<C: Completion>(
    completion: C,
    owner: &Arc<Shared>,
    max_deferred: usize,
) -> Result<(), Rejected<C>> {
    let Ok(len) = QUEUE.try_with(|queue| queue.borrow().entries.len()) else {
        return Err(Rejected::new(completion, RejectReason::Closed));
    };
    if len >= max_deferred {
        return Err(Rejected::new(completion, RejectReason::Full));
    }
    if !depth::try_request_drain() {
        return Err(Rejected::new(completion, RejectReason::Closed));
    }

    let run = Box::new(move || completion.run());
    QUEUE.with(|queue| queue.borrow_mut().push(run, owner));
    Ok(())
}

/// Runs this thread's deferred completions, including those that are deferred meanwhile.
///
/// Must be called only if [`depth::is_drain_due`].
#[cold]
pub(crate) fn drain() {
    let level = Level::enter(1).expect("a drain is due only at depth 0");
    let mut owner = None;

    while let Some(Deferred { run, new_owner }) = QUEUE.with(|queue| queue.borrow_mut().entries.pop_front()) {
        if new_owner.is_some() {
            release(mem::replace(&mut owner, new_owner));
        }
        if let Err(payload) = unwind::catch(run) {
            owner.as_ref().expect("the first entry has an owner").report(payload);
        }
    }

    QUEUE.with(|queue| **queue.borrow_mut() = Queue::new());
    depth::clear_drain_request();
    drop(level);

    // This can run user code, which must find that the drain has ended.
    release(owner);
}

/// Drops a reference to a completer. The last one drops its `on_panic` callback, which may panic.
fn release(owner: Option<Arc<Shared>>) {
    unwind::contained(|| drop(owner));
}
