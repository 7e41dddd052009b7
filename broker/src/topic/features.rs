//! The parts of a topic that are created on first use.

use folio_sync::{Mutex, OnceLock};

use super::replication::{InboundStreams, Remotes};
use super::transactions::Transactions;
use crate::compact::Compactor;
use crate::memory::Charge;
use crate::util::StdArc;

/// The parts share one allocation, so that a topic which uses none stores only a pointer.
pub(super) struct Features(OnceLock<Box<Slots>>);

pub(super) struct Slots {
    /// The streams that are replicated to the topic.
    pub(super) inbound: OnceLock<Box<InboundStreams>>,
    /// The remotes that the topic is copied to.
    pub(super) remotes: OnceLock<StdArc<Remotes>>,
    pub(super) compactor: OnceLock<StdArc<Compactor>>,
    pub(super) transactions: OnceLock<Transactions>,
    /// The memory of a long list of ledgers.
    pub(super) ledger_charge: OnceLock<Mutex<Charge>>,
}

impl Features {
    pub(super) fn new() -> Self {
        Self(OnceLock::new())
    }

    pub(super) fn has_slots(&self) -> bool {
        self.0.get().is_some()
    }

    /// Returns the slots, and allocates them if necessary.
    pub(super) fn slots(&self) -> &Slots {
        self.0.get_or_init(|| {
            Box::new(Slots {
                inbound: OnceLock::new(),
                remotes: OnceLock::new(),
                compactor: OnceLock::new(),
                transactions: OnceLock::new(),
                ledger_charge: OnceLock::new(),
            })
        })
    }

    pub(super) fn inbound(&self) -> Option<&InboundStreams> {
        self.0.get()?.inbound.get().map(|inbound| &**inbound)
    }

    pub(super) fn remotes(&self) -> Option<&StdArc<Remotes>> {
        self.0.get()?.remotes.get()
    }

    pub(super) fn compactor(&self) -> Option<&StdArc<Compactor>> {
        self.0.get()?.compactor.get()
    }

    pub(super) fn transactions(&self) -> Option<&Transactions> {
        self.0.get()?.transactions.get()
    }
}
