//! What one broker knows about its lease, its bundles and the other brokers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use folio_sync::atomic::{AtomicU64, Ordering};
use tokio::time::Instant;

use super::bundle::Bundle;
use super::record::{Claim, View};
use crate::kv::LeaseId;

/// The time during which a broker holds one lease. What it owns ends with the session.
struct Session {
    lease: LeaseId,
    /// The earliest time at which etcd may end the lease.
    deadline: Instant,
    /// The newest claim that this broker has seen for each of its bundles.
    ///
    /// An entry remains after a handover, so that a reply that was delayed cannot restore the claim.
    claims: BTreeMap<Bundle, Claim>,
}

#[derive(Default)]
pub(super) struct State {
    session: Option<Session>,
    /// This broker's address, once it has started to join.
    pub(super) address: Option<String>,
    pub(super) view: View,
    /// The owner of each pinned bundle, and when this broker first saw that.
    pinned: BTreeMap<Bundle, (LeaseId, Instant)>,
    /// The number of times that `view` or `pinned` has changed.
    pub(super) generation: u64,
    /// The number of claims that this process has adopted, which its metadata store reports.
    takeovers: Arc<AtomicU64>,
}

impl State {
    pub(super) fn new(takeovers: Arc<AtomicU64>) -> Self {
        Self { takeovers, ..Self::default() }
    }

    pub(super) fn start_session(&mut self, lease: LeaseId, deadline: Instant, view: View) {
        self.session = Some(Session { lease, deadline, claims: BTreeMap::new() });
        self.set_view(view);
    }

    pub(super) fn end_session(&mut self) {
        self.session = None;
    }

    pub(super) fn set_view(&mut self, view: View) {
        self.generation += u64::from(view != self.view);
        self.view = view;
    }

    pub(super) fn set_deadline(&mut self, deadline: Instant) {
        if let Some(session) = &mut self.session {
            session.deadline = deadline;
        }
    }

    /// Returns this broker's lease, unless it may have expired.
    pub(super) fn lease(&self) -> Option<LeaseId> {
        self.session.as_ref().filter(|session| Instant::now() < session.deadline).map(|session| session.lease)
    }

    /// Returns this broker's claim on `bundle`, unless it is moving or may have expired.
    pub(super) fn claim(&self, bundle: Bundle) -> Option<Claim> {
        let claim = self.session.as_ref()?.claims.get(&bundle)?;
        self.lease().and(Some(*claim)).filter(|claim| !claim.record.is_moving)
    }

    pub(super) fn owns(&self, bundle: Bundle) -> bool {
        self.claim(bundle).is_some()
    }

    /// Returns `true` if `bundle` was transferred to this broker, or else if its hash prefers this one.
    pub(super) fn is_preferred(&self, bundle: Bundle) -> bool {
        let pinned = self.pinned.get(&bundle).map(|(lease, _)| *lease);
        let preferred = pinned.or_else(|| Some(bundle.preferred(&self.view.members)?.lease));
        self.lease().is_some_and(|lease| preferred == Some(lease))
    }

    /// Returns how long ago `bundle` was transferred, if it was.
    pub(super) fn pinned_for(&self, bundle: Bundle) -> Option<Duration> {
        self.pinned.get(&bundle).map(|(_, since)| since.elapsed())
    }

    /// Records which of all `claims` are pinned.
    pub(super) fn set_pinned(&mut self, claims: &BTreeMap<Bundle, Claim>) {
        let pinned = claims.values().filter(|claim| claim.record.is_pinned).map(|claim| {
            let known = self.pinned.get(&claim.bundle).copied().filter(|(lease, _)| *lease == claim.lease);
            (claim.bundle, known.unwrap_or((claim.lease, Instant::now())))
        });
        let pinned = pinned.collect();
        self.generation += u64::from(pinned != self.pinned);
        self.pinned = pinned;
    }

    /// Records a claim that was read from etcd. Returns `true` if this broker then owns its bundle.
    pub(super) fn adopt(&mut self, claim: Claim) -> bool {
        let Some(session) = self.session.as_mut().filter(|session| session.lease == claim.lease) else {
            return false;
        };
        if session.claims.get(&claim.bundle).is_none_or(|known| claim.revision > known.revision) {
            session.claims.insert(claim.bundle, claim);
            // Relaxed: see `EtcdMetadata::takeovers`.
            self.takeovers.fetch_add(1, Ordering::Relaxed);
        }
        self.owns(claim.bundle)
    }

    /// Stops owning `bundle`, until there is a newer claim.
    pub(super) fn release(&mut self, bundle: Bundle) {
        if let Some(claim) = self.session.as_mut().and_then(|session| session.claims.get_mut(&bundle)) {
            claim.record.is_moving = true;
        }
    }
}
