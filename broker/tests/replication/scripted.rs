//! A remote whose responses the test decides, and a source topic that replicates to it.

use std::ops::Range;
use std::time::Duration;

use folio_broker::{
    Message, Producer, RemoteConnector, RemoteError, RemoteListener, RemoteOptions, RemoteProducer,
    RemoteStatus, ReplicationStream, Topic, TopicOptions,
};
use folio_ledger::{Answer, Position};
use folio_sync::{Arc, Mutex};

use crate::helpers::{change, counted, pass, run, status, to_eu};
use crate::support::node::{TestNode, publish, retain_all};
use crate::support::{at, inject_panic};

/// The delay before the first attempt to reconnect.
pub(crate) const RECONNECT: Duration = Duration::from_millis(100);

/// How the remote answers an attempt to connect.
#[derive(Clone, Copy, Default)]
pub(crate) enum OnConnect {
    #[default]
    Accept,
    Refuse,
    Panic,
}

type Hook = Arc<dyn Fn(&Scripted) + Send + Sync>;

#[derive(Default)]
pub(crate) struct Script {
    pub(crate) on_connect: OnConnect,
    /// Runs inside each `send`, after the batch is recorded.
    pub(crate) on_send: Option<Hook>,
    /// Runs once, just before the next read.
    pub(crate) before_read: Option<Hook>,
    pub(crate) is_congested: bool,
    pub(crate) needs_cpu: bool,
    pub(crate) last_position: Option<Position>,
    pub(crate) attempts: usize,
    pub(crate) open_producers: usize,
    pub(crate) streams: Vec<ReplicationStream>,
    /// The listener of each accepted connection.
    pub(crate) listeners: Vec<Arc<dyn RemoteListener>>,
    /// The entry IDs of each batch since the last call of `sent`.
    pub(crate) batches: Vec<Vec<i64>>,
    is_sending: bool,
}

#[derive(Clone, Default)]
pub(crate) struct Scripted(pub(crate) Arc<Mutex<Script>>);

impl Scripted {
    pub(crate) fn on_send(&self, hook: impl Fn(&Self) + Send + Sync + 'static) {
        self.0.lock().on_send = Some(Arc::new(hook));
    }

    /// Acknowledges each batch from within `send`.
    pub(crate) fn acknowledge_inline(&self) {
        self.on_send(|remote| {
            let last = *remote.0.lock().batches.last().unwrap().last().unwrap();
            remote.ack(last);
        });
    }

    pub(crate) fn listener(&self) -> Arc<dyn RemoteListener> {
        Arc::clone(self.0.lock().listeners.last().unwrap())
    }

    pub(crate) fn ack(&self, entry: i64) {
        self.listener().acknowledged(at(entry));
    }

    pub(crate) fn fail(&self) {
        self.listener().failed(RemoteError::retryable("connection reset"));
    }

    /// Returns the entry IDs that were sent since the last call.
    pub(crate) fn sent(&self) -> Vec<i64> {
        std::mem::take(&mut self.0.lock().batches).concat()
    }

    pub(crate) fn open_producers(&self) -> usize {
        self.0.lock().open_producers
    }
}

impl RemoteConnector for Scripted {
    fn connect(
        &self,
        stream: &ReplicationStream,
        listener: Box<dyn RemoteListener>,
    ) -> Answer<Box<dyn RemoteProducer>, RemoteError> {
        folio_ledger::ask(|done: folio_ledger::Done<Box<dyn RemoteProducer>, _>| {
            let mut script = self.0.lock();
            script.attempts += 1;
            script.streams.push(stream.clone());
            let on_connect = script.on_connect;
            if let OnConnect::Accept = on_connect {
                script.listeners.push(listener.into());
                script.open_producers += 1;
            }
            drop(script);
            match on_connect {
                OnConnect::Accept => done.complete(Ok(Box::new(Connection(self.clone())))),
                OnConnect::Refuse => done.complete(Err(RemoteError::retryable("connection refused"))),
                OnConnect::Panic => inject_panic(),
            }
        })
    }
}

struct Connection(Scripted);

impl RemoteProducer for Connection {
    fn send(&mut self, entries: Vec<Message>) {
        let mut script = self.0.0.lock();
        assert!(!std::mem::replace(&mut script.is_sending, true), "`send` was called recursively");
        script.batches.push(entries.iter().map(|entry| entry.position.entry).collect());
        let hook = script.on_send.clone();
        drop(script);
        if let Some(hook) = hook {
            hook(&self.0);
        }
        self.0.0.lock().is_sending = false;
    }

    fn is_writable(&self) -> bool {
        let hook = self.0.0.lock().before_read.take();
        if let Some(hook) = hook {
            hook(&self.0);
        }
        !self.0.0.lock().is_congested
    }

    fn last_position(&self) -> Option<Position> {
        self.0.0.lock().last_position
    }

    fn needs_cpu(&self) -> bool {
        self.0.0.lock().needs_cpu
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let mut script = self.0.0.lock();
        (script.open_producers, script.is_sending) = (script.open_producers - 1, false);
    }
}

/// An empty topic that is connected to a scripted remote.
pub(crate) struct Source {
    pub(crate) remote: Scripted,
    pub(crate) topic: Topic,
    producer: Producer,
    pub(crate) node: TestNode,
}

impl Source {
    /// Every read goes to storage, and returns counted payloads.
    pub(crate) fn uncached(configure: impl FnOnce(&mut RemoteOptions)) -> Self {
        let node = TestNode::uncached(retain_all());
        node.storage.map_payloads(counted);
        Self::new(node, configure)
    }

    pub(crate) fn cached(topic: TopicOptions, configure: impl FnOnce(&mut RemoteOptions)) -> Self {
        Self::new(TestNode::with_cache(topic, 64 << 20), configure)
    }

    pub(crate) fn new(node: TestNode, configure: impl FnOnce(&mut RemoteOptions)) -> Self {
        let (remote, (topic, producer), mut options) = (Scripted::default(), node.topic_with(0), to_eu());
        node.broker.register_cluster("eu", remote.clone());
        configure(&mut options);
        assert_eq!(change(&node, topic.add_remote(options)), Ok(()));
        Self { remote, topic, producer, node }
    }

    /// Stores entries, without running the replicator.
    pub(crate) fn store(&mut self, entries: Range<u64>) {
        publish(&mut self.producer, entries);
        while self.node.worker.run_all() > 0 {}
    }

    pub(crate) fn publish(&mut self, entries: Range<u64>) {
        self.store(entries);
        self.run();
    }

    pub(crate) fn run(&self) {
        run(&[&self.node]);
    }

    pub(crate) fn pass(&self, time: Duration) {
        pass(&[&self.node], time);
    }

    /// Lets all but the last 100 ms of `time` pass.
    pub(crate) fn pass_almost(&self, time: Duration) {
        self.pass(time.saturating_sub(RECONNECT));
    }

    pub(crate) fn status(&self) -> RemoteStatus {
        status(&self.topic)
    }

    /// Returns the first entry ID of each storage read since the last call.
    pub(crate) fn reads(&self) -> Vec<i64> {
        self.node.storage.reads().into_iter().map(|(first, _)| first).collect()
    }

    pub(crate) fn is_cursor_open(&self) -> bool {
        self.topic.ledger().cursors()[0].is_open
    }
}
