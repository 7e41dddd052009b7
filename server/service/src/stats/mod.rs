//! Statistics of topics and their clients.
//!
//! A producer or consumer adds only to its own meter. Its counts are added to those of its subscription
//! and topic when they are read, and when it leaves. A background task derives the rates.

mod activity;
mod ages;
mod clients;
mod closed;
mod compaction;
mod cursors;
pub mod history;
mod json;
mod metrics;
mod oversized;
mod positions;
mod registry;
mod report;
mod resources;
mod snapshot;
mod stalls;
mod storage;
mod sum;
mod traffic;

use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use folio_broker::Broker;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

use crate::topics::Topics;

pub(crate) use self::activity::Used;
pub use self::clients::{ConsumerDetails, type_name};
pub use self::closed::Totals;
pub use self::json::{JsonOptions, write_open_topics};
pub use self::metrics::write_metrics;
pub(crate) use self::positions::PositionReport;
pub use self::positions::PositionState;
pub use self::registry::{ConsumerStats, ProducerStats, Stats};
pub use self::report::Report;
pub(crate) use self::report::report;
pub use self::snapshot::{Membership, ServerSnapshot, SubscriptionSnapshot, TopicSnapshot};
pub use self::stalls::Stall;
pub use self::sum::PartitionSum;
pub use self::traffic::{Traffic, float};

/// The period over which rates are averaged.
pub const RATE_PERIOD: Duration = Duration::from_secs(5);
/// The number of rate periods between two visits of all open topics, which prune them and sample their storage.
///
/// Pulsar's dashboards divide the histograms by 60 seconds.
const PERIODS_PER_MINUTE: u64 = 12;
/// How long statistics wait for the stores, so that they are available while the stores are not.
const MAX_READ_TIME: Duration = Duration::from_secs(1);

/// Returns the time in milliseconds since the Unix epoch.
fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX)
}

/// Returns this broker's ID, which is its host and HTTP port.
fn broker_id(topics: &Topics) -> Option<String> {
    if let Some(urls) = topics.member.own_urls() {
        return urls.id().map(str::to_owned);
    }

    let address = topics.settings.http.plain.or(topics.settings.http.tls)?;
    Some(match &topics.settings.advertised_host {
        Some(host) if host.parse::<Ipv6Addr>().is_ok() => format!("[{host}]:{}", address.port()),
        Some(host) => format!("{host}:{}", address.port()),
        None => address.to_string(),
    })
}

impl Stats {
    /// Updates the rates and their history, and removes obsolete counters, until the server stops.
    pub fn run(self: Arc<Self>, topics: Arc<Topics>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (mut started, mut minute_started) = (Instant::now(), Instant::now());
            self.resources.end_period(Duration::ZERO);
            for period in 1..u64::MAX {
                self.prune_until(Instant::now() + RATE_PERIOD, || topics.brokers().collect()).await;
                let (stats, topics, elapsed) = (Arc::clone(&self), Arc::clone(&topics), started.elapsed());
                started += elapsed;
                let minute = (period % PERIODS_PER_MINUTE == 0)
                    .then(|| started - std::mem::replace(&mut minute_started, started));
                let updated = tokio::task::spawn_blocking(move || {
                    let rates = stats.update_rates(elapsed);
                    stats.resources.end_period(elapsed);
                    stats.history.sample(&topics, &stats.closed, rates);
                    if let Some(elapsed) = minute {
                        stats.update_storage(&topics.broker, elapsed);
                        stats.resources.end_minute(&topics.broker);
                        stats.prune(topics.brokers());
                    }
                });
                let _cancelled_by_shutdown = updated.await;
            }
        })
    }

    /// Waits until `deadline`, and meanwhile prunes whenever many topics have been added.
    ///
    /// The memory budget does not count the counters of unloaded topics, and thousands can be unloaded in a second.
    async fn prune_until(self: &Arc<Self>, deadline: Instant, brokers: impl Fn() -> Vec<Broker>) {
        while Instant::now() < deadline && timeout_at(deadline, self.grown.notified()).await.is_ok() {
            // The notification may be from before the last pruning ended.
            if self.has_grown() {
                let stats = Arc::clone(self);
                let brokers = brokers();
                let _cancelled_by_shutdown = tokio::task::spawn_blocking(move || stats.prune(brokers)).await;
            }
        }
    }
}
