//! The async channels behind one interface. All but `FolioOne` take as many tasks at a time as their API
//! offers.

use std::iter;

use crossfire::mpsc::Array;
use tokio::sync::mpsc;

/// The maximum size of a batch, for the channels that need one.
const MAX_BATCH: usize = 1024;

/// A value that every channel can carry.
pub(super) trait Message: Send + Unpin + 'static {}

impl<T: Send + Unpin + 'static> Message for T {}

/// A bounded channel from several async tasks to one.
pub(super) trait Channel<T: Message>: 'static {
    type Sender: Clone + Send + Sync + 'static;
    type Receiver: Send + 'static;

    /// Creates a channel that holds up to `bound` messages.
    fn open(bound: usize) -> (Self::Sender, Self::Receiver);

    /// Waits for capacity and sends `message`. Panics if the receiver has been dropped.
    fn send(sender: &Self::Sender, message: T) -> impl Future<Output = ()> + Send;

    /// Waits for at least one message. Returns `None` once the channel is empty and has no senders.
    fn recv(
        receiver: &mut Self::Receiver,
    ) -> impl Future<Output = Option<impl Iterator<Item = T> + Send>> + Send;
}

/// A receiver, and the buffer that it reuses for its batches.
pub(super) struct Buffered<R, T> {
    receiver: R,
    batch: Vec<T>,
}

/// Folio's channel, which yields owned batches.
pub(super) struct Folio;

impl<T: Message> Channel<T> for Folio {
    type Sender = folio_executor::Sender<T>;
    type Receiver = folio_executor::Receiver<T>;

    fn open(bound: usize) -> (Self::Sender, Self::Receiver) {
        folio_executor::channel().max_queued(bound).open().expect("the bound should be valid")
    }

    async fn send(sender: &Self::Sender, message: T) {
        assert!(sender.submit_async(message).await.is_ok(), "the consumer exited early");
    }

    async fn recv(receiver: &mut Self::Receiver) -> Option<impl Iterator<Item = T> + Send> {
        receiver.recv().await.map(IntoIterator::into_iter)
    }
}

/// Folio's channel, read one message at a time with `recv_one`.
pub(super) struct FolioOne;

impl<T: Message> Channel<T> for FolioOne {
    type Sender = folio_executor::Sender<T>;
    type Receiver = folio_executor::Receiver<T>;

    fn open(bound: usize) -> (Self::Sender, Self::Receiver) {
        Folio::open(bound)
    }

    fn send(sender: &Self::Sender, message: T) -> impl Future<Output = ()> + Send {
        Folio::send(sender, message)
    }

    async fn recv(receiver: &mut Self::Receiver) -> Option<impl Iterator<Item = T> + Send> {
        receiver.recv_one().await.map(iter::once)
    }
}

/// Tokio's `mpsc`, drained with `recv_many`.
pub(super) struct Tokio;

impl<T: Message> Channel<T> for Tokio {
    type Sender = mpsc::Sender<T>;
    type Receiver = Buffered<mpsc::Receiver<T>, T>;

    fn open(bound: usize) -> (Self::Sender, Self::Receiver) {
        let (sender, receiver) = mpsc::channel(bound);
        (sender, Buffered { receiver, batch: Vec::new() })
    }

    async fn send(sender: &Self::Sender, message: T) {
        assert!(sender.send(message).await.is_ok(), "the consumer exited early");
    }

    async fn recv(buffered: &mut Self::Receiver) -> Option<impl Iterator<Item = T> + Send> {
        let count = buffered.receiver.recv_many(&mut buffered.batch, MAX_BATCH).await;
        (count > 0).then(|| buffered.batch.drain(..))
    }
}

/// The kanal channel, drained with `drain_into`.
pub(super) struct Kanal;

impl<T: Message> Channel<T> for Kanal {
    type Sender = kanal::AsyncSender<T>;
    type Receiver = Buffered<kanal::AsyncReceiver<T>, T>;

