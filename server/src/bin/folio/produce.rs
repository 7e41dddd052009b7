//! `folio produce`.

use std::ffi::OsString;
use std::future::poll_fn;
use std::io::{self, BufRead, BufReader, Read};
use std::task::Poll;

use clap::Args;
use folio_client::{Client, Producer, Receipt};
use folio_wire::{Entry, Metadata};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::output::Failure;
use crate::shell::{self, Endpoint};

/// Help text that lists the exit codes.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0  the server acknowledged every message
  1  a message was refused or not acknowledged
  2  the command could not start";

/// Input pauses at this many unacknowledged messages, or this many bytes that the sockets have not accepted.
const MAX_IN_FLIGHT: u64 = 10_000;
const MAX_BUFFERED_BYTES: usize = 8 << 20;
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
    /// A property of every message. May be repeated.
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
    client: Client,
    /// The partitions that receive messages in turn.
    partitions: Vec<String>,
    /// The producers of the first partitions. Each is created for its first message.
    producers: Vec<Producer>,
    /// The index of the next message's partition.
    next: usize,
    receipts: Vec<Receipt>,
    sent: u64,
    acknowledged: u64,
}

impl<'a> Publisher<'a> {
    /// Selects the partitions and creates the first producer.
    async fn connect(options: &'a Produce) -> Result<Self, Failure> {
        let (client, mut partitions) = options.endpoint.resolve().await?;
        let count = partitions.len();
        match &options.key {
            Some(key) => partitions = vec![partitions.swap_remove(partition_of(key, count))],
            // Vary the first partition, so that commands with one message each use all of them.
            None => partitions.rotate_left(shell::unix_time().subsec_micros() as usize % count),
        }
        let producers = vec![create(&client, &partitions[0]).await.map_err(Failure::Begin)?];
        let properties = options.properties.iter().map(|(name, value)| (&**name, &**value)).collect();
        let receipts = Vec::new();
        Ok(Self {
            options,
            properties,
            client,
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
            let buffered: usize = self.producers.iter().map(Producer::buffered_bytes).sum();
            let has_room = self.sent - self.acknowledged < MAX_IN_FLIGHT && buffered < MAX_BUFFERED_BYTES;
            tokio::select! {
                biased;
                received = self.receive_receipts() => received?,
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
                self.producers.push(create(&self.client, &self.partitions[self.next]).await?);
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
        producer.send(self.sent, &entry).map_err(|error| format!("cannot be sent: {error}"))
    }

    /// Serves all connections until a receipt arrives. Times out only if messages are in flight.
    async fn receive_receipts(&mut self) -> Result<(), String> {
        let (is_waiting, limit) = (self.acknowledged < self.sent, self.options.endpoint.timeout);
        let receive = poll_fn(|cx| {
            for producer in &mut self.producers {
                if let Poll::Ready(result) = producer.poll_receipts(cx, &mut self.receipts) {
                    self.acknowledged += self.receipts.drain(..).len() as u64;
                    return Poll::Ready(result.map_err(|error| error.to_string()));
                }
            }
            Poll::Pending
        });
        if !is_waiting {
            return receive.await;
        }
        timeout(limit, receive).await.unwrap_or_else(|_| Err(format!("no acknowledgement within {limit:?}")))
    }
}

async fn create(client: &Client, topic: &str) -> Result<Producer, String> {
    client.producer(topic).create().await.map_err(|error| format!("cannot publish to {topic}: {error}"))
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
