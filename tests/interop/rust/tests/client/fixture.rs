//! A client and a topic for each test. Payloads are decimal numbers, so that a test can expect a range.

use std::env;
use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use futures::{Stream, StreamExt};
use pulsar::consumer::InitialPosition;
use pulsar::proto::MessageIdData;
use pulsar::{ConsumerOptions, OperationRetryOptions, ProducerOptions, Pulsar, SubType, TokioExecutor};
use serde_json::Value;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

pub type Consumer = pulsar::Consumer<String, TokioExecutor>;
pub type ConsumerBuilder = pulsar::ConsumerBuilder<TokioExecutor>;
pub type Message = pulsar::consumer::Message<String>;
pub type Producer = pulsar::Producer<TokioExecutor>;
pub type Reader = pulsar::reader::Reader<String, TokioExecutor>;

const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a test waits for a message that must not arrive.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct Topic {
    pub client: Pulsar<TokioExecutor>,
    pub name: String,
    namespace: String,
}

impl Topic {
    /// Connects a client, and names a topic in a new namespace that retains all messages.
    pub async fn new() -> Self {
        // The default is to retry a busy subscription for ever.
        let retries = OperationRetryOptions {
            operation_timeout: TIMEOUT,
            retry_delay: RETRY_DELAY,
            max_retries: Some(30),
        };
        let url = env::var("PULSAR_URL").expect("PULSAR_URL must be set; run `ci/interop rust`");
        let builder = Pulsar::builder(url, TokioExecutor).with_operation_retry_options(retries);
        let client = builder.build().await.unwrap();

        let namespace = format!("public/rust-{}", UNIX_EPOCH.elapsed().unwrap().as_nanos());
        admin("PUT", &format!("namespaces/{namespace}"), "").await;

        let topic = Self { client, name: format!("persistent://{namespace}/topic"), namespace };
        topic.set_policy("retention", r#"{"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}"#).await;
        topic
    }

    pub async fn set_policy(&self, policy: &str, value: &str) {
        admin("POST", &format!("namespaces/{}/{policy}", self.namespace), value).await;
    }

    /// Calls a route of the topic in the admin API, and returns the response body.
    pub async fn admin(&self, method: &str, route: &str, body: &str) -> Vec<u8> {
        admin(method, &format!("{}/{route}", self.name.replace("://", "/")), body).await
    }

    /// Polls a route of the topic until the field at the JSON `pointer` is `expected`.
    pub async fn wait_for(&self, route: &str, pointer: &str, expected: impl Into<Value>) {
        let expected = expected.into();
        let deadline = Instant::now() + TIMEOUT;

        loop {
            let response: Value = serde_json::from_slice(&self.admin("GET", route, "").await).unwrap();
            let actual = response.pointer(pointer);
            if actual == Some(&expected) {
                return;
            }
            assert!(Instant::now() < deadline, "{pointer} is {actual:?}, expected {expected}");
            sleep(RETRY_DELAY).await;
        }
    }

    /// Waits until the subscription has this many unacknowledged entries. The crate's `ack` has no receipt.
    pub async fn wait_for_backlog(&self, entries: u32) {
        self.wait_for("stats?getPreciseBacklog=true", "/subscriptions/test/msgBacklog", entries).await;
    }

    pub async fn producer(&self, options: ProducerOptions) -> Producer {
        let options = ProducerOptions { block_queue_if_full: true, ..options };
        self.client.producer().with_topic(&self.name).with_options(options).build().await.unwrap()
    }

    /// Publishes one entry for each number, and returns the IDs.
    pub async fn publish(&self, numbers: Range<u32>) -> Vec<MessageIdData> {
        send(&mut self.producer(ProducerOptions::default()).await, numbers).await
    }

    /// Returns a builder for a consumer of the subscription `test`, which starts at the first message.
    pub fn consumer(&self, kind: SubType) -> ConsumerBuilder {
        let builder = self.client.consumer().with_topic(&self.name).with_options(earliest());
        builder.with_subscription("test").with_subscription_type(kind)
    }

    pub async fn subscribe(&self, kind: SubType) -> Consumer {
        self.consumer(kind).build().await.unwrap()
    }

    pub async fn reader(&self, options: ConsumerOptions) -> Reader {
        self.client.reader().with_topic(&self.name).with_options(options).into_reader().await.unwrap()
    }
}

/// Calls the admin API with curl, which saves building an HTTP client.
async fn admin(method: &str, path: &str, body: &str) -> Vec<u8> {
    let url = format!("{}/admin/v2/{path}", env::var("PULSAR_HTTP_URL").unwrap());
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--fail-with-body", "--noproxy", "*", "--max-time", "60"]);
    curl.args(["--header", "Content-Type: application/json", "--request", method, "--data", body, &url]);

    let output = curl.output().await.unwrap();
    assert!(output.status.success(), "{method} {path}: {output:?}");
    output.stdout
}

pub fn earliest() -> ConsumerOptions {
    ConsumerOptions::default().with_initial_position(InitialPosition::Earliest)
}

pub fn batches_of(messages: u32) -> ProducerOptions {
    ProducerOptions { batch_size: Some(messages), ..ProducerOptions::default() }
}

/// Returns the key with which [`send`] publishes `number`.
pub fn key_of(number: u32) -> String {
    format!("key-{}", number % 50)
}

/// Sends the numbers, which must fill whole batches, and returns the IDs in their receipts.
pub async fn send(producer: &mut Producer, numbers: impl IntoIterator<Item = u32>) -> Vec<MessageIdData> {
    let mut receipts = Vec::new();
    for number in numbers {
        let message = producer.create_message().with_content(number.to_string()).with_key(key_of(number));
        receipts.push(message.send_non_blocking().await.unwrap());
    }

    let mut ids = Vec::new();
    for receipt in receipts {
        ids.push(timeout(TIMEOUT, receipt).await.unwrap().unwrap().message_id.unwrap());
    }
    ids
}

pub fn number(message: &Message) -> u32 {
    message.deserialize().unwrap().parse().unwrap()
}

pub fn numbers(messages: &[Message]) -> Vec<u32> {
    messages.iter().map(number).collect()
}

pub fn sorted(mut numbers: Vec<u32>) -> Vec<u32> {
    numbers.sort_unstable();
    numbers
}

pub fn position(id: &MessageIdData) -> (u64, u64) {
    (id.ledger_id, id.entry_id)
}

pub fn property<'a>(message: &'a Message, key: &str) -> Option<&'a str> {
    message.metadata().properties.iter().find(|pair| pair.key == key).map(|pair| pair.value.as_str())
}

