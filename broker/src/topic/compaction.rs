//! Starts, reports and ends the compaction of a topic.

use folio_ledger::unstable::LedgerCallbacks;
use folio_ledger::unstable::is_guest_of_server;
use folio_ledger::{Done, LedgerError, Promise, ask, detach};
use folio_sync::Arc;

use super::{Topic, TopicState};
use crate::compact::{CompactionStatus, Compactor};
use crate::error::{CompactionError, Error};
use crate::options::{PayloadFormat, TopicPolicies};
use crate::snapshot::{Manifest, Snapshots};
use crate::util::StdArc;

impl Topic {
    /// Starts compacting the topic, and returns a future that completes when the run has ended.
    ///
    /// A run stores the last message of each key in a snapshot, which
    /// [compacted consumers](crate::client::ConsumerBuilder::compacted) read in place of the older entries. An empty
    /// message deletes its key, and messages without a key are left out. The snapshot outlives the topic's
    /// retention and TTL. Other consumers are not affected.
    ///
    /// The run covers at least the messages that were stored before this call. From the first run on, no
    /// message is trimmed before it has been compacted. Unless the topic has a
    /// [threshold](TopicPolicies::compaction_threshold()), the broker compacts messages by itself when their retention
    /// has ended and no subscription needs them. A broker runs one compaction at a time.
    ///
    /// # Errors
    /// Fails at once with [`InUse`](crate::ErrorKind::InUse) if a run is in progress, and with
    /// [`InvalidInput`](crate::ErrorKind::InvalidInput) if the topic has [raw](PayloadFormat::Raw) payloads. The
    /// future fails if the store fails, the snapshot is damaged, or the topic is closed.
    ///
    /// # Cancel safety
    /// The run continues if the future is dropped.
    pub fn compact(&self) -> Result<impl Future<Output = Result<(), Error>> + Send + use<>, Error> {
        let (promise, ended) = Promise::new();
        let name = self.name().to_owned();

        let started = match self.0.publisher.options.contents {
            PayloadFormat::Raw => Err(CompactionError::RawTopic),
            PayloadFormat::Entries => {
                Compactor::start(self.0.compactor(), Done::new(|ended| promise.complete(ended)))
            }
        };
        started.map_err(Error::of_topic(self.name()))?;

        Ok(async move { ended.await.map_err(Error::of_topic(&name)) })
    }

    /// Returns the state of the topic's compaction.
    pub fn compaction_status(&self) -> CompactionStatus {
        self.0.features.compactor().map_or_default(|compactor| compactor.status())
    }

    /// Stops any run and deletes the snapshot, and with it the values that the log no longer retains.
    ///
    /// Unless the topic has a threshold, it also stops retaining messages for compaction.
    ///
    /// # Errors
    /// Fails if the store fails or the topic is closed.
    ///
    /// # Cancel safety
    /// Once the future has been polled, the deletion continues even if it is dropped.
    pub async fn drop_compacted(&self) -> Result<(), Error> {
        let Some(compactor) = self.0.features.compactor().cloned() else { return Ok(()) };

        let dropped = ask(|done| detach(async move { done.complete(compactor.drop_all().await) }));
        dropped.await.map_err(Error::of_topic(self.name()))
    }

    /// Waits until the snapshot is open, so that a server can refuse a compacted consumer that could read nothing.
    ///
    /// # Errors
    /// Fails if the snapshot is missing or damaged, the store fails, or the topic is closed. After a repair, it
    /// fails with a retryable error until the snapshot has been rewritten.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn open_compacted(&self) -> Result<(), Error> {
        let Some(compactor) = self.0.features.compactor() else { return Ok(()) };

        let opened = match Snapshots::current(&compactor.snapshots).await {
            // The summary may name a last message that is lost, for which a reader would wait forever.
            Ok((Some(snapshot), _)) if !snapshot.is_whole() => {
                let _may_be_running = Compactor::start(compactor, Done::new(drop));
                Err(CompactionError::Rewriting)
            }
            opened => opened.map(drop),
        };
        opened.map_err(Error::of_topic(self.name()))
    }
}

/// Returns the threshold that applies to a topic with `policies` and payloads of `format`, or 0 for none.
pub(super) fn threshold(policies: &TopicPolicies, format: PayloadFormat) -> u64 {
    match format {
        PayloadFormat::Entries => policies.compaction_threshold.unwrap_or(0),
        PayloadFormat::Raw => 0,
    }
}

impl TopicState {
    /// Returns the topic's compactor, and creates it on first use.
    fn compactor(&self) -> &StdArc<Compactor> {
        let compactor = self.features.slots().compactor.get_or_init(|| {
            let snapshots =
                Snapshots::new(&self.context.factory, &self.ledger, &self.publisher.options.ledger);
            StdArc::new(Compactor::new(
                self.ledger.clone(),
                snapshots,
                Arc::clone(&self.context.compaction),
                Arc::clone(&self.executor),
                Arc::clone(&self.publisher.delivery_limits),
            ))
        });

        // The topic may have been closed before it had a compactor to stop.
        if self.is_closing() {
            compactor.stop();
        }
        compactor
    }

    /// Resumes compaction while the topic is opened. Returns `false` if nothing retains its uncompacted entries.
    pub(super) async fn resume_compaction(&self, threshold: u64) -> bool {
        let compactor = self.compactor();
        // Checked first, because `enable` stores a manifest.
        let was_enabled = Manifest::stored(&self.ledger.properties()).is_some();

        self.apply_threshold(compactor, threshold);
        let enabled = compactor.enable().await;
        if let Err(error) = &enabled {
            tracing::warn!(topic = self.ledger.name(), %error, "cannot enable compaction; retaining everything");
        }

        if was_enabled {
            Compactor::recover(compactor);
        }
        enabled.is_ok()
    }

    /// Compacts the ledgers that only compaction retains. The topic may be unloaded before its next periodic check.
    pub(crate) fn release_compacted(&self) {
        if let Some(compactor) = self.features.compactor() {
            Compactor::check_retention(compactor);
        }
    }

    /// Makes `threshold` start runs, except in a server's directory.
    fn apply_threshold(&self, compactor: &StdArc<Compactor>, threshold: u64) {
        // A run would discard the keyless messages and the deletions that the server's settings retain.
        if !is_guest_of_server(&self.context.factory) {
            Compactor::set_threshold(compactor, threshold);
        }
    }

    /// Applies `threshold`. Unless it is 0, also stores the cursor that retains the log. Then calls `done`.
    pub(super) fn set_compaction_threshold(&self, threshold: u64, done: impl FnOnce() + Send + 'static) {
        // Removing a threshold must not create a compactor.
        let compactor = if threshold == 0 { self.features.compactor() } else { Some(self.compactor()) };
        let Some(compactor) = compactor.cloned() else { return done() };
        self.apply_threshold(&compactor, threshold);

        detach(async move {
            // After a failure, the next check of the threshold tries again.
            if threshold > 0
                && let Err(error) = compactor.enable().await
            {
                compactor.warn(&error, "cannot enable compaction");
            }
            done();
        });
    }

    /// Deletes the snapshots, and then the topic's ledger.
    pub(super) fn delete_stored(this: &StdArc<Self>, done: Done<(), LedgerError>) {
        let Some(compactor) = this.features.compactor().cloned() else {
            return this.ledger.delete_then(done);
        };

        let ledger = this.ledger.clone();
        detach(async move {
            match compactor.delete().await {
                Ok(()) => ledger.delete_then(done),
                Err(error) => done.complete(Err(error.into())),
            }
        });
    }
}
