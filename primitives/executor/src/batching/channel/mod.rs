//! A channel that passes the queue's tasks to a receiver, in batches.
//!
//! # Guarantees
//! Those of the executor, with "received" in place of "run". No wake-up of the receiver is lost.
//!
//! # Protocol
//! Producers act as they do for a handler: the thread that makes the queue's turn available schedules one job. A channel
//! has no delegate, so the same thread runs the job, which only [announces](Announce) the batch. The receiver then takes
//! the turn itself, moves the tasks into a [`Batch`], and ends the turn before it returns. A cancelled `recv` therefore
//! holds nothing.
//!
//! Without a [delay], the receiver takes the turn whenever it is available. With one, the job first holds
//! the batch back, and the receiver needs the flag `is_due`, which a job sets once for each turn.
//!
//! The senders share one [`Producers`], whose destructor closes the queue.
//!
//! # Orderings
//! The [signal] publishes an available turn, `is_due` and the closing of the queue to a receiver that waits. Setting
//! `is_due` (Release) also pairs with clearing it (Acquire), so that the jobs of a delay run one after another.
//!
//! # Limits
//! Until a producer that stalls in its submission has published or announced its task, later tasks cannot be received.

mod batch;
mod builder;
mod call;
mod gather;
mod in_flight;
mod receiver;
mod signal;

use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::{Arc, SharedJob, arc_dyn};

pub use batch::{Batch, BatchIntoIter};
pub use builder::{ChannelBuilder, channel};
pub use call::{Call, CallError, Reply, ReplyError};
use in_flight::InFlight;
pub use receiver::{Receiver, TryRecvError};
use signal::Signal;

use super::core::Core;
use super::flush_list::Flushes;
use super::{DEFAULT_BLOCK, Sender, delay};

/// The state through which the producers notify the receiver.
struct Notices {
    signal: Signal,
    /// Set when a delayed batch may be received.
    is_due: AtomicBool,
}

impl Notices {
    fn wake_receiver<T: Send + 'static, const N: usize>(&self, core: &Core<T, N>) {
        core.wake(self.signal.raise());
    }
}

/// Creates the two ends of a channel.
fn open<T: Send + 'static>(core: Core<T, DEFAULT_BLOCK>) -> (Sender<T>, Receiver<T>) {
    let in_flight = Arc::new(InFlight::new());
    let core = Arc::new(Core { flushes: Flushes::of_channel(Arc::clone(&in_flight)), ..core });
    let notices = Arc::new(Notices { signal: Signal::new(), is_due: AtomicBool::new(false) });
    let announce = Announce { core: Arc::clone(&core), notices: Arc::clone(&notices) };
    let uncounted = Sender { core, handle: arc_dyn!(announce => dyn SharedJob), producers: None };

    let producers = Producers { sender: uncounted.clone(), notices: Arc::clone(&notices) };
    let sender = Sender { producers: Some(Arc::new(producers)), ..uncounted.clone() };
    (sender, Receiver::new(uncounted, notices, in_flight))
}

/// Closes the channel when the last of the senders that share it is dropped.
pub(super) struct Producers<T: Send + 'static, const N: usize> {
    /// A sender that does not count as a producer.
    sender: Sender<T, N>,
    notices: Arc<Notices>,
}

impl<T: Send + 'static, const N: usize> Drop for Producers<T, N> {
    fn drop(&mut self) {
        self.sender.close();
        self.notices.wake_receiver(&self.sender.core);
    }
}

/// A channel's reusable job. Each submission notifies the receiver of one batch, or starts that batch's delay.
struct Announce<T> {
    core: Arc<Core<T, DEFAULT_BLOCK>>,
    notices: Arc<Notices>,
}

impl<T: Send + 'static> SharedJob for Announce<T> {
    fn run(&self, this: &Arc<dyn SharedJob>) {
        if let Some(delay) = self.core.delay.as_deref() {
            if delay::try_hold(&self.core, delay, this) {
                return;
            }
            // Release: orders this job before the next one. Pairs with the Acquire in `Receiver::begin`.
            let was_due = self.notices.is_due.swap(true, Ordering::Release);
            debug_assert!(!was_due, "a turn was announced twice");
        }
        self.notices.wake_receiver(&self.core);
    }

    fn abandoned(&self, _this: &Arc<dyn SharedJob>) {
        unreachable!("a channel has no delegate that could drop its job");
    }
}
