//! `folio consume`.

mod chunks;
mod decode;
mod format;

use std::future::poll_fn;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use folio::cli::Escaped;
use folio_client::{
    Client, Consumer, ConsumerBuilder, Delivery, Error, InitialPosition, MessageId, SubscriptionType,
};
use tokio::time::{sleep, timeout};

use self::decode::{Acknowledgement, Decoder, Output};
use crate::output::Failure;
use crate::shell::{self, Endpoint, Servers, may_have_moved, parse_seconds};

/// Help text that lists the exit codes.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0  the count was reached, the output was closed, or without a count, the command was idle or interrupted
  1  the count was not reached, a message could not be decoded, or the server was lost
  2  the command could not start or could not write its output";

/// The permits of a partition until the size of its messages is known.
const FIRST_PERMITS: u32 = 4;
/// The limits on prefetching: messages for each partition, and bytes for all together.
const MAX_PERMITS: u32 = 1_000;
const PREFETCH_BYTES: usize = 32 << 20;
/// The size of the output buffer, and of the payloads after which no more entries are added to a write.
const WRITE_BYTES: usize = 64 << 10;
/// How often the stop flag is checked, and how long a write may still take once it is set.
const STOP_POLL: Duration = Duration::from_millis(50);
const STOP_GRACE: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct Consume {
    #[command(flatten)]
    endpoint: Endpoint,
    /// Use this durable subscription, creating it if needed. By default, a temporary one is used.
    #[arg(long, short, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    subscription: Option<String>,
    /// The subscription's type.
    #[arg(long = "type", short = 't', value_name = "TYPE", default_value = "exclusive", ignore_case = true)]
    kind: Type,
    /// Where a new subscription starts. An existing one continues where it stopped.
    #[arg(long, value_name = "POSITION", default_value = "latest", ignore_case = true)]
    from: Start,
    /// Exit after this many messages.
    #[arg(long, short = 'n', value_name = "N")]
    count: Option<u64>,
    /// Exit when no message has arrived for this long.
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    idle_timeout: Option<Duration>,
    /// Print each message as a line of JSON, with its ID, key and properties.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Type {
    Exclusive,
    Failover,
    Shared,
    #[value(alias = "key_shared")]
    KeyShared,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Start {
    Earliest,
    Latest,
}

impl Consume {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let stop = crate::perf::stop()?;
        shell::block_on(async {
            let name = format!("folio-consume-{}-{}", shell::unix_time().as_micros(), std::process::id());
            let (servers, partitions) = tokio::select! {
                subscribed = self.subscribe_all(&name) => subscribed?,
                () = stopped(&stop) => return Err(Failure::begin("interrupted while connecting")),
            };
            let mut reader =
                Reader { options: &self, stop: &stop, servers, name, partitions, next: 0, printed: 0 };
            let result = reader.read().await;
            let closed = reader.close().await;
            result.and(closed)
        })
    }

    async fn subscribe_all(&self, name: &str) -> Result<(Servers, Vec<Partition>), Failure> {
        let ((servers, topics), mut partitions) = (self.endpoint.resolve().await?, Vec::new());
        for topic in topics {
            let subscribed =
                servers.create(async |client| self.subscribe(client, &topic, name, None).await).await;
            let (consumer, received) = subscribed
                .map_err(|error| Failure::Begin(format!("cannot subscribe to {topic}: {error}")))?;
            let decoder = Decoder::new(topic);
            partitions.push(Partition {
                consumer,
                decoder,
                queue: Vec::new(),
                permits: 0,
                message_bytes: 0,
                received,
                failure: None,
            });
        }
        Ok((servers, partitions))
    }

    /// Creates the consumer `name`. For a temporary subscription, also returns the entry `after` which it starts.
    async fn subscribe(
        &self,
        client: &Client,
        topic: &str,
        name: &str,
        after: Option<MessageId>,
    ) -> Result<(Consumer, Option<MessageId>), Error> {
        let subscription_type = match self.kind {
            Type::Exclusive => SubscriptionType::Exclusive,
            Type::Failover => SubscriptionType::Failover,
            Type::Shared => SubscriptionType::Shared,
            Type::KeyShared => SubscriptionType::KeyShared,
        };
        let position = match self.from {
            Start::Earliest => InitialPosition::Earliest,
            Start::Latest => InitialPosition::Latest,
        };
        let builder = client
            .consumer(topic, self.subscription.as_deref().unwrap_or(name))
            .name(name)
            .subscription_type(subscription_type)
            .initial_position(position)
            .durable(self.subscription.is_some());
        let mut consumer = after.into_iter().fold(builder, ConsumerBuilder::start_after).subscribe().await?;
        if after.is_some() || self.subscription.is_some() || topic.starts_with("non-persistent:") {
            return Ok((consumer, after));
        }
        // A server that cannot tell still delivers. The command then fails if the topic moves.
        let position = match consumer.position().await {
            Err(Error::Server { .. }) => None,
            position => position?,
        };
        Ok((consumer, position))
    }

    /// Returns `true` if a new consumer can continue where that of `partition` has stopped.
    fn can_resume(&self, partition: &Partition) -> bool {
        // The other types deliver delayed messages out of order.
        let is_in_order = matches!(self.kind, Type::Exclusive | Type::Failover);
        self.subscription.is_some()
            || partition.decoder.topic.starts_with("non-persistent:")
            || is_in_order && partition.received.is_some()
    }
}

