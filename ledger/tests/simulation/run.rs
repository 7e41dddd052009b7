//! The main loop of a simulation: picks a random step, runs it and checks the resulting events.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, UNIX_EPOCH};

use folio_ledger::storage::Seed;
use folio_ledger::{AppendFuture, Entry, ManagedCursor, ManagedLedger};
use folio_sync::Arc;
use folio_sync::test_util::ManualClock;
use folio_sync::time::Clock;

use super::coverage::Counts;
use super::disk::Disk;
use super::event::{EventQueue, Token};
use super::model::{Handle, Model, Outcome};
use super::process::{Process, options};
use super::store_client::Rates;
use super::{FIRST_REMOTE_SEED, NAMES};

/// The number of steps in a run.
pub(crate) const STEPS: u64 = 1_000;

/// The state of the simulation of one seed.
pub(crate) struct Run {
    pub(crate) seed: Seed,
    pub(crate) clock: ManualClock,
    pub(crate) events: EventQueue,
    pub(crate) disk: Arc<Disk>,
    pub(crate) rates: Rates,
    /// How many steps in a thousand try to crash, start or shut down an owner.
    ownership_change_rate: u64,
    pub(crate) processes: Vec<Process>,
    pub(crate) started: usize,
    pub(crate) model: Model,
    /// The open managed ledgers, by index into `Model::handles`.
    pub(crate) ledgers: BTreeMap<usize, ManagedLedger<Token>>,
    pub(crate) cursors: BTreeMap<usize, ManagedCursor>,
    pub(crate) next_cursor: usize,
    /// The last property value used. Values increase, so a larger one is newer.
    pub(crate) next_value: u64,
    /// How many cursors in a thousand are durable.
    pub(crate) durable_rate: u64,
    /// The size limit of a cursor's persisted acknowledgements.
    max_cursor_bytes: usize,
    /// Read results that are not yet dropped, oldest first.
    pub(crate) held: VecDeque<Vec<Entry>>,
    pub(crate) futures: Vec<(u64, AppendFuture)>,
    pub(crate) counts: Counts,
    /// A hash of the steps and events so far.
    pub(crate) trace: u64,
    /// Whether to print every step and event.
    pub(crate) verbose: bool,
}

