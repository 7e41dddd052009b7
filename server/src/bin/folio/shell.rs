//! The options and the runtime that `folio produce` and `folio consume` share.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use folio_client::{Client, Error, ErrorCode};
use tokio::time::{Instant, sleep};

use crate::credentials::{Credentials, explain};
use crate::output::Failure;

/// The longest time that an option accepts, which is about a year.
const MAX_SECONDS: f64 = 32e6;

const RECONNECT_PAUSE: Duration = Duration::from_millis(200);
/// The time that each of several servers gets to answer, unless the timeout is shorter.
const TURN_TIME: Duration = Duration::from_secs(10);
const MIN_KEEP_ALIVE: Duration = Duration::from_secs(2);

/// A topic and its server.
#[derive(Debug, Args)]
#[expect(clippy::doc_markdown, reason = "the comments are help texts")]
pub(crate) struct Endpoint {
    /// The topic: NAME (in public/default), TENANT/NAMESPACE/NAME, or persistent://TENANT/NAMESPACE/NAME.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) topic: String,
    /// The server's URL: pulsar://HOST:PORT, or pulsar+ssl://HOST:PORT for TLS. For a cluster, list
    /// several brokers as in pulsar://HOST:PORT,HOST:PORT.
    #[arg(long, default_value = "pulsar://127.0.0.1:6650")]
    url: String,
    #[command(flatten)]
    credentials: Credentials,
    /// How long to wait for the server to answer.
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = parse_seconds)]
    pub(crate) timeout: Duration,
}

impl Endpoint {
    /// Returns the servers, and the full names of the topic's partitions or of the topic itself.
    pub(crate) async fn resolve(&self) -> Result<(Servers, Vec<String>), Failure> {
        let (scheme, hosts) = self.url.split_at(self.url.find("://").map_or(0, |index| index + 3));
        let timeout = if hosts.contains(',') { self.timeout.min(TURN_TIME) } else { self.timeout };
        // A silent owner is then noticed after half the timeout.
        let keep_alive = (self.timeout / 4).max(MIN_KEEP_ALIVE);
        let client = |host: &str| {
            let host = host.trim().trim_start_matches(scheme);
            Ok(self.credentials.client(&format!("{scheme}{host}"))?.timeout(timeout).keep_alive(keep_alive))
        };
        let clients = hosts.split(',').map(client).collect::<Result<_, Failure>>()?;
        let servers = Servers { clients, topic: self.topic.clone(), timeout: self.timeout };
        let partitions = servers.try_each(async |client| client.partitions(&self.topic).await).await;
        Ok((servers, partitions.map_err(|error| explain(&error))?))
    }
}

/// A client for each server in the URL.
pub(crate) struct Servers {
    clients: Vec<Client>,
    topic: String,
    timeout: Duration,
}

/// Returns `true` if `error` may mean that the topic has moved to another broker, or is about to.
pub(crate) fn may_have_moved(error: &Error) -> bool {
    matches!(
        error,
        Error::Closed
            | Error::Disconnected { .. }
            | Error::Timeout { .. }
            | Error::Server { code: ErrorCode::ServiceNotReady, .. }
    )
}

impl Servers {
    /// Sends `request` through the first server that can be reached.
    pub(crate) async fn try_each<T>(
        &self,
        request: impl AsyncFn(&Client) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut result = request(&self.clients[0]).await;
        for client in &self.clients[1..] {
            if result
                .as_ref()
                .is_err_and(|error| matches!(error, Error::Connect { .. }) || may_have_moved(error))
            {
                // A server that is down must not hide one that only asks for a retry.
                result = match (result, request(client).await) {
                    (Err(earlier), Err(Error::Connect { .. })) => Err(earlier),
                    (_, later) => later,
                };
            }
        }
        result
    }

    /// Like [`try_each`](Self::try_each), but also waits for a topic that is moving.
    pub(crate) async fn create<T>(
        &self,
        request: impl AsyncFn(&Client) -> Result<T, Error>,
    ) -> Result<T, Error> {
        match self.try_each(&request).await {
            Err(Error::Server { code: ErrorCode::ServiceNotReady, .. }) => self.reconnect(request).await,
            result => result,
        }
    }

    /// Repeats `request` until the topic has a new owner, the timeout has passed, or no server can be reached.
    pub(crate) async fn reconnect<T>(
        &self,
        request: impl AsyncFn(&Client) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let deadline = Instant::now() + self.timeout;
        loop {
            match self.try_each(&request).await {
                // The server may not have noticed yet that the previous connection is gone.
                Err(Error::Server { code: ErrorCode::ProducerBusy | ErrorCode::ConsumerBusy, .. })
                    if Instant::now() < deadline => {}
                Err(error) if may_have_moved(&error) && Instant::now() < deadline => {}
                // A lookup names a dead owner until its lease has expired.
                Err(Error::Connect { .. }) if Instant::now() < deadline && self.is_any_up().await => {}
                result => return result,
            }
            sleep(RECONNECT_PAUSE).await;
        }
    }

    async fn is_any_up(&self) -> bool {
        let answer = self.try_each(async |client| client.partitions(&self.topic).await).await;
        !matches!(answer, Err(Error::Connect { .. }))
    }
}

/// Parses a positive number of seconds, which may have a fraction.
pub(crate) fn parse_seconds(text: &str) -> Result<Duration, String> {
    match text.parse() {
        Ok(seconds) if seconds > 0.0 && seconds <= MAX_SECONDS => Ok(Duration::from_secs_f64(seconds)),
        _ => Err(format!("must be a number of seconds greater than 0 and at most {MAX_SECONDS}")),
    }
}

/// Returns the time since the Unix epoch.
pub(crate) fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Runs `command` on this thread. Does not wait for tasks that are still blocked on standard input or output.
pub(crate) fn block_on(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::begin)?;
    let result = runtime.block_on(command);
    runtime.shutdown_background();
    result
}
