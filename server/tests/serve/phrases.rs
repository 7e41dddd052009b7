//! The phrases of Pulsar's errors that applications match on.
//!
//! `ci/pulsar-facts` runs the same tables against Pulsar, which shows that the phrases are its own.

use std::net::SocketAddr;

use folio::Server;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, AccessMode, SubscriptionType};
use folio_wire::{Entry, Metadata, message};

use crate::client::{Client, ID, http_at, producer, send, send_entry, subscribe};
use crate::security::{connect_as, http_as, secured};

/// Each line is a request, which must succeed unless `=> STATUS PHRASE` follows. `T` stands for a namespace's topics.
const ADMIN: &str = r#"
GET clusters/none => 404 Cluster does not exist
PUT clusters/west {"serviceUrl":"http://127.0.0.1:1","brokerServiceUrl":"pulsar://127.0.0.1:1"}
PUT clusters/west {"serviceUrl":"http://127.0.0.1:1","brokerServiceUrl":"pulsar://127.0.0.1:1"} => 409 Cluster already
GET tenants/shop => 404 Tenant does not exist
PUT tenants/shop {"allowedClusters":["none"]} => 412 Clusters do not exist
PUT tenants/shop {"allowedClusters":["standalone"]}
PUT tenants/shop {"allowedClusters":["standalone"]} => 409 Tenant already exist
GET namespaces/shop/eu => 404 Namespace does not exist
PUT namespaces/shop/eu
PUT namespaces/shop/eu => 409 Namespace already exists
DELETE tenants/shop => 409 The tenant still has active namespaces
GET T/a/stats => 404 Topic persistent://shop/eu/a not found
GET T/a/partitioned-stats => 404 Partitioned Topic persistent://shop/eu/a not found
PUT T/a
PUT T/a => 409 This topic already exists
PUT T/a/partitions 2 => 409 This topic already exists
POST T/a/partitions 2 => 409 is not the partitioned topic
POST T/a/terminate/partitions => 405 Termination of a non-partitioned topic is not allowed
GET T/a/examinemessage => 412 Could not examine messages due to the total message is zero
DELETE namespaces/shop/eu => 409 Cannot delete non empty namespace
DELETE T/a/subscription/s => 404 Subscription s not found for topic persistent://shop/eu/a
PUT T/a/subscription/s
PUT T/a/subscription/s => 409 Subscription already exists for topic
GET T/a/subscription/s/position/1 => 404 Message not found
GET T/a/subscription/peeked/position/1 => 404 Message not found
POST namespaces/shop/eu/autoSubscriptionCreation {"allowAutoSubscriptionCreation":false}
GET T/a/subscription/peeked/position/1 => 412 Subscription peeked does not exist for topic persistent://shop/eu/a and automatic
PUT T/b-partition-x/partitions 2 => 412 Partitioned Topic Name should not contain '-partition-'
PUT T/b/partitions 0 => 406 Number of partitions should be more than 0
PUT T/b/partitions 5 => 406 Number of partitions should be less than or equal to 4
PUT T/b/partitions 4
POST T/b/partitions 3 => 422 Desired partitions 3 can't be less than the current partitions
POST T/b/partitions 5 => 422 Desired partitions 5 can't be greater than the maximum partitions per topic
POST namespaces/shop/eu/maxTopicsPerNamespace 1
PUT T/c => 409 Exceed maximum number of topics in namespace
POST brokers/configuration/clusterName/x => 412 Can't update non-dynamic configuration
DELETE brokers/configuration/clusterName => 412 Can't delete non-dynamic configuration
"#;