    fn open(bound: usize) -> (Self::Sender, Self::Receiver) {
        let (sender, receiver) = kanal::bounded_async(bound);
        (sender, Buffered { receiver, batch: Vec::new() })
    }

    async fn send(sender: &Self::Sender, message: T) {
        assert!(sender.send(message).await.is_ok(), "the consumer exited early");
    }

    async fn recv(buffered: &mut Self::Receiver) -> Option<impl Iterator<Item = T> + Send> {
        let first = buffered.receiver.recv().await.ok()?;
        buffered.batch.push(first);

        // If the channel is closed, the next `recv` reports it.
        let _ = buffered.receiver.drain_into(&mut buffered.batch);
        Some(buffered.batch.drain(..))
    }
}

/// The tachyonix channel, which yields one message at a time.
pub(super) struct Tachyonix;

impl<T: Message> Channel<T> for Tachyonix {
    type Sender = tachyonix::Sender<T>;
    type Receiver = tachyonix::Receiver<T>;

    fn open(bound: usize) -> (Self::Sender, Self::Receiver) {
        tachyonix::channel(bound)
    }

    async fn send(sender: &Self::Sender, message: T) {
        assert!(sender.send(message).await.is_ok(), "the consumer exited early");
    }

    async fn recv(receiver: &mut Self::Receiver) -> Option<impl Iterator<Item = T> + Send> {
        receiver.recv().await.ok().map(iter::once)
    }
}

/// The crossfire channel, which yields one message at a time.
pub(super) struct Crossfire;

impl<T: Message> Channel<T> for Crossfire {
    type Sender = crossfire::MAsyncTx<Array<T>>;
    type Receiver = crossfire::AsyncRx<Array<T>>;

    fn open(bound: usize) -> (Self::Sender, Self::Receiver) {
        crossfire::mpsc::bounded_async(bound)
    }

    async fn send(sender: &Self::Sender, message: T) {
        assert!(sender.send(message).await.is_ok(), "the consumer exited early");
    }

    async fn recv(receiver: &mut Self::Receiver) -> Option<impl Iterator<Item = T> + Send> {
        receiver.recv().await.ok().map(iter::once)
    }
}

/// The rapidfire channel, drained with `recv_many`.
pub(super) struct Rapidfire;

impl<T: Message> Channel<T> for Rapidfire {
    type Sender = rapidfire::Sender<T>;
    type Receiver = Buffered<rapidfire::mpsc::Receiver<T>, T>;

    fn open(bound: usize) -> (Self::Sender, Self::Receiver) {
        let (sender, receiver) = rapidfire::mpsc::bounded(bound);
        (sender, Buffered { receiver, batch: Vec::new() })
    }

    async fn send(sender: &Self::Sender, message: T) {
        assert!(sender.send(message).await.is_ok(), "the consumer exited early");
    }

    async fn recv(buffered: &mut Self::Receiver) -> Option<impl Iterator<Item = T> + Send> {
        buffered.receiver.recv_many(&mut buffered.batch, MAX_BATCH).await.ok()?;
        Some(buffered.batch.drain(..))
    }
}

/// The fibre channel, drained with `recv_batch_mut`.
pub(super) struct Fibre;

impl<T: Message> Channel<T> for Fibre {
    type Sender = fibre::mpsc::BoundedAsyncSender<T>;
    type Receiver = Buffered<fibre::mpsc::BoundedAsyncReceiver<T>, T>;

    fn open(bound: usize) -> (Self::Sender, Self::Receiver) {
        let (sender, receiver) = fibre::mpsc::bounded_async(bound);
        (sender, Buffered { receiver, batch: Vec::new() })
    }

    async fn send(sender: &Self::Sender, message: T) {
        assert!(sender.send(message).await.is_ok(), "the consumer exited early");
    }

    async fn recv(buffered: &mut Self::Receiver) -> Option<impl Iterator<Item = T> + Send> {
        buffered.receiver.recv_batch_mut(&mut buffered.batch, MAX_BATCH).await.ok()?;
        Some(buffered.batch.drain(..))
    }
}
