//! Sends requests to the leader, and retries them while the leader changes.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::{BoxError, Network, Node, Put};

const MAX_RETRIES: usize = 3000;
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// Limits the wait for a leader that has lost its quorum.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// A client of the key-value store.
pub struct Client {
    network: Network,
}

impl Client {
    /// Creates a client of the nodes in `network`.
    #[must_use]
    pub fn new(network: &Network) -> Self {
        Self { network: network.clone() }
    }

    /// Sets the value of `key`, and returns once a quorum has synced the write. A retry can apply it twice.
    ///
    /// # Errors
    /// Fails if no leader confirms the write. The write may still be applied.
    pub async fn put(&self, key: &str, value: &str) -> Result<(), BoxError> {
        self.retry(|leader| async move {
            leader.raft.client_write(Put { key: key.to_owned(), value: value.to_owned() }).await?;
            Ok(())
        })
        .await
    }

    /// Returns the value of `key`, which reflects all writes that were confirmed before the call.
    ///
    /// # Errors
    /// Fails if no leader can reach a quorum.
    pub async fn get(&self, key: &str) -> Result<Option<String>, BoxError> {
        self.retry(|leader| async move { leader.get(key).await }).await
    }

    async fn retry<T, F>(&self, request: impl Fn(Node) -> F) -> Result<T, BoxError>
    where
        F: Future<Output = Result<T, BoxError>>,
    {
        let attempt = || async {
            let leader = self.network.leader().ok_or("the cluster has no leader")?;
            timeout(ATTEMPT_TIMEOUT, request(leader)).await?
        };

        for _ in 0..MAX_RETRIES {
            if let Ok(response) = attempt().await {
                return Ok(response);
            }
            sleep(RETRY_DELAY).await;
        }
        attempt().await
    }
}