/// Pulsar's phrase, and the steps that return an error with it.
type Case = (&'static str, fn(&mut Scene) -> String);

const BINARY: &[Case] = &[
    ("Exclusive consumer is already connected", |scene| scene.exclusive("s").exclusive("s").error()),
    ("Subscription is of different type", |scene| scene.exclusive("s").shared().error()),
    ("Durable subscription with the same name already exists", |scene| scene.exclusive("s").reader().error()),
    ("NonDurable subscription with the same name already exists", |scene| {
        scene.reader().exclusive("s").error()
    }),
    ("Range conflict with consumer", |scene| scene.sticky(1).sticky(1).error()),
    ("Ranges for KeyShared policy must not be empty", |scene| scene.sticky(0).error()),
    ("Unconnected or shared consumer attempting to unsubscribe", |scene| {
        let request = Command::Unsubscribe(message!(command::Unsubscribe { consumer_id: ID }));
        scene.shared().shared().request(&request).error()
    }),
    ("Topic reached max consumers limit", |scene| {
        scene.policy("maxConsumersPerTopic", "1").shared().shared().error()
    }),
    ("Subscription reached max consumers limit", |scene| {
        scene.policy("maxConsumersPerSubscription", "1").shared().shared().error()
    }),
    ("Exceed the maximum number of subscriptions of the topic", |scene| {
        scene.policy("maxSubscriptionsPerTopic", "1").exclusive("a").exclusive("b").error()
    }),
    ("doesn't support Shared sub type", |scene| {
        scene.policy("subscriptionTypesEnabled", r#"["Failover"]"#).shared().error()
    }),
    ("Subscription does not exist", |scene| {
        scene
            .policy("autoSubscriptionCreation", r#"{"allowAutoSubscriptionCreation":false}"#)
            .shared()
            .error()
    }),
    ("/t does not exist", |scene| {
        scene.policy("autoTopicCreation", r#"{"allowAutoTopicCreation":false}"#).shared().error()
    }),
    ("Producer with name 'a' is already connected to topic", |scene| {
        scene.producer("a").producer("a").error()
    }),
    ("Topic has an existing exclusive producer", |scene| scene.sole_producer("a").producer("b").error()),
    ("Topic has an existing exclusive producer", |scene| scene.sole_producer("a").sole_producer("b").error()),
    ("Topic has existing shared producers", |scene| scene.producer("a").sole_producer("b").error()),
    ("/t' reached max producers limit", |scene| {
        scene.policy("maxProducersPerTopic", "1").producer("a").producer("b").error()
    }),
    ("Encryption is required", |scene| scene.policy("encryptionRequired", "true").producer("a").error()),
    ("Topic was already terminated", |scene| {
        scene.admin("PUT", "").admin("POST", "/terminate").producer("a").error()
    }),
    ("Producers cannot connect or send message without a schema", |scene| {
        scene.policy("schemaValidationEnforced", "true").schema("STRING").producer("a").error()
    }),
    ("Incompatible schema: exists schema type STRING, new schema type INT32", |scene| {
        scene.schema("STRING").schema("INT32").error()
    }),
    ("Exceeds max allowed delivery delay of 1000 milliseconds", |scene| {
        let mut metadata = Metadata::new("a", 0, 1);
        metadata.deliver_at_ms = Some(i64::MAX / 2);
        scene.producer("a").client.write(&send_entry(0, &Entry::new(metadata, b"late").encode().unwrap()));
        message_of(scene.client.response_after_pings()).unwrap_or_default()
    }),
    ("Subscription has active connected consumers", |scene| {
        scene.shared().admin("DELETE", "/subscription/s").error()
    }),
];

fn http(address: SocketAddr, method: &str, path: &str, body: &str) -> (u16, String) {
    http_at(address, method, path, "Content-Type: application/json\r\n", body)
}

fn message_of(response: Command) -> Option<String> {
    match response {
        Command::Error(error) => Some(error.message),
        Command::SendError(error) => Some(error.message),
        Command::LookupResponse(response) => response.message,
        _ => None,
    }
}

/// A topic in a namespace of its own, and a connection. Only the last step may fail.
struct Scene {
    http: SocketAddr,
    client: Client,
    namespace: String,
    last_id: u64,
    error: Option<String>,
}

impl Scene {
    fn new(binary: SocketAddr, http: SocketAddr, namespace: String) -> Self {
        let path = format!("namespaces/{namespace}");
        let mut scene = Self { http, client: Client::connect(binary), namespace, last_id: 0, error: None };
        scene.call("PUT", &path, "");

        // Pulsar serves a topic only after a lookup has assigned it.
        scene.request(&Command::Lookup(message!(command::Lookup { topic: scene.topic() })));
        scene
    }

    fn topic(&self) -> String {
        format!("persistent://{}/t", self.namespace)
    }

    fn error(&mut self) -> String {
        self.error.take().unwrap_or_default()
    }

    fn record(&mut self, error: Option<String>) -> &mut Self {
        assert_eq!(std::mem::replace(&mut self.error, error), None, "{}", self.namespace);
        self
    }

    fn call(&mut self, method: &str, path: &str, body: &str) -> &mut Self {
        let (status, body) = http(self.http, method, path, body);
        self.record((status >= 300).then_some(body))
    }

    fn admin(&mut self, method: &str, route: &str) -> &mut Self {
        self.call(method, &format!("persistent/{}/t{route}", self.namespace), "")
    }

    fn policy(&mut self, name: &str, value: &str) -> &mut Self {
        self.call("POST", &format!("namespaces/{}/{name}", self.namespace), value)
    }

    fn schema(&mut self, kind: &str) -> &mut Self {
        let body = format!(r#"{{"type":"{kind}","schema":"","properties":{{}}}}"#);
        self.call("POST", &format!("schemas/{}/t/schema", self.namespace), &body)
    }

    fn request(&mut self, request: &Command) -> &mut Self {
        let response = self.client.request(request);
        self.record(message_of(response))
    }

    fn consumer(&mut self, subscription: &str, change: impl FnOnce(&mut command::Subscribe)) -> &mut Self {
        self.last_id += 1;
        let Command::Subscribe(mut request) = subscribe(&self.topic(), subscription, self.last_id) else {
            unreachable!()
        };
        request.consumer_name = Some(self.last_id.to_string());
        change(&mut request);
        self.request(&Command::Subscribe(request))
    }

    fn exclusive(&mut self, subscription: &str) -> &mut Self {
        self.consumer(subscription, |_| ())
    }

    fn shared(&mut self) -> &mut Self {
        self.consumer("s", |request| request.set_subscription_type(SubscriptionType::Shared))
    }

    fn reader(&mut self) -> &mut Self {
        self.consumer("s", |request| request.durable = Some(false))
    }

    fn sticky(&mut self, ranges: usize) -> &mut Self {
        let hash_ranges = vec![message!(command::HashRange { start: 0, end: 9 }); ranges];
        self.consumer("s", |request| {
            request.set_subscription_type(SubscriptionType::KeyShared);
            request.key_shared = Some(message!(command::KeySharedPolicy { is_sticky: true, hash_ranges }));
        })
    }

    fn producer_with(&mut self, name: &str, access: AccessMode) -> &mut Self {
        self.last_id += 1;
        let Command::Producer(mut request) = producer(&self.topic(), self.last_id) else { unreachable!() };
        request.producer_name = Some(name.to_owned());
        request.set_access_mode(access);
        self.request(&Command::Producer(request))
    }

    fn producer(&mut self, name: &str) -> &mut Self {
        self.producer_with(name, AccessMode::Shared)
    }

    fn sole_producer(&mut self, name: &str) -> &mut Self {
        self.producer_with(name, AccessMode::Exclusive)
    }
}

/// Runs a line of [`ADMIN`], and describes the response if it is not the expected one.
fn mismatch(address: SocketAddr, line: &str) -> Option<String> {
    let (request, expected) = line.split_once(" => ").unwrap_or((line, ""));
    let words: Vec<_> = request.split(' ').chain([""]).collect();
    let (status, body) = http(address, words[0], &words[1].replace("T/", "persistent/shop/eu/"), words[2]);

    let is_expected = match expected.split_once(' ') {
        Some((code, phrase)) => code == status.to_string() && body.contains(phrase),
        None => status < 300,
    };
    (!is_expected).then(|| format!("{line}, but got {status} {body}"))
}

fn assert_phrases(binary: SocketAddr, http: SocketAddr) {
    let mut mismatches: Vec<_> = ADMIN.trim().lines().filter_map(|line| mismatch(http, line)).collect();
    for (index, (phrase, steps)) in BINARY.iter().enumerate() {
        let error = steps(&mut Scene::new(binary, http, format!("shop/case-{index}")));
        if !error.contains(phrase) {
            mismatches.push(format!("{phrase}, but got {error:?}"));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[test]
fn errors_have_pulsars_phrases() {
    let builder = Server::builder().set("maxNumPartitionsPerPartitionedTopic", "4").unwrap();
    let server = builder.set("delayedDeliveryMaxDelayInMillis", "1000").unwrap().in_memory().unwrap();
    assert_phrases(server.address(), server.http_address());
}

#[test]
#[ignore = "needs the Pulsar that ci/pulsar-facts starts"]
fn pulsar_has_the_same_phrases() {
    let address = |variable| std::env::var(variable).unwrap().parse().unwrap();
    assert_phrases(address("PULSAR_LISTEN"), address("PULSAR_HTTP"));
}

#[test]
fn denials_have_the_phrase_and_the_cause() {
    let server = secured(&[]).in_memory().unwrap();
    let mut client = connect_as(&server, "guest");
    let lookup = Command::Lookup(message!(command::Lookup { topic: "t".to_owned() }));
    for (request, operation) in
        [(producer("t", ID), "Produce"), (subscribe("t", "s", ID), "subscribe"), (lookup, "Lookup")]
    {
        let error = message_of(client.request(&request)).unwrap();
        assert!(error.starts_with(&format!("Client is not authorized to {operation}: the role")), "{error}");
    }

    let (_, body) = http_as(&server, "guest", "GET", "namespaces/public", "");
    assert!(body.contains("Unauthorized: the role"), "{body}");
}

#[test]
fn a_message_above_its_topics_limit_has_the_phrase_and_the_cause() {
    let server = crate::client::server();
    let mut client = Client::producer(&server, "t");
    crate::client::change(&server, "POST", "persistent/public/default/t/maxMessageSize", "100");

    client.write(&send(0, &[0; 100]));
    let error = message_of(client.response()).unwrap();
    assert!(error.starts_with("Exceed maximum message size: the message has"), "{error}");
}

/// Pulsar's REST documentation has this phrase. Its response counts the clients instead.
#[test]
fn deleting_a_topic_in_use_has_the_documented_phrase() {
    let server = crate::client::server();
    let _producer = Client::producer(&server, "t");
    let (_, body) = http(server.http_address(), "DELETE", "persistent/public/default/t", "");
    assert!(body.contains("Topic has active producers/subscriptions"), "{body}");
}
