//! Refuses the batches whose transaction label may be wrong.
//!
//! A batch has one label, and its messages have none. Some clients batch the messages of a transaction with others. An
//! abort would then discard plain messages that have a receipt, or would fail to discard the transaction's own.
//!
//! The check precedes deduplication, so a refused batch uses up no sequence ID, and is refused again if it is resent.
//!
//! The Go client only logs the error of a `SEND`. Its producer is therefore closed, and is *fenced* when it returns,
//! which fails its pending messages with the error's text. It must not continue, because it would keep its label.
//! A producer that has no label, and may have no transactions at all, gets an error after which it continues.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use folio_broker::unstable::{self, Abandoned};
use folio_broker::{Position, Topic};
use folio_service::refusal::Refusal;
use folio_service::service::Service;
use folio_service::service::announcements::{LINGER, Origin, Sender, Suspects, Watch};
use folio_service::transport::Client;
use folio_wire::Entry;
use folio_wire::protocol::command::{self, ErrorCode};

use super::{Pending, PublishRun};
use crate::connection::Connection;
use crate::connection::consume::dialect::{continues_after_quota_error, is_folio, is_go, java_version};
use crate::connection::position::read_entry;
use crate::connection::producers::{Created, ProducerPhase};

/// The number of entries that are searched for the first message of a transaction.
const MAX_SEARCHED_ENTRIES: usize = 10_000;
/// The number of fences that a connection remembers. A producer without one resends its batch, and gets another.
const MAX_FENCES: usize = 1_000;

/// How a client chooses the label of a batch, if that can be wrong.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::connection) enum Labelling {
    /// Go takes the transaction of the first message. If that has none, the previous label stays.
    Sticky,
    /// Java takes the transaction of any message. In batches by key, it takes that of the first.
    OfOneMessage,
    /// Pulsar.Client for .NET and Java 2 can give one label to the batches of all keys. So may any unknown client.
    AcrossKeys,
}

impl Labelling {
    /// Returns `None` if `client` is known to label exactly, or if the operator vouches for it.
    pub(in crate::connection) fn of(service: &Service, client: &Client) -> Option<Self> {
        let version = &client.version;
        if !service.checks_batch_labels() || is_folio(client) {
            None
        } else if is_go(client) {
            Some(Self::Sticky)
        } else if version.starts_with("Pulsar-Java") {
            let is_exact = match java_version(client) {
                Some([4, 0, patch]) => patch >= 14,
                Some(number) => number >= [4, 2, 5] && !version.starts_with("Pulsar-Java-v5.0.0-M1"),
                None => false,
            };
            if is_exact { None } else { Some(Self::OfOneMessage) }
        } else {
            // A client without transactions labels and announces nothing, so none of its batches is refused.
            Some(Self::AcrossKeys)
        }
    }
}

/// The reason why a batch's label may be wrong.
#[derive(Clone, Copy)]
pub(super) enum Doubt {
    Shared,
    Repeated,
    Unlabelled,
}

impl Doubt {
    fn refusal(self, code: ErrorCode) -> Refusal {
        let cause = match self {
            Self::Shared => {
                "it is labelled with a transaction, but may also have messages that are not in it"
            }
            Self::Repeated => "it may have kept the transaction label of the producer's previous batch",
            Self::Unlabelled => {
                "it has no transaction label, but may have messages of its client's transaction"
            }
        };
        let message = format!(
            "the batch is refused, because {cause}. This client can label a batch wrongly, so that an abort loses \
             plain messages or delivers aborted ones. Turn batching off in the producer (Go: `DisableBatching`; Java: \
             `enableBatching(false)`), or use a client that labels exactly (Java 4.0.14, 4.2.5, 5.0 or later), or set \
             `transactionTrustBatchLabels=true` on the server if no producer mixes a transaction's messages with others"
        );
        Refusal::new(code, message)
    }
}

/// What is checked in the batches of one producer.
pub(in crate::connection) struct Labels {
    labelling: Labelling,
    announcements: Watch,
    /// The ticket of the producer's creation on this connection.
    created: u64,
    has_reconnected: bool,
    may_transact: bool,
    does_transact: bool,
    previous: Previous,
}

/// The label of a producer's previous batch.
#[derive(Clone, Copy)]
enum Previous {
    Known(Option<u64>),
    /// The batch preceded a reconnection.
    Unknown,
}

