//! Copies the values that only a compacted ledger has, which Pulsar's replicator does not read.
//!
//! They are stored before the replicator starts, so that newer values follow them. Until then, a temporary subscription
//! keeps Pulsar from trimming entries that neither would copy. Later compactions do not matter, because the
//! replicator's cursor retains the log.
//!
//! The topic is marked on Folio until each entry of Pulsar's compacted view has a copy, or the user accepts the loss.

pub(super) mod compare;
mod keys;
mod transfer;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use folio_broker::Position;
use folio_service::names::TopicName;
use folio_wire::Entry;
use serde_json::json;

use self::transfer::Writer;
use super::Migration;
use super::api::{Error, Result, subscription_path};
use super::binary::{Session, has_tls};
use super::change::Change;
use super::options::Loss;
use super::reader::Reader;
use super::rules::effective_limit;
use super::source::{Ledger, Observed, whole_topic};
use super::subscriptions::subject;

/// The name of the temporary subscription.
pub(super) const GUARD: &str = "__folio_migrate";
/// The name under which a topic is marked.
pub(super) const MARK: &str = "compacted";

impl Migration<'_> {
    async fn open_reader(&self, part: &TopicName, start: Position) -> Result<Reader> {
        let url = self.options.connection.pulsar_service_url(&self.pulsar);
        let session = Session::to_owner(&self.pulsar, &url, part).await;
        let session = session.map_err(|error| Error::new(format!("{error}; see --from-service-url")))?;
        Reader::open_compacted(session, part, start).await
    }

    async fn connect_to_folio(&self, part: &TopicName) -> Result<Session> {
        let mut urls = self.registration.borrow().service_urls.clone();
        urls.retain(|url| has_tls(url) || !self.folio.client.uses_tls());

        let mut result = Err(Error::new("--to has TLS, but Folio has no service URL with TLS"));
        for url in urls {
            result = Session::to_owner(&self.folio, &url, part).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Returns whether the compacted values of `part` can be copied. Fails instead unless their loss is accepted.
    pub(super) async fn can_copy_compacted(&self, observed: &Observed) -> Result<bool> {
        let part = &observed.name;
        let check = async {
            self.check_subscription_limit(observed).await?;
            self.open_reader(part, Position::EARLIEST).await?.close().await?;
            if self.options.apply {
                self.connect_to_folio(part).await?;
            }
            Ok::<_, Error>(())
        };
        let Err(error) = Box::pin(check).await else { return Ok(true) };

        let text = format!("its compacted values cannot be copied: {error}");
        if !self.options.accepted.contains(&Loss::Compacted) {
            return Err(Error::new(format!("{text}. To proceed without them, pass --accept compacted")));
        }
        self.report.warn(part, text);
        Ok(false)
    }

    /// Fails unless Pulsar allows the temporary subscription and a reader, which counts as another.
    async fn check_subscription_limit(&self, part: &Observed) -> Result<()> {
        const LIMIT: &str = "maxSubscriptionsPerTopic";

        let of_topic = self.topic_policy(&whole_topic(&part.name), LIMIT).await?;
        let of_namespace = self.pulsar.find(&format!("namespaces/{}/{LIMIT}", part.name.namespace)).await?;
        let needed = part.stats.subscription_names().filter(|name| *name != GUARD).count() as u64 + 2;
        match effective_limit(&self.pulsar, &[&of_topic, &of_namespace], LIMIT) {
            Some(max) if needed > max => Err(Error::new(format!(
                "that takes two more subscriptions on Pulsar, so raise its `{LIMIT}` from {max} to {needed}"
            ))),
            _ => Ok(()),
        }
    }

    /// Fails if Folio has values of `part` from an earlier run, and Pulsar may never send their tombstones.
    ///
    /// The compacted view omits tombstones. The temporary subscription retains them in the log, but not past a TTL.
    pub(super) async fn check_resumable(&self, part: &Observed) -> Result<()> {
        let has_guard = part.ledger.as_ref().is_some_and(|ledger| ledger.cursors.contains_key(GUARD));
        let retains_tombstones = has_guard && self.ttl_seconds(&part.name).await?.is_none();
        if retains_tombstones || self.stored_copies(&part.name).await?.is_empty() {
            return Ok(());
        }

        Err(Error::new(
            "Folio has compacted values from an earlier run, and Pulsar may have deleted their keys since. To start \
             over, delete the topic on Folio",
        ))
    }

    /// Copies the values that the replicator of `part` will not send. It must not have started.
    pub(super) async fn copy_compacted(&self, part: &TopicName) -> Result<()> {
        let text = "retain the log with this subscription until the replicator has started";
        let guard = Change::new(subject(part, GUARD), text, "PUT", &subscription_path(part, GUARD));
        match self.change(&self.pulsar, &guard.body(json!({ "ledgerId": -1, "entryId": -1 }))).await {
            Err(error) if error.status == Some(409) => {}
            result => result?,
        }
        self.report.change(self.folio.name, part, "copy the values that only the compacted ledger has");
        if !self.options.apply {
            return Ok(());
        }

        let ledger = self.existing_ledger(part).await?;
        let log_start = ledger.entries().first().map_or(ledger.last.next(), |range| range.start);
        let resume_at = self.stored_copies(part).await?.last().map_or(Position::EARLIEST, |range| range.end);
        // The replicator also skips expired entries, whose values a compacted reader still receives.
        let ttl = self.ttl_seconds(part).await?;
        let expiry = ttl.and_then(|seconds| SystemTime::now().checked_sub(Duration::from_secs(seconds)));
        let expiry = expiry.and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();

        let mut reader = self.open_reader(part, Position::EARLIEST).await?;
        let session = self.connect_to_folio(part).await?;
        let mut writer = Writer::open(session, &mut reader, part, &self.pulsar.cluster).await?;
        while let Some((position, bytes)) = reader.next().await? {
            self.report.count_examined();
            let mut entry = Entry::parse(&bytes)?;
            if position >= log_start && Duration::from_millis(entry.metadata.publish_time_ms) >= expiry {
                break;
            }
            if position >= resume_at && self.may_copy(&entry) {
                writer.write(&mut reader, position, &mut entry).await?;
            }
        }
        writer.close().await?;
        reader.close().await
    }

    /// Returns `false` if the entry's producer has kept it from Folio.
    fn may_copy(&self, entry: &Entry<'_>) -> bool {
        let mut clusters = entry.metadata.replicate_to().peekable();
        clusters.peek().is_none() || clusters.any(|cluster| cluster == self.folio.cluster)
    }

    /// Deletes the temporary subscription, if `part` has it.
    pub(super) async fn remove_guard(&self, part: &TopicName, ledger: &Ledger) -> Result<()> {
        if self.options.apply && ledger.cursors.contains_key(GUARD) {
            self.pulsar.send("DELETE", &subscription_path(part, GUARD), &serde_json::Value::Null).await?;
        }
        Ok(())
    }
}
