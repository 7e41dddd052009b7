//! The route from which `folio backup` reads a snapshot of the store.
//!
//! Each request is short and has a small response, so a slow client holds neither a thread nor a shutdown up.

use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio_broker::BackupError;

use super::{Access, Admin, Failure, Routes};

pub(super) fn add_routes(routes: &mut Routes) {
    routes.at("/admin/v2/backup").post(Access::Superuser, answer);
}

/// Passes a request to the store. It is in Base64, because the bodies of all routes are text.
async fn answer(State(admin): State<Admin>, body: Bytes) -> Result<Vec<u8>, Failure> {
    if !admin.service.member.is_single() {
        let reason = "this broker belongs to a cluster, which is backed up by copying its bucket; see \
                      docs/server/recovery.md";
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
    }
    let request = STANDARD
        .decode(body)
        .map_err(|_| Failure::new(StatusCode::BAD_REQUEST, "the body must be a request of `folio backup`"))?;

    let factory = admin.service.topics.broker.ledger_factory().clone();
    let answered = tokio::task::spawn_blocking(move || factory.backup_source()?.answer(&request)).await;
    match answered.map_err(|error| Failure::new(StatusCode::SERVICE_UNAVAILABLE, error))? {
        Ok(response) => Ok(response),
        Err(error @ BackupError::InProgress) => Err(Failure::new(StatusCode::CONFLICT, error)),
        Err(error) => Err(Failure::new(StatusCode::PRECONDITION_FAILED, error)),
    }
}
