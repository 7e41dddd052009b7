//! A server with one topic and one subscription, which keeps its address when it is restarted or restored.

use std::fs;
use std::path::{Path, PathBuf};

use folio::Server;
use folio_broker::{Position, Subscription, Topic, wait};
use folio_cluster::test_util::MemoryEngines;
use folio_ledger::unstable::StoredBackup;
use folio_test_support::{TempDir, wait_until};
use folio_wire::protocol::{Command, command};
use folio_wire::{Entry, Metadata, message};

use crate::client::{Client, ID, change, send_entry, subscribe};
use crate::replication::forwarder::Forwarder;
use crate::replication::{builder, replicate, resume_replication, wait_until_replicated};

pub(super) const TOPIC: &str = "persistent/public/default/orders";
pub(super) const FREQUENCY: &str = "replicatedSubscriptionsSnapshotFrequencyMillis";

/// Returns the request of a consumer that asks for a replicated subscription `s`.
pub(super) fn replicated(topic: &str) -> Command {
    let Command::Subscribe(mut request) = subscribe(topic, "s", ID) else { unreachable!() };
    request.replicate_state = Some(true);
    request.subscription_type = command::SubscriptionType::Shared.into();
    Command::Subscribe(request)
}

/// Receives and acknowledges `count` messages, and returns their payloads.
pub(super) fn take(consumer: &mut Client, count: u32) -> String {
    consumer.flow(count);
    let messages: Vec<_> = (0..count).map(|_| consumer.message()).collect();
    acknowledge(consumer, messages.iter().map(|(message, ..)| message.message_id.clone()).collect());
    String::from_utf8(messages.into_iter().flat_map(|(.., payload)| payload).collect()).unwrap()
}

pub(super) fn acknowledge(consumer: &mut Client, message_ids: Vec<command::MessageId>) {
    let ack = message!(command::Ack { consumer_id: ID, message_ids, request_id: Some(1) });
    let response = consumer.request(&Command::Ack(ack));
    assert!(matches!(&response, Command::AckResponse(done) if done.message.is_none()), "{response:?}");
}

pub(super) fn close(mut consumer: Client) {
    consumer.succeed(&Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id: ID })));
}

/// A message, whose payload is one character.
pub(super) struct Stored {
    pub(super) position: Position,
    pub(super) letter: char,
    pub(super) is_acked: bool,
}

pub(super) struct Site {
    pub(super) name: &'static str,
    server: Option<Server>,
    forwarder: Forwarder,
    directory: TempDir,
    /// The stores of a site that is a cluster of one broker. It uses the directory only for its backup.
    engines: Option<MemoryEngines>,
    /// Whether the cluster must recover its ledgers without some objects.
    lacks_objects: bool,
}

