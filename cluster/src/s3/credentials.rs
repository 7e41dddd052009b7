//! Keeps using the last temporary credential while a new one cannot be fetched.
//!
//! `object_store` starts to refresh a credential five minutes before it expires, and fails every request while
//! that fails.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use folio_sync::Mutex;
use object_store::CredentialProvider;
use object_store::aws::{AwsCredential, AwsCredentialProvider};
use tokio::time::{Instant, timeout};

use super::transfer::SILENCE;
use crate::error::root_cause;

/// How long a request waits for a refresh, which then continues in the background.
const WAIT: Duration = Duration::from_millis(500);
/// How long the last credential is used after a refresh has failed or been slow.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct LastCredential {
    source: AwsCredentialProvider,
    /// The credential, and when its refresh last failed.
    last: Mutex<Option<(Arc<AwsCredential>, Option<Instant>)>>,
}

impl LastCredential {
    pub(super) fn new(source: AwsCredentialProvider) -> Self {
        Self { source, last: Mutex::default() }
    }

    async fn refresh(&self) -> Result<Arc<AwsCredential>, String> {
        let source = Arc::clone(&self.source);
        let refresh = tokio::spawn(async move { timeout(SILENCE, source.get_credential()).await });
        match timeout(WAIT, refresh).await {
            Ok(Ok(Ok(result))) => result.map_err(|error| root_cause(&error)),
            _ => Err("no response".to_owned()),
        }
    }
}

#[async_trait]
impl CredentialProvider for LastCredential {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let last = self.last.lock().clone();
        let (credential, failed_at) = match last {
            None => (self.source.get_credential().await?, None),
            Some((last, Some(failed_at))) if failed_at.elapsed() < RETRY_PAUSE => return Ok(last),
            Some((last, failed_at)) => match self.refresh().await {
                Ok(credential) => (credential, None),
                Err(cause) => {
                    if failed_at.is_none() {
                        tracing::warn!(cause, "cannot refresh the S3 credentials; using the last ones");
                    }
                    (last, Some(Instant::now()))
                }
            },
        };
        *self.last.lock() = Some((Arc::clone(&credential), failed_at));
        Ok(credential)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// A source that returns its text as the key ID, unless that is `fail` or `hang`.
    #[derive(Debug)]
    struct Source(Mutex<&'static str>);

    #[async_trait]
    impl CredentialProvider for Source {
        type Credential = AwsCredential;

        async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
            let text = *self.0.lock();
            match text {
                "fail" => Err(object_store::Error::Generic { store: "test", source: "refused".into() }),
                "hang" => std::future::pending().await,
                _ => Ok(Arc::new(AwsCredential {
                    key_id: text.to_owned(),
                    secret_key: String::new(),
                    token: None,
                })),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_credential_is_used_until_a_refresh_succeeds() {
        let source = Arc::new(Source(Mutex::new("fail")));
        let provider = LastCredential::new(Arc::clone(&source) as _);
        provider.get_credential().await.unwrap_err();
        for (behavior, expected) in
            [("first", "first"), ("fail", "first"), ("hang", "first"), ("second", "second")]
        {
            *source.0.lock() = behavior;
            sleep(RETRY_PAUSE).await;
            let started = Instant::now();
            for _ in 0..3 {
                assert_eq!(provider.get_credential().await.unwrap().key_id, expected);
            }
            assert!(started.elapsed() <= WAIT);
        }
    }
}
