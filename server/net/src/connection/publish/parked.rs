//! Parks a producer's `SEND`s, in order, while a transaction joins the producer's topic, or a batch's label is unclear.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use folio_broker::ledger::detach;
use folio_service::refusal::Refusal;
use folio_service::service::announcements::Origin;
use folio_wire::Entry;
use folio_wire::protocol::command::{self, ErrorCode};

use super::labels::Doubt;
use super::{Pending, PublishRun};
use crate::connection::Connection;
use crate::connection::consume::dialect::is_go;
use crate::connection::mailbox::ProducerEvent;
use crate::connection::producers::ProducerPhase;
use crate::connection::transactions::NOT_PERSISTENT;

struct ParkedSend {
    send: command::Send,
    entry: Vec<u8>,
    transaction: Option<u64>,
    /// The amount that this `SEND` adds to the connection's unanswered requests.
    weight: usize,
    /// The ticket at which it was first parked. Later announcements do not concern it.
    arrival: u64,
}

/// The requests of one producer that wait for joins.
#[derive(Default)]
pub(in crate::connection) struct Parked {
    sends: VecDeque<ParkedSend>,
    /// The result of each transaction's join, or `None` while the join is in progress.
    joins: BTreeMap<u64, Option<Result<(), Refusal>>>,
    /// Whether the first `SEND` waits for announcements to be explained.
    awaits_explanation: bool,
    /// The client's request to close the producer, which waits for the `SEND`s.
    pub(in crate::connection) close_request: Option<u64>,
}

impl Parked {
    pub(in crate::connection) fn weight(&self) -> usize {
        self.sends.iter().map(|send| send.weight).sum()
    }
}

/// Writes the transaction ID of `send` into `entry`, where the Go client leaves it out.
#[cold]
pub(super) fn with_transaction<'a>(send: &command::Send, entry: Cow<'a, [u8]>) -> Cow<'a, [u8]> {
    let Ok(mut parsed) = Entry::parse(&entry) else { return entry };
    let least_bits = Some(send.txn_least_bits());
    let most_bits = Some(send.txn_most_bits());
    if parsed.metadata.txn_least_bits == least_bits && parsed.metadata.txn_most_bits == most_bits {
        return entry;
    }

    parsed.metadata.txn_least_bits = least_bits;
    parsed.metadata.txn_most_bits = most_bits;
    parsed.encode().map_or(entry, Cow::Owned)
}

impl Connection {
    /// Starts `run` for a `SEND` that is in a transaction, or whose producer has [`Parked`] state.
    ///
    /// Returns `pending` if the message can be published. Otherwise parks or rejects it.
    pub(super) fn start_transactional_run(
        &mut self,
        send: &command::Send,
        entry: &[u8],
        transaction: Option<u64>,
        is_batch: bool,
        pending: Pending,
        run: &mut PublishRun<'_>,
    ) -> Option<Pending> {
        let slot = self.producers.get_mut(&send.producer_id)?;
        let ProducerPhase::Open(created) = &slot.state else { return None };

        // No message may overtake a parked message, even if it has no transaction.
        if slot.parked.as_ref().is_none_or(|parked| parked.sends.is_empty()) {
            let Some(id) = transaction else { return Some(pending) };
            let joined = slot.parked.as_ref().and_then(|parked| parked.joins.get(&id)?.as_ref());

            let has_ended = joined.is_some_and(|joined| {
                let ended = [ErrorCode::InvalidTransactionStatus, ErrorCode::TransactionNotFound];
                joined.as_ref().err().is_none_or(|refusal| ended.contains(&refusal.code))
            });
            let refusal = match joined {
                _ if !created.is_persistent => Some(NOT_PERSISTENT.to_owned()),
                Some(Err(refusal)) => Some(refusal.message.clone()),
                // The first message of each transaction is parked, because the join checks the client's role.
                _ if joined.is_none() && slot.authorized_transaction != Some(id) => None,
                _ => {
                    if let Some(guard) = created.producer.enter_transaction(id) {
                        run.transaction = Some((id, guard));
                        slot.authorized_transaction = Some(id);
                        return Some(pending);
                    }

                    // After a successful join, only the transaction's end explains the missing guard.
                    joined.map(|_| format!("transaction {id} has ended"))
                }
            };
            if let Some(message) = refusal {
                // Go keeps the label of a transaction that has ended.
                if is_batch && run.checks_labels && is_go(&self.client) && has_ended {
                    self.refuse_batch(send.producer_id, transaction, Doubt::Repeated, pending, run);
                } else {
                    self.reject(send.producer_id, transaction, pending, Refusal::permanent(message));
                }
                return None;
            }
        }

        let parked = slot.parked.get_or_insert_default();
        parked.sends.push_back(ParkedSend {
            send: *send,
            entry: entry.to_vec(),
            transaction,
            weight: pending.weight,
            arrival: run.arrival.unwrap_or_else(|| self.service.unique_id()),
        });
        self.unanswered += pending.weight;

        // The first parked message of each transaction starts its join.
        let id = transaction.filter(|id| !parked.joins.contains_key(id))?;
        parked.joins.insert(id, None);

        let service = Arc::clone(&self.service);
        let principal = self.credentials.principal.clone();
        let topic = created.topic.clone();
        let listener = Arc::clone(&slot.listener);
        let is_checked = created.labels.is_some();
        let origin = Origin {
            version: Some(self.client.version.clone()),
            connections: BTreeSet::from([self.client.address]),
            producers: BTreeSet::from([created.producer.name().to_owned()]),
        };
        detach(async move {
            let joined = async {
                service.authorize_transaction(&principal, id).await?;
                topic.join_transaction(id).await?;

                // A restored announcement can also be of a client that labels exactly.
                if is_checked || service.announcements.announced(&topic, id).is_some() {
                    service.record_sender(&topic, id, origin).await;
                }
                Ok(())
            };
            listener.post(ProducerEvent::Joined(Box::new((id, joined.await))));
        });
        None
    }

