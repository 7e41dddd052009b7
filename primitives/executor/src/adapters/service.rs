//! The tower `Service` adapter.

use std::error::Error;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use tower_service::Service;

use super::reservation::Reservation;
use crate::producer::sender::Sender;
use crate::shared::DEFAULT_BLOCK;

/// A tower [`Service`], returned by [`Sender::into_service`]. Requires the `tower-service` feature.
///
/// `poll_ready` [reserves](Sender::reserve) capacity for one task, which the service holds until
/// `call` or until it is dropped. A clone starts without any. `call` queues the task at once, and dropping the
/// response future does not cancel it.
///
/// # Errors
/// A task that cannot be queued is dropped, and the error is its [`RejectReason`](crate::RejectReason). Other
/// errors come from the response future.
///
/// # Memory
/// Each call allocates its response future.
pub struct SenderService<T, F, const BLOCK: usize = DEFAULT_BLOCK> {
    reservation: Reservation<T, BLOCK>,
    split: F,
}

impl<T, const BLOCK: usize> Sender<T, BLOCK> {
    /// Converts this sender into a tower [`Service`]. Requires the `tower-service` feature.
    ///
    /// `split` turns each request into a task and a future for its response, typically the two ends of a oneshot
    /// channel. To respond as soon as the task is queued, return a future that is ready.
    ///
    /// ```
    /// # async fn example() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// use folio_executor::BatchingExecutor;
    /// use tokio::sync::oneshot;
    /// use tower_service::Service;
    ///
    /// let handler = |(line, reply): (String, oneshot::Sender<usize>)| drop(reply.send(line.len()));
    /// let writer = BatchingExecutor::builder(handler).max_queued(512).spawn()?;
    /// let mut service = writer.sender().into_service(|line: String| {
    ///     let (reply, response) = oneshot::channel();
    ///     ((line, reply), response)
    /// });
    ///
    /// std::future::poll_fn(|context| service.poll_ready(context)).await?;
    /// assert_eq!(service.call("hello".into()).await?, 5);
    /// # Ok(())
    /// # }
    /// # tokio::runtime::Builder::new_current_thread().build()?.block_on(example())?;
    /// # Ok::<(), Box<dyn std::error::Error + Send + Sync>>(())
    /// ```
    pub fn into_service<F, Request, Reply>(self, split: F) -> SenderService<T, F, BLOCK>
    where
        F: FnMut(Request) -> (T, Reply),
    {
        SenderService { reservation: Reservation::new(self), split }
    }
}

impl<T, F, Request, Reply, Response, E, const BLOCK: usize> Service<Request> for SenderService<T, F, BLOCK>
where
    F: FnMut(Request) -> (T, Reply),
    Reply: Future<Output = Result<Response, E>> + Send + 'static,
    E: Into<Box<dyn Error + Send + Sync>>,
{
    type Response = Response;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = Pin<Box<dyn Future<Output = Result<Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        // Unlike other reservations, this never yields. Load shedding would take that for a full queue.
        self.reservation.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let (task, reply) = (self.split)(request);
        let submitted = self.reservation.submit(task).map_err(|rejected| rejected.reason);
        Box::pin(async move {
            submitted?;
            reply.await.map_err(Into::into)
        })
    }
}

impl<T, F: Clone, const BLOCK: usize> Clone for SenderService<T, F, BLOCK> {
    fn clone(&self) -> Self {
        Self { reservation: Reservation::new(self.reservation.sender.clone()), split: self.split.clone() }
    }
}

impl<T, F, const BLOCK: usize> fmt::Debug for SenderService<T, F, BLOCK> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SenderService")
            .field("sender", &self.reservation.sender)
            .field("ready", &self.reservation.has_capacity)
            .finish_non_exhaustive()
    }
}
