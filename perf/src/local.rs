//! Runs a scenario on a broker in this process.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use folio_executor::Worker;
use folio_sync::time::SystemClock;
use tempfile::TempDir;

use crate::audience::Audience;
use crate::consumers::Around;
use crate::place::{Place, Pools};
use crate::producers::{LocalTransport, Transport};
use crate::progress::Progress;
use crate::report::Outcome;
use crate::run::{Play, RunError};
use crate::scenario::Scenario;
use crate::settings::Restarts;
use crate::target::{Statistics, Target};

/// Sets up a broker, runs `scenario` on it and shuts it down.
pub(crate) fn execute(
    scenario: &Scenario,
    stop: &AtomicBool,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<Outcome, RunError> {
    let clock = Arc::new(SystemClock::new());
    let pools = Pools::start(&scenario.settings, scenario.extra)?;
    let place = Place::open(&scenario.settings, scenario.extra.format, &pools, &clock)?;
    let around = Around::new(scenario, &clock, pools.consumer_workers().count());
    // The closure drops the producers and consumers before the broker shuts down.
    let outcome = Audience::open(&around, place.consumed_topics(), &pools).and_then(|audience| {
        let mut target = LocalBroker { pools: &pools, place: &place, audience };
        Play::new(scenario, &around, &pools.producers, &mut target)?.run(stop, on_progress)
    });
    place.end(pools).and(outcome)
}

struct LocalBroker<'a> {
    pools: &'a Pools,
    place: &'a Place,
    audience: Audience,
}

impl Target for LocalBroker<'_> {
    fn transport(&self) -> Result<Box<dyn Transport>, RunError> {
        Ok(Box::new(LocalTransport::new(self.place.source.topics.clone())))
    }

    fn start_consumers(&mut self) {
        self.audience.begin();
    }

    fn awaits_takeover(&self) -> bool {
        self.audience.awaits_takeover()
    }

    fn restart(&mut self, restarts: Restarts) {
        self.audience.restart(restarts);
    }

    fn maintain(&mut self) -> Result<(), RunError> {
        self.audience.return_to_seats()
    }

    fn statistics(&self) -> Statistics {
        let (mut reads, mut ledgers) = ((0, 0), (0, 0));
        for topic in &self.place.source.topics {
            let (cache, of) = (topic.ledger().cache().snapshot(), topic.ledger().statistics());
            reads = (reads.0 + cache.entries_hit, reads.1 + cache.storage_entries);
            ledgers = (ledgers.0 + of.created_ledgers, ledgers.1 + of.trimmed_ledgers);
        }
        let jobs = self.pools.broker.ledger.workers().iter().map(jobs_run).sum();
        Statistics { jobs, reads, ledgers, restarts: self.audience.restarts }
    }

    fn has_no_backlog(&self) -> bool {
        self.place.replication_backlog() + self.audience.backlog() == 0
    }

    fn data_folder(&self) -> Option<&Path> {
        self.place.source.folder.as_ref().map(TempDir::path)
    }
}

/// Returns the number of jobs that `worker` has run, after waiting for its current batch, which it counts at the end.
fn jobs_run(worker: &Worker) -> u64 {
    let batches = worker.batches();
    while worker.depth() != 0 && worker.batches() == batches {
        std::thread::yield_now();
    }
    worker.jobs()
}
