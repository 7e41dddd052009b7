//! Runs a scenario.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use folio_executor::OrderedExecutor;
use folio_sync::time::{Clock, SystemClock};
use folio_sync::{Executor, Job};

use crate::application::Application;
use crate::consumers::Around;
use crate::machine::{self, Watch};
use crate::probe::{self, SyncProbe};
use crate::producers::{Driver, Part, Watched};
use crate::progress::Progress;
use crate::report::{Outcome, Report};
use crate::scenario::Scenario;
use crate::target::Target;
use crate::timeline::Timeline;
use crate::verdict::{Delivery, Ending, Verdict};
use crate::window::{EVERY, Sample, most_backlog, steady};

/// Polling interval of the run loop. Samples are recorded less often: see [`EVERY`].
const LOOK: Duration = Duration::from_millis(5);

/// How long to wait without progress, after sending ends, before missing messages count as lost.
///
/// Applies only when the backlog is empty.
const QUIET: Duration = Duration::from_millis(500);

/// An error that prevented a run from starting or from producing a result.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// The settings are invalid, or the broker rejected them.
    #[error("{0}")]
    Settings(String),
    /// The stores or topics could not be created or closed.
    #[error("{0}")]
    Storage(String),
    /// A thread could not be spawned.
    #[error("cannot spawn a thread: {0}")]
    Thread(std::io::Error),
    /// A producer thread exited unexpectedly, a connection to the server failed during the run, or delivery
    /// failed in the stage benchmark.
    #[error("{0}")]
    Wrong(String),
    /// The server could not be reached, or refused a producer or consumer.
    #[error("{0}")]
    Server(String),
}

impl From<std::io::Error> for RunError {
    fn from(error: std::io::Error) -> Self {
        Self::Thread(error)
    }
}

/// The state of a run in progress.
pub(crate) struct Play<'a> {
    scenario: &'a Scenario,
    /// The producer threads.
    pool: &'a OrderedExecutor,
    target: &'a mut dyn Target,
    clock: &'a SystemClock,
    around: Arc<Around>,
    has_audience: bool,
    drivers: Vec<Driver>,
    watched: Arc<Watched>,
    began: Instant,
    restarted: Instant,
    /// Whether the last consumer restart was postponed to let a Failover takeover finish.
    awaited_takeover: bool,
    ending: Ending,
    /// The longest sleep of the run loop, used to detect process pauses.
    stood_still: Duration,
}

/// The samples and durations of one phase: a warm-up round or the measurement.
#[derive(Debug, Default)]
struct Seen {
    samples: Vec<Sample>,
    /// Seconds until all messages were stored. `seconds` is the time until all were delivered.
    sending: f64,
    seconds: f64,
}

impl Drop for Play<'_> {
    /// Stops any producers that are still sending.
    fn drop(&mut self) {
        self.watched.leave();
    }
}

impl<'a> Play<'a> {
    /// Creates the producers. The consumers of `target` must have subscribed already.
    pub(crate) fn new(
        scenario: &'a Scenario,
        around: &'a Arc<Around>,
        pool: &'a OrderedExecutor,
        target: &'a mut dyn Target,
    ) -> Result<Self, RunError> {
        let (settings, clock) = (&scenario.settings, &around.clock);
        let watched = Arc::new(Watched::new(settings.producers.threads));
        let threads = 0..u32::try_from(settings.producers.threads).unwrap_or(1);
        let driver = |thread| {
            Driver::new(settings, scenario.extra.format, thread, clock, target.transport()?, &watched)
        };
        let drivers = threads.map(driver).collect::<Result<_, _>>()?;
        let now = Instant::now();
        let (has_audience, ending) = (false, Ending::default());
        Ok(Self {
            scenario,
            pool,
            target,
            clock,
            around: Arc::clone(around),
            has_audience,
            drivers,
            watched,
            began: now,
            restarted: now,
            awaited_takeover: false,
            ending,
            stood_still: Duration::ZERO,
        })
    }

