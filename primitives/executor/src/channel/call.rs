//! Tasks whose callers wait for a reply.

use std::error::Error;
use std::fmt;
use std::ops::{Deref, DerefMut};

use folio_sync::{RejectReason, Rejected, unwind};

use super::batch::Batch;
use super::reply::{Reply, Response};
use crate::producer::sender::Sender;

/// A task that consists of a request of type `T`, and the means to give its caller a reply of type `R`.
///
/// [`Sender::call`] queues one, for a [`channel`](crate::channel()) or for a handler. It dereferences to the request.
/// If it is dropped without a reply, also by a panic, its caller gets [`CallError::Unanswered`].
///
/// ```
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use folio_executor::Call;
///
/// let (words, mut batches) = folio_executor::channel::<Call<String, usize>>().max_queued(1024).open()?;
/// tokio::spawn(async move {
///     while let Some(batch) = batches.recv().await {
///         for call in batch {
///             let length = call.len();
///             call.reply(length);
///         }
///     }
/// });
///
/// assert_eq!(words.call("folio".into()).await?, 5);
/// # Ok(())
/// # }
/// # tokio::runtime::Builder::new_current_thread().build()?.block_on(example())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// A [`Batch`] of calls can also be [answered at once](Batch#method.reply). Only `call` and `call_blocking` create
/// calls. For replies through a permit or a service, put a oneshot channel into the task.
pub struct Call<T, R> {
    request: T,
    reply: Reply<R>,
}

impl<T, R> Call<T, R> {
    fn new(request: T) -> (Self, Response<R>) {
        let (reply, response) = Reply::new();
        (Self { request, reply }, response)
    }

    /// Gives `value` to the caller, or drops it if the caller has left.
    pub fn reply(self, value: R) {
        self.reply.send(value);
    }

    /// Returns the request, and the means to reply to it later.
    pub fn into_parts(self) -> (T, Reply<R>) {
        (self.request, self.reply)
    }
}

impl<T, R> Deref for Call<T, R> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.request
    }
}

impl<T, R> DerefMut for Call<T, R> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.request
    }
}

impl<T: fmt::Debug, R> fmt::Debug for Call<T, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Call").field(&self.request).finish()
    }
}

impl<T, R, const BLOCK: usize> Sender<Call<T, R>, BLOCK> {
    /// Queues a [`Call`] as [`submit_async`](Self::submit_async) does, and waits for its reply.
    ///
    /// # Cancel safety
    /// If the future is dropped before the call is queued, the request is dropped. A call that has been queued still
    /// reaches the consumer, and its reply is dropped.
    ///
    /// # Memory
    /// Allocates once, for the reply.
    ///
    /// # Errors
    /// Returns the request in [`CallError::Rejected`] if it was not queued, and [`CallError::Unanswered`] if the call
    /// was dropped without a reply.
    pub async fn call(&self, request: T) -> Result<R, CallError<T>> {
        let (call, response) = Call::new(request);
        self.submit_async(call).await.map_err(CallError::from_rejected)?;
        response.await.ok_or(CallError::Unanswered)
    }

    /// Like [`call`](Self::call), but blocks the current thread.
    ///
    /// The thread must not be one that the consumer needs.
    ///
    /// # Errors
    /// Fails like `call`. From [inside](crate::BatchingExecutor::is_inside) an executor, returns the request with
    /// [`WouldDeadlock`](RejectReason::WouldDeadlock).
    pub fn call_blocking(&self, request: T) -> Result<R, CallError<T>> {
        if self.link.shared.consumer.is_inside() {
            return Err(CallError::Rejected(Rejected::new(request, RejectReason::WouldDeadlock)));
        }

        let (call, response) = Call::new(request);
        self.submit_blocking(call).map_err(CallError::from_rejected)?;
        response.wait().ok_or(CallError::Unanswered)
    }
}

impl<T, R> Batch<Call<T, R>> {
    /// Gives the first of `replies` to the first call, the second to the second, and so on.
    ///
    /// ```
    /// use folio_executor::Call;
    ///
    /// let (numbers, mut batches) = folio_executor::channel::<Call<u32, u32>>().open()?;
    /// let caller = std::thread::spawn(move || numbers.call_blocking(7));
    ///
    /// while let Some(batch) = batches.recv_blocking() {
    ///     let squares: Vec<_> = batch.iter().map(|number| number.pow(2)).collect();
    ///     batch.reply(squares)?;
    /// }
    /// assert_eq!(caller.join().unwrap()?, 49);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns [`ReplyError`] unless there is exactly one reply for each call. Any reply could then belong to another
    /// call, so every caller gets [`CallError::Unanswered`], as it does if the iterator panics. To answer only some
    /// calls, use [`Call::reply`].
    pub fn reply(mut self, replies: impl IntoIterator<Item = R>) -> Result<(), ReplyError> {
        store_replies(&mut self, |call| &mut call.reply, replies.into_iter())
    }

