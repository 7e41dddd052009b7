//! Handles the requests for the transaction coordinator.

mod acks;

use std::sync::Arc;
use std::time::Duration;

use folio_broker::TransactionState;
use folio_service::refusal::Refusal;
use folio_service::security::Principal;
use folio_service::service::Service;
use folio_service::service::transactions::transaction_id;
use folio_wire::message;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, TransactionRequest};

use super::{Connection, NO_REQUEST};

pub(super) const NOT_PERSISTENT: &str = "transactions are not available on a non-persistent topic";

/// The action of `END_TXN` that commits.
const COMMIT: i32 = 0;
/// The action of `END_TXN` that aborts.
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
        // These requests store nothing. A topic joins on first use, so the client waits for one write fewer.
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
    pub(super) fn on_transaction_request(&mut self, request: TransactionRequest) {
        if let Err(refusal) = self.check_token() {
            return self.output.push(&response(&request, Err(refusal)));
        }

        let service = Arc::clone(&self.service);
        let principal = self.credentials.principal.clone();
        self.respond_later(NO_REQUEST, async move {
            let result = coordinate(&service, &principal, &request).await;
            Ok(response(&request, result))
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
}
