//! Handles the requests for the transaction coordinator, and acknowledgements in transactions.

use std::sync::{Arc, Weak};
use std::time::Duration;

use folio_broker::{Acknowledgement, ConsumerHandle, Position, Topic, TransactionState};
use folio_service::refusal::Refusal;
use folio_service::security::Principal;
use folio_service::service::Service;
use folio_service::service::transactions::transaction_id;
use folio_sync::Mutex;
use folio_wire::message;
use folio_wire::protocol::command::{self, ErrorCode, SubscriptionType};
use folio_wire::protocol::{Command, TransactionRequest};

use super::batch_acks::Deliveries;
use super::position::{MAX_BATCH_MESSAGES, batch_size, check_ack_set, position, read_entry};
use super::{Connection, NO_REQUEST};

pub(super) const NOT_PERSISTENT: &str = "transactions are not available on a non-persistent topic";

/// The action of `END_TXN` that commits.
const COMMIT: i32 = 0;
const ABORT: i32 = 1;

/// Performs `request`, and returns the ID of its transaction.
async fn coordinate(
    service: &Service,
    principal: &Principal,
    request: &TransactionRequest,
) -> Result<u64, Refusal> {
    let coordinator = service.coordinator()?;
    match request {
        TransactionRequest::Begin(begin) => {
            check_coordinator(begin.coordinator_id())?;
            let timeout = Duration::from_millis(begin.timeout_ms());
            Ok(coordinator.begin(timeout, principal.role.as_deref().unwrap_or_default()).await?)
        }
        // A topic joins the transaction when it is first used, which saves the client a write to wait for.
        TransactionRequest::AddPartition(add) | TransactionRequest::AddSubscription(add) => {
            let id = transaction_id(add.most_bits(), add.least_bits())?;
            match service.own_transaction(principal, id).await?.state {
                TransactionState::Open => Ok(id),
                _ => Err(Refusal::new(ErrorCode::TransactionNotFound, format!("transaction {id} has ended"))),
            }
        }
        TransactionRequest::End(end) => {
            let id = transaction_id(end.most_bits(), end.least_bits())?;
            service.authorize_transaction(principal, id).await?;
            match end.action {
                Some(COMMIT) => coordinator.commit(id).await?,
                Some(ABORT) => coordinator.abort(id).await?,
                _ => return Err(Refusal::permanent("the action must be 0 to commit, or 1 to abort")),
            }
            Ok(id)
        }
        _ => Err(Refusal::permanent("the transaction request is not supported")),
    }
}

fn check_coordinator(id: u64) -> Result<(), Refusal> {
    if id == 0 {
        Ok(())
    } else {
        Err(Refusal::permanent(format!("there is no coordinator {id}; the only one is 0")))
    }
}

/// Returns the response to `request`. `result` has the ID of its transaction.
fn response(request: &TransactionRequest, result: Result<u64, Refusal>) -> Command {
    let (request_id, named, wrap): (_, _, fn(_) -> _) = match request {
        TransactionRequest::Begin(begin) => (begin.request_id, (0, 0), Command::NewTxnResponse),
        TransactionRequest::AddPartition(add) => {
            (add.request_id, (add.most_bits(), add.least_bits()), Command::AddPartitionToTxnResponse)
        }
        TransactionRequest::AddSubscription(add) => {
            (add.request_id, (add.most_bits(), add.least_bits()), Command::AddSubscriptionToTxnResponse)
        }
        TransactionRequest::End(end) => {
            (end.request_id, (end.most_bits(), end.least_bits()), Command::EndTxnResponse)
        }
        _ => (NO_REQUEST, (0, 0), Command::EndTxnResponse),
    };
    // Java finds the coordinator's handler by the ID, even after an error.
    let (most, least) = result.as_ref().map_or(named, |id| (0, *id));
    let refusal = result.err();
    // The only error that Java retries.
    let code = |code| if code == ErrorCode::ServiceNotReady { ErrorCode::CoordinatorNotFound } else { code };
    wrap(message!(command::TxnResponse {
        request_id,
        least_bits: Some(least),
        most_bits: Some(most),
        error: refusal.as_ref().map(|refusal| code(refusal.code).into()),
        message: refusal.map(|refusal| refusal.message),
    }))
}

/// A consumer that acknowledges in a transaction.
struct Acknowledger {
    topic: Topic,
    handle: Weak<ConsumerHandle>,
    deliveries: Arc<Mutex<Deliveries>>,
    is_shared: bool,
}

impl Acknowledger {
    fn handle(&self) -> Result<Arc<ConsumerHandle>, Refusal> {
        self.handle.upgrade().ok_or_else(|| Refusal::temporary("the consumer has been closed"))
    }

    /// Returns the size with which the entry at `position` was delivered, or `None` if the entry is gone.
    async fn delivered_size(&self, position: Position) -> Result<Option<u32>, Refusal> {
        let known =
            self.handle()?.compacted_batch_size(position).or_else(|| self.deliveries.lock().size(position));
        if known.is_some() {
            return Ok(known);
        }
        Ok(read_entry(&self.topic, position).await?.map(|entry| batch_size(&entry).unwrap_or(1)))
    }