/// A batch, as far as its label is concerned.
#[derive(Clone, Copy)]
pub(super) struct Batch {
    pub(super) label: Option<u64>,
    pub(super) messages: u32,
    pub(super) publish_time_ms: u64,
}

pub(super) enum Verdict {
    Exact,
    /// The batch may have messages of these transactions, whose producers are not known yet.
    MustWait(Vec<u64>),
    Doubtful(Doubt),
}

/// A refusal that waits for its Go producer to return.
pub(in crate::connection) struct Fence {
    doubt: Doubt,
    label: Option<u64>,
    topic: Topic,
    name: String,
    labels: Box<Labels>,
}

impl Labels {
    /// Returns `None` if the producer's batches need no check.
    pub(in crate::connection) async fn new(
        service: &Service,
        client: &Client,
        request: &command::Producer,
        topic: &Topic,
    ) -> Result<Option<Box<Self>>, Refusal> {
        let Some(labelling) = Labelling::of(service, client) else { return Ok(None) };
        let has_reconnected = request.epoch() > 0;
        // Go does not say whether it has transactions.
        let may_transact = request.txn_enabled() || labelling == Labelling::Sticky;

        if has_reconnected && may_transact {
            restore_announcements(service, topic).await?;
            service.announcements.record_return(topic, request.producer_name(), client.address);
        }
        service.announcements.refresh(topic, service.unique_id());

        Ok(Some(Box::new(Self {
            labelling,
            announcements: service.announcements.watch(),
            created: service.unique_id(),
            has_reconnected,
            may_transact,
            does_transact: request.txn_enabled(),
            previous: if has_reconnected { Previous::Unknown } else { Previous::Known(None) },
        })))
    }

    fn suspects(&mut self, client: &Client, topic: &Topic, name: &str, arrival: u64) -> Suspects {
        let sender = Sender {
            topic,
            name,
            version: &client.version,
            connection: client.address,
            created: if self.has_reconnected { 0 } else { self.created },
            may_transact: self.may_transact,
            does_transact: self.does_transact,
        };
        self.announcements.suspects(&sender, arrival)
    }

    /// Returns `true` if `batch` may have messages of an abandoned transaction whose announcement has expired.
    fn may_be_late(&self, topic: &Topic, batch: Batch) -> bool {
        let published = UNIX_EPOCH + Duration::from_millis(batch.publish_time_ms);
        self.may_transact
            && published.elapsed().is_ok_and(|age| age > LINGER)
            && unstable::abandoned_writers(topic).values().any(|writer| published < expiry_of(writer))
    }

    /// Returns `true` if the producer's previous batch can have had the label `id`.
    fn may_repeat(&self, service: &Service, topic: &Topic, id: u64) -> bool {
        match self.previous {
            Previous::Known(previous) => previous == Some(id),
            // A transaction has no message before its announcement.
            Previous::Unknown => service.announcements.announced(topic, id).unwrap_or(0) < self.created,
        }
    }
}

/// Replaces the announcements that a restart or a move of `topic` has lost. Their transactions have joined the topic.
async fn restore_announcements(service: &Service, topic: &Topic) -> Result<(), Refusal> {
    for (id, after) in unstable::restored_writers(topic) {
        if service.announcements.announced(topic, id).is_none() {
            let producers = first_producer(topic, id, after).await?.into_iter().collect();
            service.record_sender(topic, id, Origin { producers, ..Origin::default() }).await;
        }
    }

    for (id, writer) in unstable::abandoned_writers(topic) {
        let Ok(lifetime) = expiry_of(&writer).duration_since(SystemTime::now()) else { continue };
        if service.announcements.announced(topic, id).is_none() {
            let producers = first_producer(topic, id, writer.after).await?.into_iter().collect();
            let origin = Origin { producers, ..Origin::default() };
            service.announcements.record(topic, id, origin, 0, lifetime.saturating_sub(LINGER));
        }
    }
    Ok(())
}

/// Returns the time at which the announcement of `writer` expires.
fn expiry_of(writer: &Abandoned) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(writer.deadline_ms) + LINGER
}

