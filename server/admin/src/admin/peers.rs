//! The route on which the brokers of a cluster call each other.

use std::sync::Weak;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use folio_service::service::peers::PEER_ROUTE;

use super::slots::Slot;
use super::{Access, Admin, Failure, Placement, Routes};

pub(super) fn add_routes(routes: &mut Routes) {
    // No token gives access: the handler checks a signature of the body instead.
    routes
        .at(PEER_ROUTE)
        .on(Placement::ThisProcess)
        .get(Access::Public, challenge)
        .post(Access::Public, answer);
}

async fn challenge(State(Admin { service, .. }): State<Admin>) -> Json<(u64, u64)> {
    Json(service.peers.challenge())
}

async fn answer(
    State(Admin { service, .. }): State<Admin>,
    Extension(slot): Extension<Weak<Slot>>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<impl IntoResponse, Failure> {
    let signature = headers.get(header::AUTHORIZATION).map_or_default(HeaderValue::as_bytes);
    service.peers.verify(signature, &body).await?;
    if let Some(slot) = slot.upgrade() {
        slot.mark_authenticated();
    }
    Ok(([(header::CONTENT_TYPE, "application/json")], service.answer_call(&body).await?))
}
