//! `folio consume`.

mod chunks;
mod decode;
mod format;

use std::future::poll_fn;
use std::io::{self, BufWriter, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use folio_client::{Consumer, Delivery, InitialPosition, SubscriptionType};
use tokio::time::{sleep, timeout};

use self::decode::{Acknowledgement, Decoder, Output};
use crate::output::Failure;
use crate::shell::{self, Endpoint, parse_seconds};

/// Help text that lists the exit codes.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0  the count was reached, the output was closed, or without a count, the command was idle or interrupted
  1  the count was not reached, a message could not be decoded, or the connection was lost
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
            let partitions = tokio::select! {
                partitions = self.subscribe() => partitions?,
                () = stopped(&stop) => return Err(Failure::begin("interrupted while connecting")),
            };
            let mut reader = Reader { options: &self, stop: &stop, partitions, next: 0, printed: 0 };
            let result = reader.read().await;
            let closed = reader.close().await;
            result.and(closed)
        })
    }

    async fn subscribe(&self) -> Result<Vec<Partition>, Failure> {
        let (client, topics) = self.endpoint.resolve().await?;
        let name = format!("folio-consume-{}-{}", shell::unix_time().as_micros(), std::process::id());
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
        let mut partitions = Vec::new();
        for topic in topics {
            let builder = client
                .consumer(&topic, self.subscription.as_ref().unwrap_or(&name))
                .name(&name)
                .subscription_type(subscription_type)
                .initial_position(position)
                .durable(self.subscription.is_some());
            let refused = |error| Failure::Begin(format!("cannot subscribe to {topic}: {error}"));
            let consumer = builder.subscribe().await.map_err(refused)?;
            let decoder = Decoder::new(topic);
            partitions.push(Partition { consumer, decoder, queue: Vec::new(), permits: 0, message_bytes: 0 });
        }
        Ok(partitions)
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
    partitions: Vec<Partition>,
    /// The index of the partition that is printed next if it has entries.
    next: usize,
    printed: u64,
}

impl Reader<'_> {
    /// Prints and acknowledges messages until the count is reached or the command must stop.
    async fn read(&mut self) -> Result<(), Failure> {
        let idle_timeout = self.options.idle_timeout.unwrap_or(Duration::MAX);
        loop {
            let room = self.options.count.map_or(u64::MAX, |count| count - self.printed);
            if room == 0 {
                return Ok(());
            }
            if self.stop.load(Ordering::Relaxed) {
                return self.end_early("interrupted");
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
            tokio::select! {
                biased;
                received = receive(&mut self.partitions) => received?,
                () = stopped(self.stop) => {}
                () = sleep(idle_timeout) => return self.end_early("timed out"),
            }
        }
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
            entries.iter().try_for_each(|entry| entry.write(&topic, is_json, &mut out))?;
            out.flush()
        });
        let mut is_connected = true;
        let written = loop {
            tokio::select! {
                biased;
                written = &mut write => break written,
                () = stopped(self.stop) => match timeout(STOP_GRACE, &mut write).await {
                    Ok(written) => break written,
                    Err(_) => return Ok(()),
                },
                // A failed consumer repeats its error once its queue has been printed.
                received = receive(&mut self.partitions), if is_connected => is_connected = received.is_ok(),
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

/// Serves all connections until at least one has queued more entries.
async fn receive(partitions: &mut [Partition]) -> Result<(), Failure> {
    poll_fn(|cx| {
        let mut progress = Poll::Pending;
        for Partition { consumer, queue, decoder, .. } in &mut *partitions {
            match consumer.poll_receive(cx, queue) {
                Poll::Ready(Ok(())) => progress = Poll::Ready(Ok(())),
                Poll::Ready(Err(error)) => {
                    return Poll::Ready(Err(Failure::Wrong(format!("{}: {error}", decoder.topic))));
                }
                Poll::Pending => {}
            }
        }
        progress
    })
    .await
}
