//! What one broker knows about its lease, its bundles and the other brokers.

use std::collections::BTreeMap;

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
    /// The number of times that `view` has changed.
    pub(super) generation: u64,
}

impl State {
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

    pub(super) fn owns(&self, bundle: Bundle) -> bool {
        let claim = self.session.as_ref().and_then(|session| session.claims.get(&bundle));
        claim.is_some_and(|claim| !claim.is_moving) && self.lease().is_some()
    }

    pub(super) fn is_preferred(&self, bundle: Bundle) -> bool {
        self.lease()
            .is_some_and(|lease| bundle.preferred(&self.view.members).is_some_and(|m| m.lease == lease))
    }

    /// Records a claim that was read from etcd. Returns `true` if this broker then owns its bundle.
    pub(super) fn adopt(&mut self, claim: Claim) -> bool {
        let Some(session) = self.session.as_mut().filter(|session| session.lease == claim.lease) else {
            return false;
        };
        let known = session.claims.entry(claim.bundle).or_insert(claim);
        if claim.revision > known.revision {
            *known = claim;
        }
        self.owns(claim.bundle)
    }

    /// Stops owning `bundle`, until there is a newer claim.
    pub(super) fn release(&mut self, bundle: Bundle) {
        if let Some(claim) = self.session.as_mut().and_then(|session| session.claims.get_mut(&bundle)) {
            claim.is_moving = true;
        }
    }
}