/// Completes once `stop` is set.
async fn stopped(stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        sleep(STOP_POLL).await;
    }
}

/// The consumer of one partition, or of a non-partitioned topic.
struct Partition {
    consumer: Consumer,
    decoder: Decoder,
    /// The entries that have arrived and have not been printed yet.
    queue: Vec<Delivery>,
    /// The permits granted, less those of the processed entries. A large batch makes it negative.
    permits: i64,
    /// The largest size per message of the entries so far, or 0 before the first.
    message_bytes: usize,
    /// The entry after which a temporary subscription continues.
    received: Option<MessageId>,
    /// Why the consumer has stopped, until it is replaced.
    failure: Option<Error>,
}

impl Partition {
    /// Tops the permits up to at most `messages` and about `bytes`, once half of them are used.
    fn grant_permits(&mut self, messages: u64, bytes: usize) {
        let fitting =
            bytes.checked_div(self.message_bytes).map_or(FIRST_PERMITS.into(), |count| count as u64);
        let target = fitting.clamp(1, MAX_PERMITS.into()).min(messages).cast_signed();
        if self.permits <= target / 2 {
            self.consumer.flow(u32::try_from(target - self.permits).unwrap_or(u32::MAX));
            self.permits = target;
        }
    }

    /// Decodes queued entries into `output` until it is full. Stops at an entry that cannot be decoded.
    fn decode_queued(&mut self, output: &mut Output) -> Result<(), String> {
        let mut taken = 0;
        while taken < self.queue.len() && output.room > 0 && output.bytes < WRITE_BYTES {
            let delivery = &self.queue[taken];
            self.decoder.decode(delivery, output)?;
            let permits = delivery.permits();
            self.permits -= i64::from(permits);
            self.message_bytes = self.message_bytes.max(delivery.entry.len().div_ceil(permits as usize));
            taken += 1;
        }
        self.queue.drain(..taken);
        Ok(())
    }

    fn acknowledge(&mut self, Acknowledgement { entries, partial }: Acknowledgement) {
        self.consumer.acknowledge(&entries);
        if let Some((id, size, ack_set)) = partial {
            self.consumer.acknowledge_batch_indexes(id, size, &ack_set);
        }
    }
}

struct Reader<'a> {
    options: &'a Consume,
    stop: &'a AtomicBool,
    servers: Servers,
    /// The name of the consumers, and of a temporary subscription.
    name: String,
    partitions: Vec<Partition>,
    /// The index of the partition that is printed next if it has entries.
    next: usize,
    printed: u64,
}