    /// Runs the warm-up rounds and the measurement.
    pub(crate) fn run(
        &mut self,
        stop: &AtomicBool,
        tell: &mut dyn FnMut(&Progress),
    ) -> Result<Outcome, RunError> {
        let settings = &self.scenario.settings;
        let (began_at, watch) = (SystemTime::now(), Watch::including(self.target.server_pid()));
        let rounds = settings.warm_up.rounds;
        for round in 1..=rounds {
            self.part(Some((round, rounds)), stop, tell)?;
            if self.ending != Ending::default() {
                break;
            }
            // Sleep in short steps so that a stop request interrupts the delay.
            let began = Instant::now();
            while began.elapsed() < settings.warm_up.delay && !stop.load(Ordering::Relaxed) {
                thread::sleep(LOOK);
                self.drivers.iter_mut().for_each(Driver::keep_alive);
            }
        }
        let probe_failed = |error| RunError::Storage(format!("the sync probe failed: {error}"));
        let folder = self.target.data_folder().filter(|_| self.scenario.extra.sync_probe);
        let probe = folder.map(SyncProbe::start).transpose().map_err(probe_failed)?;
        let jobs = self.target.statistics().jobs;
        let before = (jobs, self.watched.stored(), machine::cpu_time(), machine::cpu_by_thread());
        let allocations = machine::Allocations::begin(settings.allocations);
        let now = self.clock.now().as_nanos();
        for application in &self.around.applications {
            application.begin(now);
        }
        let seen =
            if self.ending == Ending::default() { self.part(None, stop, tell) } else { Ok(Seen::default()) };
        // Join the probe even if the run failed, so that its file is closed before the directory is removed.
        let probed = probe.map(SyncProbe::finish).transpose();
        let seen = seen?;
        let (syncs, probe_cpu) = probed.map_err(probe_failed)?.unzip();

        let messages = self.watched.stored() - before.1;
        let a_message = |nanos: f64| nanos / messages.max(1) as f64;
        let allocations = allocations.end().map(|count| a_message(count as f64));
        let cpu = machine::cpu_time().saturating_sub(before.2 + probe_cpu.unwrap_or_default());
        let cpu = a_message(cpu.as_secs_f64() * 1e9);
        let threads = machine::cpu_by_thread().into_iter().map(|(name, time)| {
            let time = time.saturating_sub(before.3.get(&name).copied().unwrap_or_default());
            (name, a_message(time.as_secs_f64() * 1e9))
        });
        let threads = threads.filter(|(name, nanos)| *nanos > 0.0 && name != probe::NAME).collect();
        let mut publish = Timeline::default();
        for driver in &mut self.drivers {
            publish.add(std::mem::take(&mut driver.latency));
        }
        let statistics = self.target.statistics();
        let report = Report {
            name: self.scenario.name.clone(),
            settings: settings.clone(),
            began_at,
            machine: machine::describe(),
            before: None,
            beside: watch.beside(),
            stood_still: self.stood_still,
            most_memory: machine::most_memory(),
            verdict: self.judge(),
            messages,
            seconds: seen.seconds,
            sending: seen.sending,
            window: steady(&seen.samples, seen.sending),
            most_backlog: most_backlog(&seen.samples),
            samples: seen.samples,
            cpu,
            threads,
            allocations,
            reads: statistics.reads,
            ledgers: statistics.ledgers,
            batch: messages as f64 / (statistics.jobs - before.0).max(1) as f64,
            restarts: statistics.restarts,
            publish,
            applications: self.around.applications.iter().map(Application::latency).collect(),
        };
        Ok(Outcome { report, extra: Some(self.scenario.extra), syncs, remote: None })
    }

    /// Returns the number of messages received by the slowest application.
    fn received(&self) -> u64 {
        self.around.applications.iter().map(Application::unique).min().unwrap_or(0)
    }

    /// Runs one phase until every message is delivered or lost, or the run is aborted. Returns its samples.
    fn part(
        &mut self,
        warm_up: Option<(u32, u32)>,
        stop: &AtomicBool,
        tell: &mut dyn FnMut(&Progress),
    ) -> Result<Seen, RunError> {
        let settings = &self.scenario.settings;
        let (messages, time) = match warm_up {
            Some(_) => (Some(settings.warm_up.messages), None),
            None => (settings.messages, settings.seconds),
        };
        let before = (self.watched.stored(), self.received());
        let back = self.send(messages, time, warm_up.is_none())?;
        let (began, mut seen, mut sampled) = (Instant::now(), Seen::default(), Duration::ZERO);
        let (mut last, mut quiet, mut looks) = ((0, 0), Duration::ZERO, 0_u32);
        loop {
            let before_look = Instant::now();
            thread::sleep(LOOK);
            let slept = before_look.elapsed();
            self.stood_still = self.stood_still.max(slept);
            looks += 1;
            // Collect finished drivers before reading `stored`, so that it includes their final counts.
            let mut next = back.try_recv();
            while let Ok(driver) = next {
                self.drivers.push(driver);
                next = back.try_recv();
            }
            let is_sent = self.drivers.len() == settings.producers.threads;
            if matches!(next, Err(mpsc::TryRecvError::Disconnected)) && !is_sent {
                return Err(RunError::Wrong("a producer thread exited unexpectedly".to_owned()));
            }
            let stored = self.watched.stored() - before.0;
            let received = self.received().saturating_sub(before.1);
            self.attend(stored, is_sent)?;
            let elapsed = began.elapsed();
            seen.seconds = elapsed.as_secs_f64();
            if !is_sent {
                seen.sending = seen.seconds;
            }
            // Cap the increment, so that a process pause is not mistaken for a delivery stall.
            quiet += slept.min(QUIET / 5);
            if (stored, received) != last {
                (last, quiet) = ((stored, received), Duration::ZERO);
            }
            let mut is_over = is_sent && received >= stored;
            // Messages that are neither delivered nor in the backlog are lost.
            is_over |= is_sent && quiet > QUIET && looks.is_multiple_of(20) && self.target.has_no_backlog();
            is_over |= self.give_up(quiet, looks) && is_sent;
            if elapsed >= sampled || is_over {
                sampled += EVERY;
                seen.samples.push(Sample { at: seen.seconds, stored, received });
                if warm_up.is_none() {
                    self.target.sample();
                }
                self.drivers.iter_mut().for_each(Driver::keep_alive);
                let part = |of: Option<f64>, is: f64| of.map_or(0.0, |of| is / of);
                let done = part(messages.map(|messages| messages as f64), received as f64);
                let done = done.max(part(time.map(|time| time.as_secs_f64()), seen.seconds)).min(1.0);
                tell(&Progress { warm_up, seconds: seen.seconds, stored, received, done });
            }
            if is_over {
                return Ok(seen);
            }
            if stop.load(Ordering::Relaxed) && !self.ending.stopped {
                self.ending.stopped = true;
                self.watched.halt();
            }
        }
    }

