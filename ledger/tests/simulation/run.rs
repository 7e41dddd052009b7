//! One run: a seed decides what is done next, and the model looks at what comes of it.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, UNIX_EPOCH};

use folio_ledger::storage::Seed;
use folio_ledger::{AppendFuture, Entry, ManagedCursor, ManagedLedger};
use folio_sync::Arc;
use folio_sync::test_util::ManualClock;
use folio_sync::time::Clock;

use super::counts::Counts;
use super::disk::Disk;
use super::event::{Mail, Token};
use super::model::{Fate, Handle, Model};
use super::process::{Process, options};
use super::session::Rates;
use super::{FIRST_REMOTE_SEED, NAMES};

/// How many steps a run has before it ends.
pub(crate) const STEPS: u64 = 1_000;

/// A run.
pub(crate) struct Run {
    pub(crate) seed: Seed,
    pub(crate) clock: ManualClock,
    pub(crate) mail: Mail,
    pub(crate) disk: Arc<Disk>,
    pub(crate) rates: Rates,
    /// How often an owner dies or another one comes, in a thousand steps.
    upheavals: u64,
    pub(crate) processes: Vec<Process>,
    pub(crate) started: usize,
    pub(crate) model: Model,
    /// By the number of the handle.
    pub(crate) ledgers: BTreeMap<usize, ManagedLedger<Token>>,
    pub(crate) cursors: BTreeMap<usize, ManagedCursor>,
    pub(crate) next_cursor: usize,
    /// The last value of properties.
    pub(crate) next_value: u64,
    /// How many of a thousand cursors are durable.
    pub(crate) durable: u64,
    /// How much there may be of what a cursor has deleted.
    max_cursor_bytes: usize,
    /// What readers have in hand, and since which step.
    pub(crate) held: VecDeque<Vec<Entry>>,
    pub(crate) futures: Vec<(u64, AppendFuture)>,
    pub(crate) counts: Counts,
    /// Of all that happened.
    pub(crate) trace: u64,
    /// Tells what happens.
    pub(crate) talks: bool,
}