    /// Separates the requests from their replies, for a consumer that needs the requests as a slice or by value.
    ///
    /// Flushes then wait for the batch of replies.
    ///
    /// ```
    /// use folio_executor::Call;
    ///
    /// fn lengths(words: &[String]) -> Vec<usize> {
    ///     words.iter().map(String::len).collect()
    /// }
    ///
    /// let (words, mut batches) = folio_executor::channel::<Call<String, usize>>().open()?;
    /// let caller = std::thread::spawn(move || words.call_blocking("folio".into()));
    ///
    /// while let Some(batch) = batches.recv_blocking() {
    ///     let (words, replies) = batch.split_calls();
    ///     replies.send(lengths(&words))?;
    /// }
    /// assert_eq!(caller.join().unwrap()?, 5);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Memory
    /// Allocates three times for the batch.
    pub fn split_calls(mut self) -> (Vec<T>, Batch<Reply<R>>) {
        let (requests, replies) = self.drain().map(Call::into_parts).unzip();
        (requests, Batch(self.0.replace_with(replies)))
    }
}

impl<R> Batch<Reply<R>> {
    /// Gives the first of `values` to the first caller, the second to the second, and so on.
    ///
    /// # Errors
    /// Returns [`ReplyError`] unless there is exactly one value for each caller. Any value could then belong to
    /// another caller, so all of them get [`CallError::Unanswered`].
    pub fn send(mut self, values: impl IntoIterator<Item = R>) -> Result<(), ReplyError> {
        store_replies(&mut self, |reply| reply, values.into_iter())
    }
}

/// Stores one value in the reply of each task, or none in any. Dropping the tasks then wakes their callers.
fn store_replies<C, R>(
    tasks: &mut [C],
    reply_of: fn(&mut C) -> &mut Reply<R>,
    mut values: impl Iterator<Item = R>,
) -> Result<(), ReplyError> {
    /// Removes the values when it is dropped, even by a panic of the iterator. Any of them may belong to another call.
    struct Unverified<'a, C, R>(&'a mut [C], fn(&mut C) -> &mut Reply<R>);

    impl<C, R> Drop for Unverified<'_, C, R> {
        fn drop(&mut self) {
            unwind::drop_all(self.0.iter_mut().map(|task| self.1(task).replace_value(None)));
        }
    }

    let calls = tasks.len();
    let unverified = Unverified(tasks, reply_of);

    let mut replies = 0;
    for (task, value) in unverified.0.iter_mut().zip(values.by_ref()) {
        reply_of(task).replace_value(Some(value));
        replies += 1;
    }

    if replies < calls {
        return Err(ReplyError::TooFew { calls, replies });
    }
    // A surplus is not counted, because the iterator may be endless.
    if values.next().is_some() {
        return Err(ReplyError::TooMany { calls });
    }

    std::mem::forget(unverified);
    Ok(())
}

/// The error returned by [`Sender::call`].
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CallError<T> {
    /// The call was not queued. Contains the request.
    Rejected(Rejected<T>),
    /// The call was queued, and then dropped without a reply. The consumer may or may not have acted on it.
    Unanswered,
}

impl<T> CallError<T> {
    fn from_rejected<R>(rejected: Rejected<Call<T, R>>) -> Self {
        Self::Rejected(rejected.map(|call| call.request))
    }
}

impl<T> fmt::Debug for CallError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected(rejected) => rejected.fmt(f),
            Self::Unanswered => f.write_str("Unanswered"),
        }
    }
}

impl<T> fmt::Display for CallError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected(rejected) => rejected.fmt(f),
            Self::Unanswered => f.write_str("the call was dropped without a reply"),
        }
    }
}

impl<T> Error for CallError<T> {}

/// The error returned if a batch does not get exactly one reply for each of its calls. No caller then gets one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplyError {
    /// There were fewer replies than calls.
    #[non_exhaustive]
    TooFew {
        /// The number of calls in the batch.
        calls: usize,
        /// The number of replies.
        replies: usize,
    },
    /// There were more replies than calls.
    #[non_exhaustive]
    TooMany {
        /// The number of calls in the batch.
        calls: usize,
    },
}

impl fmt::Display for ReplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooFew { calls, replies } => {
                write!(f, "a batch of {calls} calls got only {replies} replies")
            }
            Self::TooMany { calls } => write!(f, "a batch of {calls} calls got more than {calls} replies"),
        }
    }
}

impl Error for ReplyError {}
