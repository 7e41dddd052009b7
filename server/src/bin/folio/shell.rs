//! The options and the runtime that `folio produce` and `folio consume` share.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use folio_client::Client;

use crate::credentials::{Credentials, explain};
use crate::output::Failure;

/// The longest time that an option accepts, which is about a year.
const MAX_SECONDS: f64 = 32e6;

/// A topic and its server.
#[derive(Debug, Args)]
#[expect(clippy::doc_markdown, reason = "the comments are help texts")]
pub(crate) struct Endpoint {
    /// The topic: NAME (in public/default), TENANT/NAMESPACE/NAME, or persistent://TENANT/NAMESPACE/NAME.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) topic: String,
    /// The server's URL: pulsar://HOST:PORT, or pulsar+ssl://HOST:PORT for TLS.
    #[arg(long, default_value = "pulsar://127.0.0.1:6650")]
    url: String,
    #[command(flatten)]
    credentials: Credentials,
    /// How long to wait for the server to answer.
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = parse_seconds)]
    pub(crate) timeout: Duration,
}

impl Endpoint {
    /// Returns a client, and the full names of the topic's partitions or of the topic itself.
    pub(crate) async fn resolve(&self) -> Result<(Client, Vec<String>), Failure> {
        let client = self.credentials.client(&self.url)?.timeout(self.timeout);
        let partitions = client.partitions(&self.topic).await.map_err(|error| explain(&error))?;
        Ok((client, partitions))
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