    /// Parks an unlabelled batch until the announcements of the transactions `ids` are explained or overdue.
    #[cold]
    pub(super) fn await_explanation(
        &mut self,
        send: &command::Send,
        entry: &[u8],
        ids: Vec<u64>,
        pending: &Pending,
        run: &mut PublishRun<'_>,
    ) {
        self.publish(run);
        let Some(slot) = self.producers.get_mut(&send.producer_id) else { return };
        let ProducerPhase::Open(created) = &slot.state else { return };

        let parked = slot.parked.get_or_insert_default();
        debug_assert!(parked.sends.is_empty(), "a label is checked after the earlier messages are handled");
        parked.awaits_explanation = true;
        parked.sends.push_back(ParkedSend {
            send: *send,
            entry: entry.to_vec(),
            transaction: None,
            weight: pending.weight,
            arrival: run.arrival.unwrap_or_else(|| self.service.unique_id()),
        });
        self.unanswered += pending.weight;

        let service = Arc::clone(&self.service);
        let topic = created.topic.name().to_owned();
        let listener = Arc::clone(&slot.listener);
        tokio::spawn(async move {
            service.announcements.await_explanation(&topic, &ids).await;
            listener.post(ProducerEvent::Waited);
        });
    }

    pub(in crate::connection) fn on_waited(&mut self, producer_id: u64) {
        let Some(parked) = self.parked(producer_id) else { return };
        parked.awaits_explanation = false;
        self.resume_parked(producer_id);
    }

    /// Records the result of a join.
    pub(in crate::connection) fn on_joined(
        &mut self,
        producer_id: u64,
        id: u64,
        result: Result<(), Refusal>,
    ) {
        if result.as_ref().is_err_and(|refusal| refusal.code == ErrorCode::ServiceNotReady) {
            // The client reconnects, and sends the messages again.
            return self.close_producer(producer_id, None);
        }

        let Some(parked) = self.parked(producer_id) else { return };
        parked.joins.insert(id, Some(result));
        self.resume_parked(producer_id);
    }

    /// Handles the parked `SEND`s that no longer wait for anything.
    fn resume_parked(&mut self, producer_id: u64) {
        let Some(parked) = self.parked(producer_id).filter(|parked| !parked.awaits_explanation) else {
            return;
        };
        let is_ready = |send: &ParkedSend| {
            send.transaction.is_none_or(|id| parked.joins.get(&id).is_some_and(Option::is_some))
        };
        let ready_count = parked.sends.iter().take_while(|send| is_ready(send)).count();

        // The queue must be empty while the ready messages are handled, or they would be parked again.
        let waiting = parked.sends.split_off(ready_count);
        let ready = std::mem::take(&mut parked.sends);

        let mut run = PublishRun::default();
        for ParkedSend { send, entry, weight, arrival, .. } in &ready {
            run.arrival = Some(*arrival);
            self.unanswered -= weight;
            // This fails only for an unknown producer.
            let _handled = self.on_send(send, entry, &mut run);
        }
        self.publish(&mut run);

        let Some(slot) = self.producers.get_mut(&producer_id) else { return };
        let Some(parked) = &mut slot.parked else {
            // A refused batch has closed the producer.
            self.unanswered -= waiting.iter().map(|send| send.weight).sum::<usize>();
            return;
        };

        // Some of the ready messages may have been parked again.
        parked.sends.extend(waiting);
        let needed: BTreeSet<_> = parked.sends.iter().filter_map(|send| send.transaction).collect();
        parked.joins.retain(|id, _| needed.contains(id));
        if !parked.sends.is_empty() {
            return;
        }

        let close_request = parked.close_request;
        slot.parked = None;
        if let Some(request_id) = close_request {
            self.close_producer(producer_id, Some(request_id));
        }
    }

    pub(in crate::connection) fn parked(&mut self, producer_id: u64) -> Option<&mut Parked> {
        self.producers.get_mut(&producer_id)?.parked.as_deref_mut()
    }
}