impl Run {
    pub(crate) fn new(seed: u64) -> Self {
        let window =
            (seed >= FIRST_REMOTE_SEED).then_some(if seed.is_multiple_of(2) { 64 << 20 } else { 500 });
        let mut seed = Seed::new(seed);
        let mail = Mail::default();
        let rates = Rates {
            faults: [0, 10, 40, 120][usize::try_from(seed.below(4)).unwrap()],
            stuck: [0, 5, 30][usize::try_from(seed.below(3)).unwrap()],
            at_once: [0, 0, 300][usize::try_from(seed.below(3)).unwrap()],
        };
        let upheavals = [2, 5, 20][usize::try_from(seed.below(3)).unwrap()];
        let clock = ManualClock::new();
        clock.set_wall(UNIX_EPOCH + Duration::from_secs(1 << 30));
        // Those that nobody reads by hold what they need: there is less to trim.
        let durable = [0, 400, 800][usize::try_from(seed.below(3)).unwrap()];
        let max_cursor_bytes = if seed.happens(150) { 60 } else { 1 << 20 };
        let mut model = Model { is_limited: max_cursor_bytes < 100, ..Model::default() };
        model.logs.resize_with(NAMES, Default::default);
        Self {
            seed,
            clock,
            disk: Arc::new(Disk::new(&mail, window)),
            mail,
            rates,
            upheavals,
            processes: Vec::new(),
            started: 0,
            model,
            ledgers: BTreeMap::new(),
            cursors: BTreeMap::new(),
            next_cursor: 0,
            next_value: 0,
            durable,
            max_cursor_bytes,
            held: VecDeque::new(),
            futures: Vec::new(),
            counts: Counts::default(),
            trace: 0,
            talks: false,
        }
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.seed.below(end as u64)).unwrap()
    }

    /// Runs all of it.
    pub(crate) fn all(mut self) -> (Counts, u64) {
        self.start();
        for step in 0..STEPS {
            if self.talks {
                println!("step {step}");
            }
            self.step();
            self.look();
        }
        self.end();
        self.counts.add_many("steps", STEPS);
        (self.counts, self.trace)
    }

    /// FNV-1a, of numbers.
    pub(crate) fn note(&mut self, number: u64) {
        self.trace = (self.trace ^ number).wrapping_mul(0x0100_0000_01b3);
    }

    pub(crate) fn start(&mut self) {
        let no = self.started;
        self.started += 1;
        let mut options = options(&mut self.seed);
        options.max_cursor_bytes = self.max_cursor_bytes;
        let around = (&self.disk, &self.clock, &self.mail);
        let process = Process::start(no, &mut self.seed, self.rates, options, around);
        self.processes.push(process);
    }

    fn process(&mut self) -> usize {
        self.below(self.processes.len())
    }

    fn step(&mut self) {
        let at = self.process();
        let chosen = self.below(NAMES);
        if self.seed.happens(self.upheavals) {
            return self.upheaval(at, chosen);
        }
        let dice = self.seed.below(100);
        let times = 1 + self.seed.below(3);
        self.note(dice);
        match dice {
            0..27 => {
                let _ran = (0..times).map(|_| self.processes[at].work(chosen)).filter(|ran| *ran).count();
            }
            27..54 => {
                let session = &self.processes[at].session;
                let _did = (0..times).map(|_| session.step(true)).filter(|did| *did).count();
            }
            54..58 => {
                let _ran = self.processes[at].beside.run_next();
            }
            58..63 => self.pass_time(),
            63..75 => self.append(),
            75..94 => self.use_reader(),
            _ => self.control(at, chosen),
        }
    }

    fn pass_time(&mut self) {
        let by = match self.seed.below(100) {
            0..70 => Duration::from_millis(self.seed.below(500)),
            70..92 => Duration::from_millis(self.seed.below(10_000)),
            _ => {
                self.counts.add("clock: jump");
                Duration::from_secs(self.seed.below(600))
            }
        };
        self.clock.advance(by);
        if self.seed.happens(50) {
            self.counts.add("clock: wall back");
            let back = Duration::from_secs(self.seed.below(100_000));
            self.clock.set_wall(self.clock.wall() - back);
        }
        // Late, sometimes.
        let mut fired = 0;
        for at in 0..self.processes.len() {
            while self.seed.happens(900) && self.processes[at].timers.fire_next() {
                fired += 1;
            }
        }
        self.counts.add_many("timers", fired);
    }

    /// Something great: an owner dies, or another one comes.
    fn upheaval(&mut self, at: usize, name: usize) {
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

    /// Takes an owner out: what is open there is not used any more.
    pub(crate) fn take_process(&mut self, at: usize) -> Process {
        let process = self.processes.remove(at);
        let handles: Vec<_> = process.handles.iter().flatten().copied().collect();
        let of = |handle: usize| handles.contains(&handle);
        self.close_cursors(of);
        process
    }

    /// An owner dies: nothing of it reaches the stores any more.
    fn crash(&mut self, at: usize) {
        self.counts.add("crashes");
        let open: u64 = self.model.handles.iter().map(|handle| handle.open).sum();
        self.counts.add_many("crashes: appends in flight", u64::from(open > 0));
        let no = self.processes[at].no;
        for handle in &mut self.model.handles {
            handle.is_dead |= handle.by == no;
        }
        let process = self.take_process(at);
        process.session.crash();
        self.counts.merge(&process.session.take_counts());
        drop(process.timers.close());
        self.look();
        let name = self.below(NAMES);
        if let Some(ledger) = self.model.may_be_lost(name).filter(|_| self.seed.happens(100)) {
            self.counts.add("fault: empty ledger lost");
            self.disk.lose(ledger);
        }
        self.ledgers.retain(|handle, _| self.model.handles[*handle].by != no);
        process.cache.close();
        while process.one(0) {
            self.look_of(Some(&process));
        }
        self.look_of(Some(&process));
        self.held.clear();
        process.check_gone();
    }

    /// An owner is shut in order, and gives everything back.
    pub(crate) fn shut_down(&mut self, process: Process) {
        process.session.set_rates(Rates::default());
        for handle in process.handles.iter().flatten() {
            self.model.handles[*handle].is_ending = true;
        }
        for name in 0..NAMES {
            if process.opening[name] {
                self.counts.add("shutdowns: while opening");
            }
        }
        process.shut();
        self.held.clear();
        for _ in 0..100 {
            while process.one(0) {
                self.look_of(Some(&process));
            }
            self.look_of(Some(&process));
            // Deletions are tried again for some time.
            if process.timers.pending() <= 1 && process.factory.open_ledgers() == 0 {
                break;
            }
            if self.talks {
                println!("owner {} has {} open", process.no, process.factory.open_ledgers());
                self.ledgers.values().for_each(|ledger| println!("{ledger:?} {:?}", ledger.statistics()));
            }
            let due = process.timers.next_due().unwrap_or(self.clock.now());
            self.clock.advance_to(due);
            process.timers.fire_due();
        }
        self.ledgers.retain(|handle, _| self.model.handles[*handle].by != process.no);
        while process.one(0) {}
        self.look_of(Some(&process));
        self.counts.merge(&process.session.take_counts());
        for handle in self.model.handles.iter().filter(|handle| handle.by == process.no) {
            assert_eq!(handle.open, 0, "all appends of a ledger that is closed are told");
        }
        process.check_gone();
    }

    /// Holds the futures against what was told.
    pub(crate) fn poll(&mut self) {
        let mut context = Context::from_waker(Waker::noop());
        for (id, mut future) in std::mem::take(&mut self.futures) {
            let append = &self.model.appends[usize::try_from(id).unwrap()];
            match Pin::new(&mut future).poll(&mut context) {
                Poll::Ready(result) => {
                    assert_eq!(append.told, 1, "append {id} is ready, and told");
                    if let Fate::Acknowledged(position) = append.fate {
                        assert_eq!(result, Ok(position));
                    }
                }
                Poll::Pending => {
                    assert_eq!(append.told, 0, "append {id} is told, and not ready");
                    self.futures.push((id, future));
                }
            }
        }
    }

    /// A new handle for the model.
    pub(crate) fn handle_of(&self, by: usize) -> Handle {
        let process = self.processes.iter().find(|process| process.no == by);
        let has_read_timeout = process.is_some_and(Process::has_read_timeout);
        let may_read_short = self.rates.faults > 0;
        Handle { has_read_timeout, may_read_short, ..Handle::default() }
    }
}