impl Run {
    pub(crate) fn new(seed: u64) -> Self {
        let window =
            (seed >= FIRST_REMOTE_SEED).then_some(if seed.is_multiple_of(2) { 64 << 20 } else { 500 });
        let mut seed = Seed::new(seed);
        let events = EventQueue::default();
        let rates = Rates {
            faults: [0, 10, 40, 120][usize::try_from(seed.below(4)).unwrap()],
            stuck: [0, 5, 30][usize::try_from(seed.below(3)).unwrap()],
            inline: [0, 0, 300][usize::try_from(seed.below(3)).unwrap()],
        };
        let ownership_change_rate = [2, 5, 20][usize::try_from(seed.below(3)).unwrap()];
        let clock = ManualClock::new();
        clock.set_wall(UNIX_EPOCH + Duration::from_secs(1 << 30));
        // Durable cursors retain entries even while closed, so runs with many of them trim less.
        let durable_rate = [0, 400, 800][usize::try_from(seed.below(3)).unwrap()];
        let max_cursor_bytes = if seed.happens(150) { 60 } else { 1 << 20 };
        let mut model = Model { has_size_limit: max_cursor_bytes < 100, ..Model::default() };
        model.logs.resize_with(NAMES, Default::default);
        Self {
            seed,
            clock,
            disk: Arc::new(Disk::new(&events, window)),
            events,
            rates,
            ownership_change_rate,
            processes: Vec::new(),
            started: 0,
            model,
            ledgers: BTreeMap::new(),
            cursors: BTreeMap::new(),
            next_cursor: 0,
            next_value: 0,
            durable_rate,
            max_cursor_bytes,
            held: VecDeque::new(),
            futures: Vec::new(),
            counts: Counts::default(),
            trace: 0,
            verbose: false,
        }
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.seed.below(end as u64)).unwrap()
    }

    /// Runs all steps and the final checks. Returns the coverage counts and the trace hash.
    pub(crate) fn run_to_end(mut self) -> (Counts, u64) {
        self.start();
        for step in 0..STEPS {
            if self.verbose {
                println!("step {step}");
            }
            self.step();
            self.check_events();
        }
        self.end();
        self.counts.add_many("steps", STEPS);
        (self.counts, self.trace)
    }

    /// Mixes `number` into the trace hash (FNV-1a).
    pub(crate) fn add_to_trace(&mut self, number: u64) {
        self.trace = (self.trace ^ number).wrapping_mul(0x0100_0000_01b3);
    }

    pub(crate) fn start(&mut self) {
        let id = self.started;
        self.started += 1;
        let mut options = options(&mut self.seed);
        options.max_cursor_bytes = self.max_cursor_bytes;
        let shared = (&self.disk, &self.clock, &self.events);
        let process = Process::start(id, &mut self.seed, self.rates, options, shared);
        self.processes.push(process);
    }

    fn random_process(&mut self) -> usize {
        self.below(self.processes.len())
    }

    fn step(&mut self) {
        let at = self.random_process();
        let chosen = self.below(NAMES);
        if self.seed.happens(self.ownership_change_rate) {
            return self.change_ownership(at, chosen);
        }
        let choice = self.seed.below(100);
        let times = 1 + self.seed.below(3);
        self.add_to_trace(choice);
        match choice {
            0..27 => {
                let _ran =
                    (0..times).map(|_| self.processes[at].run_worker_job(chosen)).filter(|ran| *ran).count();
            }
            27..54 => {
                let client = &self.processes[at].client;
                let _did = (0..times).map(|_| client.step(true)).filter(|did| *did).count();
            }
            54..58 => {
                let _ran = self.processes[at].background.run_next();
            }
            58..63 => self.pass_time(),
            63..75 => self.append(),
            75..94 => self.operate_on_cursor(),
            _ => self.operate_on_ledger(at, chosen),
        }
    }

    fn pass_time(&mut self) {
        let elapsed = match self.seed.below(100) {
            0..70 => Duration::from_millis(self.seed.below(500)),
            70..92 => Duration::from_millis(self.seed.below(10_000)),
            _ => {
                self.counts.add("clock: jump");
                Duration::from_secs(self.seed.below(600))
            }
        };
        self.clock.advance(elapsed);
        if self.seed.happens(50) {
            self.counts.add("clock: wall clock set back");
            let back = Duration::from_secs(self.seed.below(100_000));
            self.clock.set_wall(self.clock.wall() - back);
        }
        // Some due timers fire late.
        let mut fired = 0;
        for at in 0..self.processes.len() {
            while self.seed.happens(900) && self.processes[at].timers.fire_next() {
                fired += 1;
            }
        }
        self.counts.add_many("timers", fired);
    }

    /// Crashes an owner, starts a second one, or shuts one down.
    fn change_ownership(&mut self, at: usize, name: usize) {
        let count = self.processes.len();
        match self.seed.below(3) {
            0 => {
                self.crash(at);
                if self.processes.is_empty() {
                    self.start();
                }
            }
            1 if count < 2 => {
                self.counts.add("second owners");
                self.start();
                self.processes[count].open(name);
            }
            _ if count > 1 && self.seed.happens(300) => {
                self.counts.add("shutdowns");
                let process = self.take_process(at);
                self.shut_down(process);
            }
            _ => {}
        }
    }

    /// Removes an owner from the schedule and closes its cursors.
    pub(crate) fn take_process(&mut self, at: usize) -> Process {
        let process = self.processes.remove(at);
        let handles: Vec<_> = process.handles.iter().flatten().copied().collect();
        let is_owned = |handle: usize| handles.contains(&handle);
        self.close_cursors(is_owned);
        process
    }

    /// Crashes an owner. Its later calls do not reach the stores.
    fn crash(&mut self, at: usize) {
        self.counts.add("crashes");
        let open: u64 = self.model.handles.iter().map(|handle| handle.pending_appends).sum();
        self.counts.add_many("crashes: appends in flight", u64::from(open > 0));
        let id = self.processes[at].id;
        for handle in &mut self.model.handles {
            handle.has_crashed |= handle.process_id == id;
        }
        let process = self.take_process(at);
        process.client.crash();
        self.counts.merge(&process.client.take_counts());
        drop(process.timers.close());
        self.check_events();
        let name = self.below(NAMES);
        if let Some(ledger) = self.model.may_be_lost(name).filter(|_| self.seed.happens(100)) {
            self.counts.add("fault: empty ledger lost");
            self.disk.lose(ledger);
        }
        self.ledgers.retain(|handle, _| self.model.handles[*handle].process_id != id);
        process.cache.close();
        while process.run_one(0) {
            self.check_events_with(Some(&process));
        }
        self.check_events_with(Some(&process));
        self.held.clear();
        process.assert_no_leaks();
    }

    /// Shuts an owner down gracefully and checks that it leaks nothing.
    pub(crate) fn shut_down(&mut self, process: Process) {
        process.client.set_rates(Rates::default());
        for handle in process.handles.iter().flatten() {
            self.model.handles[*handle].is_closing = true;
        }
        for is_opening in process.opening {
            if is_opening {
                self.counts.add("shutdowns: while opening");
            }
        }
        process.start_shutdown();
        self.held.clear();
        for _ in 0..100 {
            while process.run_one(0) {
                self.check_events_with(Some(&process));
            }
            self.check_events_with(Some(&process));
            // Failed deletions are retried for a while.
            if process.timers.pending() <= 1 && process.factory.open_ledgers() == 0 {
                break;
            }
            if self.verbose {
                println!("owner {} has {} open", process.id, process.factory.open_ledgers());
                self.ledgers.values().for_each(|ledger| println!("{ledger:?} {:?}", ledger.statistics()));
            }
            let due = process.timers.next_due().unwrap_or(self.clock.now());
            self.clock.advance_to(due);
            process.timers.fire_due();
        }
        self.ledgers.retain(|handle, _| self.model.handles[*handle].process_id != process.id);
        while process.run_one(0) {}
        self.check_events_with(Some(&process));
        self.counts.merge(&process.client.take_counts());
        for handle in self.model.handles.iter().filter(|handle| handle.process_id == process.id) {
            assert_eq!(handle.pending_appends, 0, "an append is still pending after shutdown");
        }
        process.assert_no_leaks();
    }

    /// Checks that each append future is ready exactly when its append has completed.
    pub(crate) fn poll(&mut self) {
        let mut context = Context::from_waker(Waker::noop());
        for (id, mut future) in std::mem::take(&mut self.futures) {
            let append = &self.model.appends[usize::try_from(id).unwrap()];
            match Pin::new(&mut future).poll(&mut context) {
                Poll::Ready(result) => {
                    assert_eq!(append.completions, 1, "the future of append {id} is ready too early");
                    if let Outcome::Acknowledged(position) = append.outcome {
                        assert_eq!(result, Ok(position));
                    }
                }
                Poll::Pending => {
                    assert_eq!(append.completions, 0, "append {id} completed, but its future is pending");
                    self.futures.push((id, future));
                }
            }
        }
    }

    /// Returns the initial model of a managed ledger that process `process_id` opened.
    pub(crate) fn new_handle(&self, process_id: usize) -> Handle {
        let process = self.processes.iter().find(|process| process.id == process_id);
        let has_read_timeout = process.is_some_and(Process::has_read_timeout);
        let may_read_short = self.rates.faults > 0;
        Handle { has_read_timeout, may_read_short, ..Handle::default() }
    }
}
