//! Limits the HTTP connections that wait for a slot. Each takes a file descriptor, but no buffers.

use std::collections::VecDeque;
use std::sync::Arc;

use folio_service::limits::{Share, Total};
use folio_service::service::Service;
use tokio::task::JoinHandle;

const MAX_WAITING: usize = 4_096;

pub(super) struct Lobby {
    service: Arc<Service>,
    waiting: Total,
    /// The waiting connections that need no room in the server's limit on connections.
    uncounted: Total,
    /// Oldest first. Some may have finished.
    tasks: VecDeque<JoinHandle<()>>,
}

impl Lobby {
    pub(super) fn new(service: Arc<Service>) -> Self {
        Self { service, waiting: Total::default(), uncounted: Total::default(), tasks: VecDeque::new() }
    }

    /// Runs the task of a waiting connection. If the lobby is full, first closes the one that has waited longest.
    pub(super) async fn spawn(&mut self, wait: impl Future<Output = ()> + Send + 'static) {
        let mut shares = self.try_enter();
        while shares.is_none()
            && let Some(oldest) = self.tasks.pop_front()
        {
            oldest.abort();
            let _cancelled = oldest.await;
            shares = self.try_enter();
        }

        if self.tasks.len() > 2 * self.waiting.get() {
            self.tasks.retain(|task| !task.is_finished());
        }

        // The box is freed when the task ends, whereas the task's own memory lasts as long as its handle.
        let wait = Box::pin(wait);
        self.tasks.push_back(tokio::spawn(async move {
            wait.await;
            drop(shares);
        }));
    }

    fn try_enter(&self) -> Option<[Share; 2]> {
        let waiting = self.waiting.try_add_one(MAX_WAITING)?;
        let max_uncounted = self.service.settings.descriptors.waiting_http;
        let descriptor =
            self.uncounted.try_add_one(max_uncounted).or_else(|| self.service.count_http_connection())?;
        Some([waiting, descriptor])
    }
}