/// Starts sites that all replicate to each other.
pub(super) fn mesh<const N: usize>(names: [&'static str; N]) -> [Site; N] {
    connect(names.map(Site::new))
}

/// Makes `sites` replicate to each other.
pub(super) fn connect<const N: usize>(sites: [Site; N]) -> [Site; N] {
    for site in &sites {
        site.replicate_to(&sites.iter().filter(|other| other.name != site.name).collect::<Vec<_>>());
    }
    sites
}

pub(super) fn copy_store(from: &Path, to: &Path) {
    let _may_be_missing = fs::remove_dir_all(to);
    fs::create_dir(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

impl Site {
    pub(super) fn new(name: &'static str) -> Self {
        Self::with_engines(name, None)
    }

    pub(super) fn with_engines(name: &'static str, engines: Option<MemoryEngines>) -> Self {
        let directory = TempDir::new("replicated-subscriptions");
        let mut site = Self {
            name,
            server: None,
            forwarder: Forwarder::new(None),
            directory,
            engines,
            lacks_objects: false,
        };
        site.start();
        change(site.server(), "PUT", TOPIC, "");
        site
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn start(&mut self) {
        let builder = builder(self.name).set(FREQUENCY, "20").unwrap();
        let server = match &self.engines {
            Some(engines) => {
                let link = engines.link();
                link.establish().unwrap();
                let cluster = if self.lacks_objects {
                    link.connect_despite_losses()
                } else {
                    link.connect_without_packing()
                };
                builder.with_cluster(cluster.unwrap()).unwrap()
            }
            None => builder.open(self.path("data")).unwrap(),
        };

        self.forwarder.state().target = Some(server.address());
        self.server = Some(server);
    }

    pub(super) fn stop(&mut self) {
        self.forwarder.state().target = None;
        if let Some(server) = self.server.take() {
            server.shutdown().unwrap();
        }
    }

    /// Sets whether other sites can make new connections to this one.
    pub(super) fn set_reachable(&self, is_reachable: bool) {
        self.forwarder.state().target = is_reachable.then(|| self.server().address());
    }

    pub(super) fn is_running(&self) -> bool {
        self.server.is_some()
    }

    pub(super) fn back_up(&mut self) {
        self.stop();
        match &self.engines {
            Some(engines) => fs::write(self.path("backup"), engines.save()).unwrap(),
            None => copy_store(&self.path("data"), &self.path("backup")),
        }
        self.start();
    }

    pub(super) fn restore(&mut self) {
        self.stop();
        let backup = self.path("backup");
        match &mut self.engines {
            Some(engines) => *engines = MemoryEngines::load(&fs::read(backup).unwrap()).unwrap(),
            None => copy_store(&backup, &self.path("data")),
        }
        self.start();
        resume_replication(self.server());
    }

    /// Like [`restore`](Self::restore), but a single server then uses no position again, as after `folio restore`.
    pub(super) fn restore_with_new_ids(&mut self) {
        if self.engines.is_some() {
            return self.restore();
        }

        self.stop();
        fs::remove_dir_all(self.path("data")).unwrap();
        let backup = StoredBackup::open(&self.path("backup")).unwrap().replaces_original(true);
        backup.restore(&self.path("data"), &mut drop).unwrap();
        self.start();
    }

    /// Stops the server, and damages the entry that contains `text`.
    pub(super) fn damage(&mut self, text: &[u8]) {
        self.stop();
        if let Some(engines) = &self.engines {
            return engines.lose_objects_with(text).unwrap();
        }

        for file in fs::read_dir(self.path("data")).unwrap().map(|file| file.unwrap().path()) {
            let mut bytes = fs::read(&file).unwrap();
            if let Some(at) = bytes.windows(text.len()).take(1 << 20).position(|window| window == text) {
                bytes[at] ^= 1;
                fs::write(file, bytes).unwrap();
            }
        }
    }

    pub(super) fn repair(&mut self) {
        self.stop();
        if let Some(engines) = &self.engines {
            engines.link().repair().unwrap();
        } else {
            folio::repair_directory(&self.path("data"), &self.path("repaired"), true, &mut drop).unwrap();
            fs::remove_dir_all(self.path("data")).unwrap();
            fs::rename(self.path("repaired"), self.path("data")).unwrap();
        }
        self.start();
    }

    /// Restarts a cluster from the state that a crash leaves, without the objects that contain `text`.
    pub(super) fn crash_and_lose(&mut self, text: &[u8]) {
        let engines = MemoryEngines::load(&self.engines.as_ref().unwrap().save()).unwrap();
        self.stop();
        engines.lose_objects_with(text).unwrap();
        self.engines = Some(engines);
        self.lacks_objects = true;
        self.start();
    }

    pub(super) fn recreate_topic(&self) {
        change(self.server(), "DELETE", &format!("{TOPIC}?force=true"), "");
        self.publish("");
    }

    pub(super) fn server(&self) -> &Server {
        self.server.as_ref().unwrap()
    }

    pub(super) fn replicate_to(&self, others: &[&Self]) {
        let others: Vec<_> = others.iter().map(|other| (other.name, other.forwarder.address)).collect();
        replicate(self.server(), self.name, &others);
    }

    /// Sends an admin request for the subscription.
    #[track_caller]
    pub(super) fn admin(&self, method: &str, route: &str, body: &str) {
        change(self.server(), method, &format!("{TOPIC}/subscription/s{route}"), body);
    }

    /// Publishes a message for each letter, without waiting for their replication.
    pub(super) fn publish_with(&self, letters: &str, adjust: impl Fn(&mut Metadata<'static>)) {
        let mut producer = Client::producer(self.server(), "orders");
        for (sequence_id, letter) in (0..).zip(letters.chars()) {
            let mut metadata = Metadata::new("producer", sequence_id, 1);
            adjust(&mut metadata);

            let entry = Entry::new(metadata, letter.to_string().as_bytes()).encode().unwrap();
            producer.write(&send_entry(sequence_id, &entry));
            producer.receipt(sequence_id);
        }
    }

    pub(super) fn publish(&self, letters: &str) {
        self.publish_with(letters, |_| ());
    }

    /// Publishes, and waits until all remotes have the messages.
    pub(super) fn share(&self, letters: &str) {
        self.publish(letters);
        wait_until_replicated(self.server(), "orders");
    }

    pub(super) fn consumer(&self) -> Client {
        let mut consumer = Client::connect(self.server().address());
        consumer.succeed(&replicated("orders"));
        consumer
    }

    /// Asserts that the next messages are `letters`, and acknowledges them.
    #[track_caller]
    pub(super) fn consume(&self, letters: &str) {
        let mut consumer = self.consumer();
        assert_eq!(take(&mut consumer, letters.len().try_into().unwrap()), letters);
        close(consumer);
    }

    pub(super) fn topic(&self) -> Topic {
        wait(self.server().broker().existing_topic("orders")).unwrap()
    }

    pub(super) fn subscription(&self) -> Option<Subscription> {
        wait(self.topic().existing_subscription("s")).ok()
    }

    pub(super) fn messages(&self) -> Vec<Stored> {
        let subscription = self.subscription();
        let cursor = self.topic().ledger().cursor(Position::EARLIEST, || ());

        let mut messages = Vec::new();
        while cursor.unread() > 0 {
            for entry in wait(cursor.try_next_entries(100)).unwrap() {
                let text = str::from_utf8(Entry::parse(&entry.payload).unwrap().payload).unwrap();
                let is_acked =
                    subscription.as_ref().is_some_and(|found| found.is_acknowledged(entry.position, 0));
                messages.push(Stored { position: entry.position, letter: text.parse().unwrap(), is_acked });
            }
        }
        messages
    }

    pub(super) fn backlog(&self) -> String {
        self.messages().iter().filter(|message| !message.is_acked).map(|message| message.letter).collect()
    }

    /// Waits until the subscription exists and has acknowledged all other messages. Asserts that `letters` remain.
    #[track_caller]
    pub(super) fn expect(&self, letters: &str) {
        wait_until(&format!("{} has the backlog {letters:?}", self.name), || {
            self.subscription().is_some() && self.backlog().chars().all(|letter| letters.contains(letter))
        });
        assert_eq!(self.backlog(), letters);
    }
}
