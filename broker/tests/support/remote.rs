//! A broker on stores like a cluster's, which have outages on demand.

use std::time::Duration;

use folio_broker::{Broker, BrokerOptions, BrokerParts, Dispatchers, Topic, TopicOptions};
use folio_ledger::storage::{Capabilities, LogStorage, MemoryStorage, MetadataLimits, StoreError};
use folio_ledger::unstable::{Fault, FaultyStores, Op};
use folio_ledger::{FactoryParts, LedgerFactory, LedgerOptions, Workers};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::{Executor, arc_dyn};
use folio_test_support::forward_log_storage;

use super::cache_manager;
use super::node::watch;

/// The size of the append window, in bytes.
pub(crate) const WINDOW: usize = 64 << 10;

const READS: &[Op] = &[Op::Read, Op::LastConfirmed, Op::List, Op::Get, Op::ListKeys];
/// The writes other than appends.
const WRITES: &[Op] = &[Op::Create, Op::Close, Op::Recover, Op::Delete, Op::Commit];

/// How the stores fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outage {
    /// Appends get no answer until the outage ends.
    HeldAppends,
    /// Appends are rejected as `Busy`.
    BusyAppends,
    /// Appends work, but other writes answer `Dropped` and reads `ReadFailed`.
    Requests,
    /// Like `Requests`, but the writes are applied.
    LostReplies,
    /// Both `HeldAppends` and `Requests`.
    Total,
}

impl Outage {
    pub(crate) const ALL: [Self; 5] =
        [Self::HeldAppends, Self::BusyAppends, Self::Requests, Self::LostReplies, Self::Total];

    /// Starts the outage, which lasts until [`FaultyStores::heal`].
    pub(crate) fn start(self, stores: &FaultyStores) {
        match self {
            Self::HeldAppends => stores.inject_always(&[Op::Append], &Fault::Stall),
            Self::BusyAppends => stores.inject_always(&[Op::Append], &Fault::Fail(StoreError::Busy)),
            Self::Requests => {
                stores.inject_always(READS, &Fault::Fail(StoreError::ReadFailed("outage".to_owned())));
                stores.inject_always(WRITES, &Fault::Fail(StoreError::Dropped));
            }
            Self::LostReplies => {
                Self::Requests.start(stores);
                stores.inject_always(WRITES, &Fault::ApplyThenFail(StoreError::Dropped));
            }
            Self::Total => {
                Self::HeldAppends.start(stores);
                Self::Requests.start(stores);
            }
        }
    }
}

/// An in-memory log with an append window of [`WINDOW`] bytes.
struct WindowedLog(MemoryStorage);

impl LogStorage for WindowedLog {
    forward_log_storage!(self.0 => create, append, read, last_confirmed, close, recover, delete, list);

    fn capabilities(&self) -> Capabilities {
        self.0.capabilities().with_append_window(usize::MAX, WINDOW)
    }
}

pub(crate) fn remote_stores() -> FaultyStores {
    FaultyStores::new(WindowedLog(MemoryStorage::new()), Some(MetadataLimits::MIN))
}

/// Returns stores that have no byte window, like a local disk.
pub(crate) fn local_stores() -> FaultyStores {
    FaultyStores::new(MemoryStorage::new(), Some(MetadataLimits::MIN))
}

/// A broker whose executor and clock the test steps.
pub(crate) struct RemoteBroker {
    pub(crate) broker: Broker,
    pub(crate) stores: FaultyStores,
    executor: ManualExecutor,
    timers: ManualTimers,
}

impl RemoteBroker {
    pub(crate) fn new(stores: &FaultyStores, mut topic: TopicOptions) -> Self {
        let (executor, clock) = (ManualExecutor::new(), ManualClock::new());
        topic.ledger.overflow = Some(arc_dyn!(executor.clone() => dyn Executor));
        let (timers, cache, workers) =
            (ManualTimers::new(&clock), cache_manager(&clock, 0), Workers::one(executor.clone()));
        let parts = FactoryParts::new(stores.clone(), stores.clone(), &cache, timers.clone(), workers);
        let factory = LedgerFactory::new(LedgerOptions::default(), parts).expect("the options are valid");
        let options =
            BrokerOptions { topic, ..BrokerOptions::default() }.tuned_for_log(&stores.capabilities());
        let parts = BrokerParts::new(&factory, Dispatchers::one(executor.clone()), timers.clone(), clock);
        let broker = Broker::new(options, parts).expect("the options are valid");
        Self { broker, stores: stores.clone(), executor, timers }
    }

    /// Runs the executor until it is idle.
    #[track_caller]
    pub(crate) fn run(&self) {
        assert!((0..100_000).any(|_| !self.executor.run_next()), "the broker spins");
    }

    /// Lets `seconds` pass in steps of 100 ms.
    #[track_caller]
    pub(crate) fn wait(&self, seconds: u64) {
        self.run();
        for _ in 0..seconds * 10 {
            self.timers.advance(Duration::from_millis(100));
            self.run();
        }
    }

    #[track_caller]
    pub(crate) fn topic(&self) -> Topic {
        let opened = watch(self.broker.topic("orders"));
        self.run();
        opened.result().expect("the topic opens")
    }
}

impl Drop for RemoteBroker {
    fn drop(&mut self) {
        self.stores.heal();
        drop(self.timers.close());
        while let Some(job) = self.executor.take_next() {
            drop(job);
        }
    }
}