impl Reader<'_> {
    /// Prints and acknowledges messages until the count is reached or the command must stop.
    async fn read(&mut self) -> Result<(), Failure> {
        let idle_timeout = self.options.idle_timeout.unwrap_or(Duration::MAX);
        let mut failure = None;
        loop {
            let room = self.options.count.map_or(u64::MAX, |count| count - self.printed);
            if room == 0 {
                return Ok(());
            }
            if self.stop.load(Ordering::Relaxed) {
                return self.end_early("interrupted");
            }
            if failure.is_none() {
                let stop = self.stop;
                tokio::select! {
                    result = self.reconnect() => failure = result.err(),
                    () = stopped(stop) => continue,
                }
            }
            let count = self.partitions.len();
            for partition in &mut self.partitions {
                partition.grant_permits(room, PREFETCH_BYTES / count);
            }
            let mut order = (self.next..count).chain(0..self.next);
            if let Some(index) = order.find(|index| !self.partitions[*index].queue.is_empty()) {
                self.next = index + 1;
                self.print(index, room).await?;
                continue;
            }
            failure.take().map_or(Ok(()), Err)?;
            tokio::select! {
                biased;
                () = receive(&mut self.partitions) => {}
                () = stopped(self.stop) => {}
                () = sleep(idle_timeout) => return self.end_early("timed out"),
            }
        }
    }

    /// Replaces the consumers that have stopped because their topic has moved.
    async fn reconnect(&mut self) -> Result<(), Failure> {
        for partition in &mut self.partitions {
            let (Some(cause), topic) = (&partition.failure, &partition.decoder.topic) else { continue };
            if !may_have_moved(cause) || !self.options.can_resume(partition) {
                return Err(Failure::Wrong(format!("{topic}: {cause}")));
            }
            let subscribe = async |client: &Client| {
                self.options.subscribe(client, topic, &self.name, partition.received).await
            };
            let lost = |error| Failure::Wrong(format!("{topic}: {cause}; cannot reconnect: {error}"));
            (partition.consumer, _) = self.servers.reconnect(subscribe).await.map_err(lost)?;
            if self.options.subscription.is_some() {
                // What has not been acknowledged is delivered again.
                partition.decoder = Decoder::new(topic.clone());
                partition.queue.clear();
            }
            partition.permits = partition.queue.iter().map(|delivery| i64::from(delivery.permits())).sum();
            partition.failure = None;
        }
        Ok(())
    }

    /// Returns the result of a command that ends for the reason `why`, before any count was reached.
    fn end_early(&self, why: &str) -> Result<(), Failure> {
        let missed = |count| Failure::Wrong(format!("{why} after {} of {count} messages", self.printed));
        self.options.count.map(missed).map_or(Ok(()), Err)
    }

    /// Writes up to `room` queued messages of one partition, and then acknowledges them.
    async fn print(&mut self, index: usize, room: u64) -> Result<(), Failure> {
        let mut output = Output { room, ..Output::default() };
        let decoded = self.partitions[index].decode_queued(&mut output);
        let Output { entries, room: left, acknowledgement, .. } = output;
        let (topic, is_json) = (self.partitions[index].decoder.topic.clone(), self.options.json);
        // Write on another thread, so that the connections stay alive while the output is blocked.
        let mut write = tokio::task::spawn_blocking(move || {
            let mut out = BufWriter::with_capacity(WRITE_BYTES, io::stdout().lock());
            // A pipe or a file gets the exact bytes.
            if out.get_ref().is_terminal() {
                entries.iter().try_for_each(|entry| entry.write(&topic, is_json, &mut Escaped(&mut out)))?;
            } else {
                entries.iter().try_for_each(|entry| entry.write(&topic, is_json, &mut out))?;
            }
            out.flush()
        });
        let written = loop {
            tokio::select! {
                biased;
                written = &mut write => break written,
                () = stopped(self.stop) => match timeout(STOP_GRACE, &mut write).await {
                    Ok(written) => break written,
                    Err(_) => return Ok(()),
                },
                () = receive(&mut self.partitions) => {}
            }
        };
        written.map_err(io::Error::other)??;
        self.printed += room - left;
        self.partitions[index].acknowledge(acknowledgement);
        decoded.map_err(Failure::Wrong)
    }

    /// Closes all consumers, which writes their last acknowledgements. Returns the first error.
    async fn close(self) -> Result<(), Failure> {
        let mut closing = tokio::task::JoinSet::new();
        for partition in self.partitions {
            closing.spawn(partition.consumer.close());
        }
        let failed = |error| Failure::Wrong(format!("the last messages may be redelivered: {error}"));
        closing.join_all().await.into_iter().collect::<Result<(), _>>().map_err(failed)
    }
}

/// Serves all connections until at least one has queued more entries, or has failed.
async fn receive(partitions: &mut [Partition]) {
    poll_fn(|cx| {
        let mut progress = Poll::Pending;
        for partition in partitions.iter_mut().filter(|partition| partition.failure.is_none()) {
            let Poll::Ready(result) = partition.consumer.poll_receive(cx, &mut partition.queue) else {
                continue;
            };
            let newest = partition.queue.last().map(|delivery| delivery.id);
            partition.received = partition.received.map(|received| newest.unwrap_or(received).max(received));
            (partition.failure, progress) = (result.err(), Poll::Ready(()));
        }
        progress
    })
    .await;
}
