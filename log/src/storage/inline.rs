//! The scopes in which a thread runs the jobs of a managed ledger's idle workers.
//!
//! Without `folio-ledger` there are no such workers, so no scope is ever active and their pool is not built.

#[cfg(feature = "unstable-ledger")]
pub(super) use folio_executor::inline::{defer, is_active, scope};

#[cfg(not(feature = "unstable-ledger"))]
pub(super) fn scope<R>(_has_time: impl FnMut() -> bool, body: impl FnOnce() -> R) -> R {
    body()
}

#[cfg(not(feature = "unstable-ledger"))]
pub(super) fn is_active() -> bool {
    false
}

/// Drops `job`, as always outside a scope.
#[cfg(not(feature = "unstable-ledger"))]
pub(super) fn defer(job: folio_sync::Job) {
    drop(job);
}