/// Returns the name of the producer of the first entry that has the label `id` and follows `after`.
async fn first_producer(topic: &Topic, id: u64, mut after: Position) -> Result<Option<String>, Refusal> {
    for _ in 0..MAX_SEARCHED_ENTRIES {
        let Some(entry) = read_entry(topic, topic.ledger().valid_from(after.next())).await? else { break };
        if let Ok(parsed) = Entry::parse_trusted(&entry.payload)
            && parsed.metadata.txn_least_bits == Some(id)
        {
            return Ok(Some(parsed.metadata.producer_name.to_owned()));
        }
        after = entry.position;
    }
    Ok(None)
}

impl Fence {
    /// Returns the transactions that the producer's failed messages may belong to.
    fn transactions(&mut self, client: &Client) -> Vec<u64> {
        let Suspects { confirmed, unexplained } =
            self.labels.suspects(client, &self.topic, &self.name, u64::MAX);
        self.label.into_iter().chain(confirmed).chain(unexplained).collect()
    }
}

impl Connection {
    /// Judges the label of the producer's next batch, which has arrived at the ticket `arrival`.
    #[inline(never)]
    pub(super) fn check_label(&mut self, producer_id: u64, batch: Batch, arrival: u64) -> Verdict {
        let Some(ProducerPhase::Open(Created { labels: Some(labels), topic, producer, .. })) =
            self.producers.get_mut(&producer_id).map(|slot| &mut slot.state)
        else {
            return Verdict::Exact;
        };

        labels.does_transact |= self.uses_transactions;

        let has_several = batch.messages > 1;
        let verdict = match (batch.label, labels.labelling) {
            (Some(_), _) if has_several => Verdict::Doubtful(Doubt::Shared),
            (Some(_), Labelling::AcrossKeys) => Verdict::Doubtful(Doubt::Shared),
            (Some(id), Labelling::Sticky) if labels.may_repeat(&self.service, topic, id) => {
                Verdict::Doubtful(Doubt::Repeated)
            }
            (None, _) if has_several => {
                let suspects = labels.suspects(&self.client, topic, producer.name(), arrival);
                if !suspects.confirmed.is_empty() || labels.may_be_late(topic, batch) {
                    Verdict::Doubtful(Doubt::Unlabelled)
                } else if !suspects.unexplained.is_empty() {
                    Verdict::MustWait(suspects.unexplained)
                } else {
                    Verdict::Exact
                }
            }
            _ => Verdict::Exact,
        };
        labels.previous = Previous::Known(batch.label);
        verdict
    }

    /// Refuses a batch, after the messages of `run`.
    #[cold]
    pub(super) fn refuse_batch(
        &mut self,
        producer_id: u64,
        label: Option<u64>,
        doubt: Doubt,
        pending: Pending,
        run: &mut PublishRun<'_>,
    ) {
        self.publish(run);
        if !is_go(&self.client) {
            return self.reject(producer_id, label, pending, doubt.refusal(ErrorCode::NotAllowed));
        }

        let Some(ProducerPhase::Open(created)) =
            self.producers.get_mut(&producer_id).map(|slot| &mut slot.state)
        else {
            return;
        };
        let Some(labels) = created.labels.take() else { return };
        let name = created.producer.name().to_owned();
        let mut fence = Fence { doubt, label, topic: created.topic.clone(), name, labels };

        // The producer may never return. If it does, a failure of this abort is made up for.
        self.abort_for_go(fence.transactions(&self.client));

        if self.fences.len() >= MAX_FENCES {
            self.fences.pop_first();
        }
        self.fences.insert(producer_id, fence);
        self.close_producer(producer_id, None);
    }

    /// Refuses the return of a Go producer, once its transactions are aborted.
    pub(in crate::connection) fn refuse_return(&mut self, request_id: u64, mut fence: Fence) {
        let ids = fence.transactions(&self.client);
        let service = Arc::clone(&self.service);
        let principal = self.credentials.principal.clone();

        let may_continue = matches!(fence.doubt, Doubt::Unlabelled)
            && !fence.labels.does_transact
            && continues_after_quota_error(&self.client);
        let code = if may_continue { ErrorCode::ProducerRejectedByQuota } else { ErrorCode::ProducerFenced };
        if may_continue {
            service.announcements.excuse(&fence.topic, &ids, &fence.name);
        }

        self.respond_later(request_id, async move {
            service.abort_failed(&principal, &ids).await?;
            Err(fence.doubt.refusal(code))
        });
    }
}
