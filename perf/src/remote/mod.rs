//! Runs a scenario against a Pulsar-protocol server, with one connection for each producer and consumer.

mod consumers;
mod producers;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use folio_broker::PayloadFormat;
use folio_client::Client;
use folio_executor::OrderedExecutor;
use folio_sync::time::SystemClock;
use tokio::runtime::{Builder, Runtime};

use self::consumers::Consumers;
use self::producers::TcpTransport;
use crate::application::Application;
use crate::consumers::Around;
use crate::machine;
use crate::producers::Transport;
use crate::progress::Progress;
use crate::report::{Outcome, RemoteRun, Report, is_load};
use crate::run::{Play, RunError};
use crate::scenario::Scenario;
use crate::settings::Restarts;
use crate::target::{Statistics, Target};
use crate::window::steady_bounds;

/// The server and topics of a run, shared by all its connections.
struct Session {
    client: Client,
    /// The name of each topic, without its index.
    prefix: String,
    around: Arc<Around>,
    /// The first connection failure, which ends the run.
    failure: OnceLock<String>,
}

impl Session {
    fn topic(&self, index: usize) -> String {
        format!("{}-{index}", self.prefix)
    }

    /// Records that the connection of the producer or consumer `name` has failed.
    fn fail(&self, name: &str, error: &folio_client::Error) {
        self.failure.get_or_init(|| format!("{name} failed during the run: {error}"));
    }
}

fn runtime() -> Result<Runtime, RunError> {
    let built = Builder::new_current_thread().enable_all().build();
    built.map_err(|error| RunError::Server(format!("cannot start an event loop: {error}")))
}

/// Runs `scenario` against the server at `url`, which is the local process `pid` if that is given.
pub(crate) fn execute(
    scenario: &Scenario,
    url: &str,
    client: Option<Client>,
    pid: Option<u32>,
    stop: &AtomicBool,
    on_progress: &mut dyn FnMut(&Progress),
) -> Result<Outcome, RunError> {
    if let Some(why) = refusal(scenario) {
        return Err(RunError::Settings(why.to_owned()));
    }
    if let Some(pid) = pid.filter(|pid| machine::cpu_time_of(*pid).is_none()) {
        return Err(RunError::Settings(format!(
            "cannot measure the server: /proc/{pid}/stat is not readable"
        )));
    }
    let settings = &scenario.settings;
    let micros = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
    let session = Arc::new(Session {
        client: client
            .map_or_else(|| Client::new(url), Ok)
            .map_err(|error| RunError::Settings(error.to_string()))?,
        prefix: format!("persistent://public/default/folio-perf-{micros}-{}", std::process::id()),
        around: Around::new(scenario, &Arc::new(SystemClock::new()), settings.consumers.threads),
        failure: OnceLock::new(),
    });
    check_unpartitioned(&session)?;
    let consumers = Consumers::subscribe(&session)?;
    let mut server =
        Server { session: Arc::clone(&session), consumers, pid, cpu: Vec::new(), restarted_at: None };
    let pool = OrderedExecutor::builder().name("producer").threads(settings.producers.threads).build()?;
    let outcome = Play::new(scenario, &session.around, &pool, &mut server)
        .and_then(|mut play| play.run(stop, on_progress));
    // Dropping the run has stopped the producers, so no jobs remain.
    let _left = pool.join();
    let server_memory = pid.and_then(machine::peak_memory_of);
    let cleanup_error = server.consumers.finish().err();

    let mut outcome = outcome?;
    outcome.report.threads.retain(|(name, _)| is_load(name));
    let last = if settings.topics > 1 { format!(" to -{}", settings.topics - 1) } else { String::new() };
    outcome.remote = Some(RemoteRun {
        url: url.to_owned(),
        topics: session.topic(0) + &last,
        server_cpu: cpu_per_message(&outcome.report, &server.cpu),
        server_memory,
        not_applied: not_applied(scenario),
        cleanup_error,
    });
    Ok(outcome)
}

