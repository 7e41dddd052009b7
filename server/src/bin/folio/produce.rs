//! `folio produce`.

use std::collections::{HashSet, VecDeque};
use std::ffi::OsString;
use std::future::poll_fn;
use std::io::{self, BufRead, BufReader, Read};
use std::task::Poll;

use clap::Args;
use folio_client::{Client, Error, Producer, Receipt};
use folio_wire::{Entry, Metadata};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::output::Failure;
use crate::shell::{self, Endpoint, Servers, may_have_moved};

/// Help text that lists the exit codes.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0  the server acknowledged every message
  1  a message was refused or not acknowledged
  2  the command could not start";

/// Input pauses at this many unacknowledged messages, or bytes.
const MAX_IN_FLIGHT: u64 = 10_000;
const MAX_IN_FLIGHT_BYTES: usize = 32 << 20;
/// The size of a read from standard input.
const READ_BYTES: usize = 64 << 10;

#[derive(Debug, Args)]
pub(crate) struct Produce {
    #[command(flatten)]
    endpoint: Endpoint,
    /// Publish this message instead of the lines of standard input. May be repeated.
    #[arg(long = "message", short, value_name = "TEXT", allow_hyphen_values = true)]
    messages: Vec<OsString>,
    /// The key of every message. It selects the partition, and the consumer of a key-shared subscription.
    #[arg(long, short)]
    key: Option<String>,
    /// A property of every message. May be repeated with other names.
    #[arg(long = "property", short, value_name = "NAME=VALUE", value_parser = parse_property)]
    properties: Vec<(String, String)>,
}

fn parse_property(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    pair.map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("expected NAME=VALUE")
}

/// Groups of messages to publish, or the error that ended the input.
type Input = mpsc::Receiver<io::Result<Vec<Vec<u8>>>>;

impl Produce {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let mut names = HashSet::new();
        if let Some((name, _)) = self.properties.iter().find(|(name, _)| !names.insert(name)) {
            // Consumers would see only one of its values.
            return Err(Failure::Begin(format!("the property {name:?} is given twice")));
        }

        shell::block_on(async {
            let mut publisher = Publisher::connect(&self).await?;
            let input = self.input(publisher.producers[0].max_message_bytes());
            if let Err(why) = publisher.publish_all(input).await {
                let Publisher { sent, acknowledged, .. } = publisher;
                return Err(Failure::Wrong(format!(
                    "{why}; messages sent: {sent}, acknowledged: {acknowledged}"
                )));
            }
            for producer in publisher.producers {
                // Every message is stored, and the server also releases a producer whose connection closes.
                let _closed = producer.close().await;
            }
            Ok(())
        })
    }

    fn input(&self, max_bytes: usize) -> Input {
        let (sender, input) = mpsc::channel(1);
        if self.messages.is_empty() {
            tokio::task::spawn_blocking(move || read_lines(max_bytes, &sender));
        } else {
            let messages = self.messages.iter().map(|message| message.as_encoded_bytes().to_vec());
            sender.try_send(Ok(messages.collect())).expect("the channel is empty and open");
        }
        input
    }
}

/// Sends the lines of standard input, without their line feeds, as soon as they are complete.
///
/// A line longer than `max_bytes` is cut just above that length, so it is refused without being read.
fn read_lines(max_bytes: usize, sender: &mpsc::Sender<io::Result<Vec<Vec<u8>>>>) {
    let mut reader = BufReader::with_capacity(READ_BYTES, io::stdin());
    let mut lines = Vec::new();
    loop {
        let mut line = Vec::new();
        match reader.by_ref().take(max_bytes as u64 + 1).read_until(b'\n', &mut line) {
            Ok(0) => return,
            Ok(_) => drop(line.pop_if(|last| *last == b'\n')),
            Err(error) => return drop(sender.blocking_send(Err(error))),
        }
        lines.push(line);
        // Without another complete line in the buffer, the next read may block, fail or find the end.
        if !reader.buffer().contains(&b'\n') && sender.blocking_send(Ok(std::mem::take(&mut lines))).is_err()
        {
            return;
        }
    }
}