pub async fn ack_all(consumer: &mut Consumer, messages: impl IntoIterator<Item = &Message>) {
    for message in messages {
        consumer.ack(message).await.unwrap();
    }
}

/// Receives from a consumer or a reader, with a timeout.
pub trait Receive: Stream<Item = Result<Message, pulsar::Error>> + Unpin {
    async fn receive(&mut self, count: usize) -> Vec<Message> {
        let mut messages = Vec::new();
        while messages.len() < count {
            match timeout(TIMEOUT, self.next()).await {
                Ok(Some(message)) => messages.push(message.unwrap()),
                end => panic!("expected {count} messages, got {:?} and {end:?}", numbers(&messages)),
            }
        }
        messages
    }

    /// Asserts that these numbers arrive in order, and no others. Returns their messages.
    async fn expect_only(&mut self, expected: impl IntoIterator<Item = u32>) -> Vec<Message> {
        let expected = Vec::from_iter(expected);
        let messages = self.receive(expected.len()).await;
        assert_eq!(numbers(&messages), expected);

        self.expect_nothing().await;
        messages
    }

    async fn expect_nothing(&mut self) {
        let next = timeout(QUIET_PERIOD, self.next()).await;
        assert!(next.is_err(), "expected no message, got {next:?}");
    }
}

impl<T: Stream<Item = Result<Message, pulsar::Error>> + Unpin> Receive for T {}
