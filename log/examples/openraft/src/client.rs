//! Sends requests to the leader, and retries them while the leader changes.

use std::time::Duration;

use folio_openraft::encoded_len;
use tokio::time::{sleep, timeout};

use crate::{BoxError, Network, Node, Put};

const MAX_RETRIES: usize = 3000;
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// Limits the wait for a leader that has lost its quorum.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUT_PER_MIB: Duration = Duration::from_secs(1);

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

    /// Sets the value of `key`, and returns once a quorum has synced the write. Retries never apply it twice.
    ///
    /// # Errors
    /// Fails if the command is too large for the log, which changes nothing. Also fails if no leader confirms the
    /// write, which may then still be applied.
    pub async fn put(&self, key: &str, value: &str) -> Result<(), BoxError> {
        let prepare =
            |leader: Node| async move { Ok((leader.commit_index().await?, leader.max_command_bytes())) };
        let (start_index, max_bytes) = self.retry(ATTEMPT_TIMEOUT, prepare).await?;
        let put = &Put { key: key.to_owned(), value: value.to_owned(), start_index };

        // openraft stops a leader whose storage refuses an entry, and each retry would stop the next one.
        let bytes = encoded_len(put)?;
        if bytes > max_bytes {
            return Err(format!("the command has {bytes} bytes, but the limit is {max_bytes}").into());
        }

        // Each retry adds a copy to the log, so a large command must have time to finish.
        let attempt_timeout = ATTEMPT_TIMEOUT + TIMEOUT_PER_MIB * u32::try_from(bytes >> 20)?;
        self.retry(attempt_timeout, |leader| async move {
            leader.raft.client_write(put.clone()).await?;
            Ok(())
        })
        .await
    }

    /// Returns the value of `key`, which reflects all writes that were confirmed before the call.
    ///
    /// # Errors
    /// Fails if no leader can reach a quorum.
    pub async fn get(&self, key: &str) -> Result<Option<String>, BoxError> {
        self.retry(ATTEMPT_TIMEOUT, |leader| async move { leader.get(key).await }).await
    }

    async fn retry<T, F>(&self, attempt_timeout: Duration, request: impl Fn(Node) -> F) -> Result<T, BoxError>
    where
        F: Future<Output = Result<T, BoxError>>,
    {
        let attempt = || async {
            let leader = self.network.leader().ok_or("the cluster has no leader")?;
            timeout(attempt_timeout, request(leader)).await?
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