/// Returns the partition of `key` by the default rule of Pulsar's Java client, which uses `String.hashCode`.
fn partition_of(key: &str, partitions: usize) -> usize {
    let hash = key.encode_utf16().fold(0_u32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()));
    (hash & 0x7fff_ffff) as usize % partitions
}

struct Publisher<'a> {
    options: &'a Produce,
    properties: Vec<(&'a str, &'a str)>,
    servers: Servers,
    /// The partitions that receive messages in turn.
    partitions: Vec<String>,
    /// The producers of the first partitions. Each is created for its first message.
    producers: Vec<Producer>,
    /// The sequence IDs and entries of each producer that have no receipt, to be sent again after a move.
    in_flight: Vec<VecDeque<(u64, Vec<u8>)>>,
    in_flight_bytes: usize,
    /// When the last receipt arrived, or else the first message in flight was sent.
    waiting_since: Instant,
    /// Whether a producer has been replaced since then. Only the first replacement restarts the wait.
    has_reconnected: bool,
    /// The index of the next message's partition.
    next: usize,
    receipts: Vec<Receipt>,
    sent: u64,
    acknowledged: u64,
}

impl<'a> Publisher<'a> {
    /// Selects the partitions and creates the first producer.
    async fn connect(options: &'a Produce) -> Result<Self, Failure> {
        let (servers, mut partitions) = options.endpoint.resolve().await?;
        let count = partitions.len();
        match &options.key {
            Some(key) => partitions = vec![partitions.swap_remove(partition_of(key, count))],
            // Vary the first partition, so that commands with one message each use all of them.
            None => partitions.rotate_left(shell::unix_time().subsec_micros() as usize % count),
        }
        let producers = vec![create(&servers, &partitions[0]).await.map_err(Failure::Begin)?];
        let properties = options.properties.iter().map(|(name, value)| (&**name, &**value)).collect();
        let receipts = Vec::new();
        Ok(Self {
            options,
            properties,
            servers,
            in_flight: vec![VecDeque::new(); partitions.len()],
            in_flight_bytes: 0,
            waiting_since: Instant::now(),
            has_reconnected: false,
            partitions,
            producers,
            next: 0,
            receipts,
            sent: 0,
            acknowledged: 0,
        })
    }

    /// Publishes the input and waits for all receipts. After bad input, it still waits for the earlier ones.
    async fn publish_all(&mut self, mut input: Input) -> Result<(), String> {
        let (mut is_reading, mut result) = (true, Ok(()));
        while is_reading || self.acknowledged < self.sent {
            let has_room =
                self.sent - self.acknowledged < MAX_IN_FLIGHT && self.in_flight_bytes < MAX_IN_FLIGHT_BYTES;
            tokio::select! {
                biased;
                received = self.receive_receipts() => if let Some((index, cause)) = received? {
                    self.reconnect(index, &cause).await?;
                },
                messages = input.recv(), if is_reading && has_room => match messages {
                    Some(messages) => {
                        result = self.send_all(messages).await;
                        is_reading = result.is_ok();
                    }
                    None => is_reading = false,
                },
            }
        }
        result
    }

    async fn send_all(&mut self, messages: io::Result<Vec<Vec<u8>>>) -> Result<(), String> {
        for payload in messages.map_err(|error| format!("cannot read standard input: {error}"))? {
            if self.next == self.producers.len() {
                self.producers.push(create(&self.servers, &self.partitions[self.next]).await?);
            }
            self.send(&payload).map_err(|why| format!("message {} {why}", self.sent + 1))?;
            self.sent += 1;
            self.next = (self.next + 1) % self.partitions.len();
        }
        Ok(())
    }

