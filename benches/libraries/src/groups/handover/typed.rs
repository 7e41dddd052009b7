//! Peers that send tasks by value through a channel to a dedicated thread.

use std::sync::mpsc;

use crossfire::mpsc::{Array, List};

use super::task::{Sink, Task};
use super::threads::{Open, Peer};

/// Defines a peer whose consumer receives one task at a time. `$open` takes the bound and returns the channel.
macro_rules! typed_channel {
    ($(#[$doc:meta])* $peer:ident, $sender:ty, $open:expr) => {
        $(#[$doc])*
        pub(super) struct $peer;

        impl Peer for $peer {
            type Sender = $sender;

            fn open(mut sink: Sink, bound: Option<usize>) -> Open<Self::Sender> {
                let open: fn(Option<usize>) -> (Self::Sender, _) = $open;
                let (sender, receiver) = open(bound);

                Open::spawn(sender, move || {
                    while !sink.is_finished() {
                        sink.handle(receiver.recv().expect("the channel closed early"));
                    }
                })
            }

            #[inline(always)]
            fn send(sender: &Self::Sender, task: Task) {
                sender.send(task).expect("the consumer exited early");
            }
        }
    };
}

typed_channel!(
    /// The kanal channel: a ring buffer protected by a spin lock.
    Kanal,
    kanal::Sender<Task>,
    open_kanal
);
typed_channel!(
    /// The crossbeam channel, which supports multiple consumers.
    Crossbeam,
    crossbeam_channel::Sender<Task>,
    |bound| bound.map_or_else(crossbeam_channel::unbounded, crossbeam_channel::bounded)
);
typed_channel!(BoundedCrossfire, crossfire::MTx<Array<Task>>, |bound| {
    crossfire::mpsc::bounded_blocking(bound.expect("the load should have a bound"))
});
typed_channel!(UnboundedCrossfire, crossfire::MTx<List<Task>>, |_| crossfire::mpsc::unbounded_blocking());
typed_channel!(BoundedStd, mpsc::SyncSender<Task>, |bound| {
    mpsc::sync_channel(bound.expect("the load should have a bound"))
});
typed_channel!(UnboundedStd, mpsc::Sender<Task>, |_| mpsc::channel());

fn open_kanal(bound: Option<usize>) -> (kanal::Sender<Task>, kanal::Receiver<Task>) {
    bound.map_or_else(kanal::unbounded, kanal::bounded)
}

/// The kanal channel, with a consumer that takes all waiting tasks under one lock.
pub(super) struct DrainedKanal;

impl Peer for DrainedKanal {
    type Sender = kanal::Sender<Task>;

    fn open(mut sink: Sink, bound: Option<usize>) -> Open<Self::Sender> {
        let (sender, receiver) = open_kanal(bound);

        Open::spawn(sender, move || {
            let mut batch = Vec::new();
            while !sink.is_finished() {
                batch.push(receiver.recv().expect("the channel closed early"));
                receiver.drain_into(&mut batch).expect("the channel closed early");
                batch.drain(..).for_each(|task| sink.handle(task));
            }
        })
    }

    #[inline(always)]
    fn send(sender: &Self::Sender, task: Task) {
        sender.send(task).expect("the consumer exited early");
    }
}