    /// Redelivers the `named` messages, and returns the error for a request that may be for any of them.
    fn refuse_ambiguous(&self, position: Position, named: Acknowledgement) -> Refusal {
        match self.handle() {
            Ok(handle) if self.is_shared => handle.redeliver_refused(&[named]),
            Ok(handle) => handle.redeliver_only([position]),
            Err(closed) => return closed,
        }

        let message = format!(
            "the acknowledgement of batch {position} also names messages that may belong to other transactions; \
             the batch is redelivered"
        );
        Refusal::new(ErrorCode::TransactionConflict, message)
    }

    /// Converts the ID of an acknowledged message.
    async fn convert(
        &self,
        id: &command::MessageId,
        is_cumulative: bool,
    ) -> Result<Acknowledgement, Refusal> {
        let position = position(id);
        let ack = Acknowledgement::new(position);
        let ack = if is_cumulative { ack.cumulative() } else { ack };
        check_ack_set(&id.ack_set)?;

        // Java sends the batch size, and names only the acknowledged messages. Go does neither.
        let sent = id.batch_size.and_then(|size| u32::try_from(size).ok()).filter(|size| *size > 0);
        let is_exact = sent.is_some() || is_cumulative;
        if id.ack_set.is_empty() && (is_exact || !self.deliveries.lock().sends_ack_sets()) {
            return Ok(ack);
        }

        let size = if sent.is_some() { sent } else { self.delivered_size(position).await? };
        if id.ack_set.is_empty() && size.is_none_or(|size| size == 1) {
            return Ok(ack);
        }
        let Some(size) = size else { return Err(self.refuse_ambiguous(position, ack)) };
        if size > MAX_BATCH_MESSAGES {
            let message = format!(
                "a batch that is acknowledged in part must have at most {MAX_BATCH_MESSAGES} messages"
            );
            return Err(Refusal::permanent(message));
        }
        if is_exact {
            return Ok(ack.batch_indexes(&id.ack_set, size));
        }

        let newest = self.deliveries.lock().newest(position, &id.ack_set, size);
        match newest {
            Some(ack_set) => Ok(ack.batch_indexes(&ack_set, size)),
            None => Err(self.refuse_ambiguous(position, ack.batch_indexes(&id.ack_set, size))),
        }
    }

    /// Holds the messages of `ack`. If that fails, redelivers them, because an abort redelivers only what it holds.
    async fn hold(
        &self,
        (service, principal): (Arc<Service>, Principal),
        ack: &command::Ack,
    ) -> Result<(), Refusal> {
        let mut acks = Vec::with_capacity(ack.message_ids.len());
        let mut converted = Ok(());
        for message_id in &ack.message_ids {
            match self.convert(message_id, ack.is_cumulative).await {
                Ok(messages) => acks.push(messages),
                Err(refusal) => {
                    // An ambiguous request has had its redelivery.
                    if refusal.code != ErrorCode::TransactionConflict {
                        acks.push(Acknowledgement::new(position(message_id)));
                    }
                    converted = converted.and(Err(refusal));
                }
            }
        }

        let held = async {
            let id = transaction_id(ack.txn_most_bits(), ack.txn_least_bits())?;
            converted?;
            service.authorize_transaction(&principal, id).await?;
            let held = self.topic.acknowledge_in(id, &*self.handle()?, acks.clone());
            Ok(held.await?)
        };
        let result = held.await;
        if result.is_err()
            && let Ok(handle) = self.handle()
        {
            handle.redeliver_refused(&acks);
        }
        result
    }
}

impl Connection {
    pub(super) fn on_transaction_request(&mut self, request: TransactionRequest) {
        if let Err(refusal) = self.check_token() {
            return self.output.push(&response(&request, Err(refusal)));
        }
        let (service, principal) = (Arc::clone(&self.service), self.credentials.principal.clone());
        self.respond_later(NO_REQUEST, async move {
            Ok(response(&request, coordinate(&service, &principal, &request).await))
        });
    }

    pub(super) fn connect_coordinator(&self, request: &command::ConnectCoordinator) -> Command {
        let refusal =
            self.service.coordinator().and_then(|_| check_coordinator(request.coordinator_id)).err();
        Command::ConnectCoordinatorResponse(message!(command::ConnectCoordinatorResponse {
            request_id: request.request_id,
            error: refusal.as_ref().map(|refusal| refusal.code.into()),
            message: refusal.map(|refusal| refusal.message),
        }))
    }

    pub(super) fn on_transactional_ack(&mut self, ack: command::Ack) {
        let client = (Arc::clone(&self.service), self.credentials.principal.clone());
        let consumer = self.consumer(ack.consumer_id).and_then(|consumer| {
            let found = Acknowledger {
                topic: consumer.source.topic.clone(),
                handle: Arc::downgrade(&consumer.handle),
                deliveries: Arc::clone(consumer.deliveries.get_or_insert_default()),
                is_shared: matches!(
                    consumer.source.kind,
                    SubscriptionType::Shared | SubscriptionType::KeyShared
                ),
            };
            consumer.source.is_persistent.then_some(found).ok_or_else(|| Refusal::permanent(NOT_PERSISTENT))
        });
        if ack.request_id.is_none() {
            // The client could commit before its acknowledgement is part of the transaction.
            let refusal = Refusal::permanent("an acknowledgement in a transaction must have a request ID");
            return self.refuse(NO_REQUEST, refusal);
        }
        self.respond_later(NO_REQUEST, async move {
            let held = async { consumer?.hold(client, &ack).await };
            let refusal = held.await.err();
            Ok(super::consume::acks::ack_response(&ack, refusal))
        });
    }
}