/// Returns the reason why the scenario's workload cannot be sent to a server, if there is one.
fn refusal(scenario: &Scenario) -> Option<&'static str> {
    let (settings, extra) = (&scenario.settings, scenario.extra);
    if extra.format == PayloadFormat::Raw {
        Some("`broker.format` must be entries with a URL: the protocol carries no raw payloads")
    } else if extra.replicate {
        Some("`broker.replicate` must be false with a URL: it needs two brokers in this process")
    } else if settings.producers.unread > 0 {
        Some("`producers.unread` must be 0 with a URL: producers get no feedback from consumers")
    } else if settings.consumers.watermarks.0 > 0 {
        Some("`consumers.highWatermark` must be 0 with a URL: the server limits its own write buffers")
    } else if settings.restarts.is_some() && !settings.consumers.is_durable {
        Some("`consumers.durable` must be true with a URL and restarts, which could end the subscription")
    } else {
        None
    }
}

/// Describes the settings that configure an in-process broker, and therefore have no effect.
fn not_applied(scenario: &Scenario) -> String {
    let probe = if scenario.extra.sync_probe { "syncProbe, and " } else { "" };
    let changed = scenario.changed_in("broker");
    let changed =
        if changed.is_empty() { String::new() } else { format!(" (such as {})", changed.join(", ")) };
    format!("{probe}all broker settings{changed}: the server has its own")
}

/// Checks that the server can be reached, and that it does not partition new topics.
fn check_unpartitioned(session: &Session) -> Result<(), RunError> {
    let topic = session.topic(0);
    match runtime()?.block_on(session.client.partitions(&topic)) {
        Ok(names) if names == [topic] => Ok(()),
        Ok(_) => {
            Err(RunError::Server("the server partitions new topics, which a run does not support".to_owned()))
        }
        Err(error) => Err(RunError::Server(error.to_string())),
    }
}

/// Returns the server's CPU time in nanoseconds per delivered message, given its total at each sample.
///
/// It covers the steady-state window, or all samples if the run has none.
fn cpu_per_message(report: &Report, cpu: &[Option<Duration>]) -> Option<f64> {
    let samples = &report.samples;
    let window = steady_bounds(samples, report.sending).filter(|_| report.window.is_some());
    let (first, last) = window.unwrap_or((0, samples.len().checked_sub(1)?));
    let time = (*cpu.get(last)?)?.checked_sub((*cpu.get(first)?)?)?;
    let delivered = samples[last].received.saturating_sub(samples[first].received);
    (delivered > 0).then(|| time.as_secs_f64() * 1e9 / delivered as f64)
}

struct Server {
    session: Arc<Session>,
    consumers: Consumers,
    pid: Option<u32>,
    /// The server's total CPU time at each sample of the measurement.
    cpu: Vec<Option<Duration>>,
    /// The number of messages received when consumers were last restarted.
    restarted_at: Option<u64>,
}

impl Server {
    fn received(&self) -> u64 {
        self.session.around.applications.iter().map(Application::unique).sum()
    }
}

impl Target for Server {
    fn transport(&self) -> Result<Box<dyn Transport>, RunError> {
        Ok(Box::new(TcpTransport::new(&self.session)?))
    }

    fn start_consumers(&mut self) {
        self.consumers.start();
    }

    /// Infers a takeover from the lack of deliveries since the last restart.
    fn awaits_takeover(&self) -> bool {
        self.session.around.settings.consumers.sharing.gives_all_to_one()
            && self.restarted_at == Some(self.received())
    }

    fn restart(&mut self, restarts: Restarts) {
        self.restarted_at = Some(self.received());
        self.consumers.restart(restarts);
    }

    fn maintain(&mut self) -> Result<(), RunError> {
        self.session.failure.get().map_or(Ok(()), |failure| Err(RunError::Wrong(failure.clone())))
    }

    fn statistics(&self) -> Statistics {
        Statistics { restarts: self.consumers.restarts(), ..Statistics::default() }
    }

    fn server_pid(&self) -> Option<u32> {
        self.pid
    }

    fn sample(&mut self) {
        self.cpu.push(self.pid.and_then(machine::cpu_time_of));
    }
}
