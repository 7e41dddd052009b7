//! Handles the requests for the transaction coordinator.

mod acks;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use folio_broker::TransactionState;
use folio_broker::ledger::detach;
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::security::{Access, Principal};
use folio_service::service::Service;
use folio_service::service::announcements::Origin;
use folio_service::service::transactions::transaction_id;
use folio_wire::message;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, TransactionRequest};

use super::consume::dialect::is_go;
use super::mailbox::Event;
use super::producers::ProducerPhase;
use super::publish::Labelling;
use super::{Connection, NO_REQUEST};

pub(super) const NOT_PERSISTENT: &str = "transactions are not available on a non-persistent topic";

/// The action of `END_TXN` that commits.
const COMMIT: i32 = 0;
/// The action of `END_TXN` that aborts.
const ABORT: i32 = 1;

/// A command that has only the topics of `ADD_PARTITION_TO_TXN`. [`command::AddToTransaction`] omits them.
#[derive(prost::Message)]
struct AnnouncingCommand {
    #[prost(message, optional, tag = "52")]
    add_partition: Option<AnnouncedTopics>,
}

#[derive(prost::Message)]
struct AnnouncedTopics {
    #[prost(string, repeated, tag = "4")]
    topics: Vec<String>,
}

/// Performs `request`, and returns the ID of its transaction. `announced` has the topics whose owners must know of it.
async fn coordinate(
    service: &Service,
    principal: &Principal,
    request: &TransactionRequest,
    announced: Vec<(TopicName, Origin)>,
) -> Result<u64, Refusal> {
    let coordinator = service.coordinator()?;

    match request {
        TransactionRequest::Begin(begin) => {
            check_coordinator(begin.coordinator_id())?;
            let timeout = Duration::from_millis(begin.timeout_ms());
            Ok(coordinator.begin(timeout, principal.role.as_deref().unwrap_or_default()).await?)
        }
        // Unless it is announced, a topic joins on first use, so the client waits for one write fewer.
        TransactionRequest::AddPartition(add) | TransactionRequest::AddSubscription(add) => {
            let id = transaction_id(add.most_bits(), add.least_bits())?;
            let transaction = service.own_transaction(principal, id).await?;
            if transaction.state != TransactionState::Open {
                return Err(Refusal::new(
                    ErrorCode::TransactionNotFound,
                    format!("transaction {id} has ended"),
                ));
            }

            for (name, origin) in announced {
                service.announce_transaction(&transaction, name, origin).await?;
            }
            Ok(id)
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

/// Returns the response to `request`. A successful `result` is the ID of the transaction.
fn response(request: &TransactionRequest, result: Result<u64, Refusal>) -> Command {
    // Java finds the coordinator's handler by the transaction ID, so even an error repeats the request's ID.
    let body = |request_id, most_bits, least_bits| match result {
        Ok(id) => message!(command::TxnResponse { request_id, most_bits: Some(0), least_bits: Some(id) }),
        Err(refusal) => message!(command::TxnResponse {
            request_id,
            most_bits: Some(most_bits),
            least_bits: Some(least_bits),
            error: Some(coordinator_code(refusal.code).into()),
            message: Some(refusal.message),
        }),
    };

    match request {
        TransactionRequest::Begin(begin) => Command::NewTxnResponse(body(begin.request_id, 0, 0)),
        TransactionRequest::AddPartition(add) => {
            Command::AddPartitionToTxnResponse(body(add.request_id, add.most_bits(), add.least_bits()))
        }
        TransactionRequest::AddSubscription(add) => {
            Command::AddSubscriptionToTxnResponse(body(add.request_id, add.most_bits(), add.least_bits()))
        }
        TransactionRequest::End(end) => {
            Command::EndTxnResponse(body(end.request_id, end.most_bits(), end.least_bits()))
        }
        _ => Command::EndTxnResponse(body(NO_REQUEST, 0, 0)),
    }
}

/// Replaces the code of a temporary error with the only code that Java retries in a coordinator's response.
fn coordinator_code(code: ErrorCode) -> ErrorCode {
    if code == ErrorCode::ServiceNotReady { ErrorCode::CoordinatorNotFound } else { code }
}

impl Connection {
    /// Handles `request`, which was decoded from `command`.
    pub(super) fn on_transaction_request(&mut self, request: TransactionRequest, command: &[u8]) {
        let is_checked = Labelling::of(&self.service, &self.client).is_some();
        let announced = self
            .check_token()
            .and_then(|()| if is_checked { self.announced_topics(command) } else { Ok(Vec::new()) });
        let announced = match announced {
            Ok(announced) => announced,
            Err(refusal) => return self.output.push(&response(&request, Err(refusal))),
        };

        let service = Arc::clone(&self.service);
        let principal = self.credentials.principal.clone();
        self.uses_transactions = true;

        self.respond_later(NO_REQUEST, async move {
            let result = coordinate(&service, &principal, &request, announced).await;

            // A client ends a transaction only after the responses to all its messages.
            if is_checked && let (Ok(id), TransactionRequest::End(_)) = (&result, &request) {
                service.withdraw_announcements(*id).await;
            }
            Ok(response(&request, result))
        });
    }

    /// Returns the persistent topics that `command` announces, if the client may publish to them.
    fn announced_topics(&mut self, command: &[u8]) -> Result<Vec<(TopicName, Origin)>, Refusal> {
        let decoded = <AnnouncingCommand as prost::Message>::decode(command).map_err(Refusal::permanent)?;
        let mut announced = Vec::new();

        for topic in decoded.add_partition.unwrap_or_default().topics {
            let name = TopicName::parse(&topic)?;
            if !name.is_persistent {
                continue;
            }
            self.authorize_topic(Access::Produce, &topic)?;

            let stored = name.stored();
            let producers = self.producers.values().filter_map(|slot| match &slot.state {
                ProducerPhase::Open(created) if created.is_persistent && created.topic.name() == stored => {
                    Some(created.producer.name().to_owned())
                }
                _ => None,
            });
            let origin = Origin {
                version: Some(self.client.version.clone()),
                connections: BTreeSet::from([self.client.address]),
                producers: producers.collect(),
            };
            announced.push((name, origin));
        }
        Ok(announced)
    }

    /// Starts to abort the transactions `ids` of refused messages, if the client is Go, which cannot do that.
    #[cold]
    pub(super) fn abort_for_go(&mut self, ids: impl IntoIterator<Item = u64>) {
        let ids: Vec<_> = ids.into_iter().collect();
        if ids.is_empty() || !is_go(&self.client) {
            return;
        }

        // This counts as a request, so that a client cannot start any number of them.
        self.requests += 1;
        let service = Arc::clone(&self.service);
        let principal = self.credentials.principal.clone();
        let mailbox = Arc::clone(&self.mailbox);
        detach(async move {
            let _times_out = service.abort_failed(&principal, &ids).await;
            mailbox.post(Event::Completed);
        });
    }

    pub(super) fn connect_coordinator(&mut self, request: &command::ConnectCoordinator) -> Command {
        self.uses_transactions = true;

        let refusal =
            self.service.coordinator().and_then(|_| check_coordinator(request.coordinator_id)).err();

        Command::ConnectCoordinatorResponse(message!(command::ConnectCoordinatorResponse {
            request_id: request.request_id,
            error: refusal.as_ref().map(|refusal| refusal.code.into()),
            message: refusal.map(|refusal| refusal.message),
        }))
    }
}