    /// Starts the drivers on the producer threads. Returns a channel that yields each one when it finishes.
    fn send(
        &mut self,
        messages: Option<u64>,
        time: Option<Duration>,
        is_measured: bool,
    ) -> Result<mpsc::Receiver<Driver>, RunError> {
        let settings = &self.scenario.settings;
        let threads = settings.producers.threads as u64;
        let (tell, back) = mpsc::channel();
        for (thread, mut driver) in (0..).zip(self.drivers.drain(..)) {
            let share = |messages: u64| messages / threads + u64::from(thread < messages % threads);
            let part = Part {
                messages: messages.map_or(u64::MAX, share),
                time: time.unwrap_or(Duration::MAX),
                rate: settings.rate.map(|rate| rate as f64 / threads as f64),
                is_measured,
            };
            let tell = tell.clone();
            let job = Job::new(move || {
                driver.run(&part);
                // The receiver is dropped only if the run has already failed.
                let _told = tell.send(driver);
            });
            let worker = usize::try_from(thread).unwrap_or(0) % self.pool.workers().len();
            self.pool.workers()[worker]
                .submit(job)
                .map_err(|_| RunError::Wrong("a producer thread exited unexpectedly".to_owned()))?;
        }
        Ok(back)
    }

    /// Starts the consumers once `consumers.after` is reached, and performs due restarts.
    fn attend(&mut self, stored: u64, is_sent: bool) -> Result<(), RunError> {
        let settings = &self.scenario.settings;
        if !self.has_audience && (stored >= settings.consumers.after || is_sent) {
            self.has_audience = true;
            self.target.start_consumers();
        }
        if let Some(restarts) = settings.restarts
            && self.restarted.elapsed() >= restarts.every
        {
            self.restarted = Instant::now();
            // If restarts stayed on schedule during a takeover delay, they could disconnect every new active
            // consumer before it receives anything.
            let was_waiting = std::mem::replace(&mut self.awaited_takeover, self.target.awaits_takeover());
            if !was_waiting && !self.awaited_takeover {
                self.target.restart(restarts);
            }
        }
        self.target.maintain()
    }

    /// Stops the producers and returns `true` if the run has stalled, timed out or run low on memory.
    fn give_up(&mut self, quiet: Duration, looks: u32) -> bool {
        let settings = &self.scenario.settings;
        self.ending.stalled |= quiet > settings.patience;
        self.ending.timed_out |= self.began.elapsed() > settings.timeout;
        self.ending.exhausted |= looks.is_multiple_of(200) && machine::is_exhausted();
        let gives_up = self.ending.stalled || self.ending.timed_out || self.ending.exhausted;
        if gives_up {
            self.watched.leave();
        }
        gives_up
    }

    fn judge(&self) -> Verdict {
        let mut sent = vec![0; self.scenario.settings.all_keys() as usize];
        for driver in &self.drivers {
            driver.note_sent(&mut sent);
        }
        let deliveries = self.around.applications.iter().map(|application| Delivery {
            unique: application.unique(),
            lost: application.lost(&sent),
            violations: application.violations(),
        });
        let (watched, trouble) = (&self.watched, &self.around.trouble);
        let count = |count: &std::sync::atomic::AtomicU64| count.load(Ordering::Relaxed);
        Verdict {
            sent: sent.iter().map(|sent| u64::from(*sent)).sum(),
            deliveries: deliveries.collect(),
            may_repeat: self.scenario.settings.restarts.is_some(),
            failed: count(&watched.failed),
            refused: count(&trouble.refused),
            closed: count(&watched.closed) + count(&trouble.closed),
            ending: self.ending,
        }
    }
}