    fn send(&mut self, payload: &[u8]) -> Result<(), String> {
        let producer = &mut self.producers[self.next];
        let now = u64::try_from(shell::unix_time().as_millis()).unwrap_or(u64::MAX);
        let mut metadata = Metadata::new(producer.name(), self.sent, now);
        metadata.partition_key = self.options.key.as_deref().map(str::as_bytes);
        metadata.properties = self.properties.as_slice().into();
        metadata.uncompressed_bytes = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        let entry = Entry::new(metadata, payload).encode().map_err(|error| format!("is invalid: {error}"))?;
        let max = producer.max_message_bytes();
        if entry.len() > max {
            return Err(format!("is too large: the server accepts at most {max} bytes, including metadata"));
        }
        producer.send(self.sent, &entry).map_err(|error| format!("cannot be sent: {error}"))?;
        if self.acknowledged == self.sent {
            (self.waiting_since, self.has_reconnected) = (Instant::now(), false);
        }
        self.in_flight_bytes += entry.len();
        self.in_flight[self.next].push_back((self.sent, entry));
        Ok(())
    }

    /// Serves all connections until a receipt arrives, or returns the producer whose topic may have moved.
    ///
    /// Times out only if messages are in flight.
    async fn receive_receipts(&mut self) -> Result<Option<(usize, Error)>, String> {
        let (is_waiting, limit) = (self.acknowledged < self.sent, self.options.endpoint.timeout);
        let deadline = self.waiting_since + limit;
        let receive = poll_fn(|cx| {
            for (index, producer) in self.producers.iter_mut().enumerate() {
                let Poll::Ready(result) = producer.poll_receipts(cx, &mut self.receipts) else { continue };
                for (_, (_, entry)) in
                    self.receipts.drain(..).zip(std::iter::from_fn(|| self.in_flight[index].pop_front()))
                {
                    self.in_flight_bytes -= entry.len();
                    (self.acknowledged, self.waiting_since) = (self.acknowledged + 1, Instant::now());
                    self.has_reconnected = false;
                }
                return Poll::Ready(match result {
                    Ok(()) => Ok(None),
                    // A topic that cannot store anything closes each new producer too.
                    Err(error) if may_have_moved(&error) && (!is_waiting || Instant::now() < deadline) => {
                        Ok(Some((index, error)))
                    }
                    Err(error) => Err(error.to_string()),
                });
            }
            Poll::Pending
        });
        if !is_waiting {
            return receive.await;
        }
        timeout_at(deadline, receive)
            .await
            .unwrap_or_else(|_| Err(format!("no acknowledgement within {limit:?}")))
    }

    /// Replaces a producer with one of the same name, by which a topic deduplicates, and resends its messages.
    async fn reconnect(&mut self, index: usize, cause: &Error) -> Result<(), String> {
        let (topic, name) = (&self.partitions[index], self.producers[index].name());
        let created =
            self.servers.reconnect(async |client| client.producer(topic).name(name).create().await).await;
        let mut producer = created.map_err(|error| format!("{cause}; cannot reconnect: {error}"))?;
        for (sequence_id, entry) in &self.in_flight[index] {
            producer
                .send(*sequence_id, entry)
                .map_err(|error| format!("cannot resend a message: {error}"))?;
        }
        self.producers[index] = producer;
        if !std::mem::replace(&mut self.has_reconnected, true) {
            self.waiting_since = Instant::now();
        }
        Ok(())
    }
}

async fn create(servers: &Servers, topic: &str) -> Result<Producer, String> {
    let create = async |client: &Client| client.producer(topic).create().await;
    servers.create(create).await.map_err(|error| format!("cannot publish to {topic}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::partition_of;

    #[test]
    fn keys_are_hashed_like_java_strings() {
        // `String.hashCode` of each key. The last but one is negative, and the last is a surrogate pair.
        for (key, hash) in
            [("", 0), ("hello", 99_162_322), ("polygenelubricants", i32::MIN), ("😀", 1_772_899)]
        {
            assert_eq!(partition_of(key, 1_000_003), usize::try_from(hash & i32::MAX).unwrap() % 1_000_003);
        }
    }
}
