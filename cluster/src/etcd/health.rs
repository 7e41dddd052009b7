//! Logs each outage of etcd once, and tracks whether etcd is out of space.

use std::time::Duration;

use tokio::time::Instant;

use crate::kv::KvError;

/// How long etcd's space alarm is assumed to stay raised after a refusal. Only an operator can clear it.
const ALARM_TIME: Duration = Duration::from_secs(10);
/// The minimum time between two warnings about refused requests.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Health {
    /// Whether etcd has ever answered. Until then, `connect` reports the errors.
    has_answered: bool,
    unavailable_since: Option<Instant>,
    denial_logged_at: Option<Instant>,
    /// When a write was last refused for lack of space, unless one has been stored since.
    full_at: Option<Instant>,
}

impl Health {
    /// Returns `true` if etcd is known to have raised its space alarm.
    pub(super) fn is_alarm_raised(&self) -> bool {
        self.full_at.is_some_and(|at| at.elapsed() < ALARM_TIME)
    }

    /// Records the outcome of a request. `needs_space` says whether etcd would refuse it if it were full.
    pub(super) fn record(&mut self, error: Option<&KvError>, needs_space: bool) {
        match error {
            None => {
                self.has_answered = true;
                if let Some(since) = self.unavailable_since.take() {
                    tracing::info!(seconds = since.elapsed().as_secs(), "etcd is available again");
                }
                if needs_space && self.full_at.take().is_some() {
                    tracing::info!("etcd accepts writes again");
                }
            }
            Some(error @ KvError::Unavailable(_))
                if self.has_answered && self.unavailable_since.is_none() =>
            {
                self.unavailable_since = Some(Instant::now());
                tracing::warn!("{error}");
            }
            Some(error @ KvError::Denied(_))
                if self.has_answered
                    && self.denial_logged_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) =>
            {
                self.denial_logged_at = Some(Instant::now());
                tracing::warn!("{error}");
            }
            Some(error @ KvError::Full) => {
                if self.full_at.replace(Instant::now()).is_none() {
                    tracing::error!("{error}; compact and defragment it, then run `etcdctl alarm disarm`");
                }
            }
            Some(error) => tracing::debug!("{error}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outage_and_recovery_is_logged_once() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).without_time().finish();
        let (down, denied) = (KvError::Unavailable("down".to_owned()), KvError::Denied("denied".to_owned()));
        let (read, write) = ((None, false), (None, true));
        let [down, denied, full] = [&down, &denied, &KvError::Full].map(|error| (Some(error), true));
        tracing::subscriber::with_default(subscriber, || {
            let mut health = Health::default();
            for (error, needs_space) in
                [down, read, down, down, read, read, full, read, full, write, write, denied, read, denied]
            {
                health.record(error, needs_space);
            }
        });
        let text = std::fs::read_to_string(log.path()).unwrap();
        let expected = ["is unavailable", "available again", "quota", "accepts writes again", "denied"];
        assert_eq!(text.lines().count(), expected.len(), "{text}");
        assert!(text.lines().zip(expected).all(|(line, expected)| line.contains(expected)), "{text}");
    }
}
