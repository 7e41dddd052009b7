//! Simulated producers, multiplexed on a few threads, each with a limit on in-flight messages.

mod generate;
mod transport;
mod watched;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use crossbeam_utils::CachePadded;
use folio_broker::{PayloadFormat, Publish};
use folio_sync::time::{Clock, Instant, SystemClock};

use crate::payload::EntryEncoder;
use crate::random::Random;
use crate::run::RunError;
use crate::settings::{Fault, Keys, Settings};
use crate::timeline::Timeline;

pub(crate) use self::transport::{LocalTransport, Transport};
use self::watched::{Acks, HALT, LEAVE, slot};
pub(crate) use self::watched::{Hears, Watched};

/// An in-flight entry.
#[derive(Clone, Copy, Debug, Default)]
struct OnItsWay {
    sent_nanos: u64,
    /// Index into [`Driver::keys`].
    key: u32,
    messages: u32,
}

/// A producer and its in-flight entries.
struct Sender {
    name: String,
    acks: Arc<CachePadded<Acks>>,
    number: u32,
    topic: usize,
    /// Number of entries published. `seen` counts those whose receipts have been processed.
    entries: u64,
    seen: u64,
    /// Number of messages generated. `outstanding` counts those in flight.
    messages: u64,
    outstanding: u32,
    ring: Box<[OnItsWay]>,
}

/// One producer thread's workload for a warm-up round or the measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part {
    /// Maximum number of messages to send.
    pub(crate) messages: u64,
    /// Maximum time to send for.
    pub(crate) time: Duration,
    /// Messages per second, or `None` for no limit.
    pub(crate) rate: Option<f64>,
    /// Whether to record latencies and inject faults.
    pub(crate) is_measured: bool,
}

/// A message key: `at` is its index in [`Driver::keys`], and `name` is the value sent in messages.
#[derive(Clone, Copy, Debug)]
struct Key {
    at: u32,
    name: u32,
}

/// Set in an element of [`Driver::keys`] while that device has a message in flight.
const BUSY: u32 = 1 << 31;

/// Drives the producers of one thread.
pub(crate) struct Driver {
    settings: Settings,
    format: PayloadFormat,
    encoder: EntryEncoder,
    clock: Arc<SystemClock>,
    /// The clock's origin, in milliseconds since the Unix epoch.
    origin_ms: u64,
    transport: Box<dyn Transport>,
    watched: Arc<Watched>,
    thread: u32,
    senders: Vec<Sender>,
    /// The index of the producer that sends first in the next pass.
    first: usize,
    /// The next sequence number of each key that this thread owns.
    keys: Vec<u32>,
    random: Random,
    outstanding: u64,
    most_outstanding: u64,
    stored: u64,
    shift: u32,
    pub(crate) latency: Timeline,
    batch: Vec<Bytes>,
    /// Entries queued for the next call to `publish`.
    outbox: Vec<Publish>,
}

impl Driver {
    /// Creates the driver for `thread` and attaches its producers.
    pub(crate) fn new(
        settings: &Settings,
        format: PayloadFormat,
        thread: u32,
        clock: &Arc<SystemClock>,
        transport: Box<dyn Transport>,
        watched: &Arc<Watched>,
    ) -> Result<Self, RunError> {
        let producers = &settings.producers;
        let threads = u32::try_from(producers.threads).unwrap_or(1);
        let wall = clock.wall().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        let since = clock.now().since(Instant::ORIGIN);
        let share = |all: u32| all / threads + u32::from(thread < all % threads);
        let keys = match settings.keys {
            Keys::Own(each) => each * share(producers.count),
            Keys::Devices(all) => share(all),
        };
        let mut driver = Self {
            settings: settings.clone(),
            format,
            encoder: EntryEncoder::new(settings.payload_bytes, transport.key_format()),
            clock: Arc::clone(clock),
            origin_ms: u64::try_from(wall.saturating_sub(since).as_millis()).unwrap_or(0),
            transport,
            watched: Arc::clone(watched),
            thread,
            senders: Vec::new(),
            first: 0,
            keys: vec![0; keys as usize],
            random: Random::new(settings.seed, thread.into()),
            outstanding: 0,
            most_outstanding: share(producers.all_outstanding).into(),
            stored: 0,
            shift: producers.batch.next_power_of_two().trailing_zeros(),
            latency: Timeline::default(),
            batch: Vec::new(),
            outbox: Vec::new(),
        };
        for client in (thread..producers.count).step_by(threads as usize) {
            let count = u32::try_from(settings.topics).unwrap_or(u32::MAX);
            match settings.keys {
                Keys::Own(_) => driver.join(client, client, (client % count) as usize)?,
                Keys::Devices(_) => {
                    for topic in 0..count {
                        driver.join(client, client * count + topic, topic as usize)?;
                    }
                }
            }
        }
        Ok(driver)
    }

    /// Returns the number of broker producers in a run. With device keys, each client has one per topic.
    pub(crate) fn senders(settings: &Settings) -> u32 {
        let topics = if let Keys::Devices(_) = settings.keys { settings.topics } else { 1 };
        settings.producers.count.saturating_mul(u32::try_from(topics).unwrap_or(u32::MAX))
    }

    /// Attaches a producer to `topic`.
    fn join(&mut self, client: u32, number: u32, topic: usize) -> Result<(), RunError> {
        let most = u64::from(self.settings.producers.outstanding).min(self.most_outstanding);
        // Reserve an extra slot for an injected duplicate.
        let slots = usize::try_from(most + 1).unwrap_or(1).next_power_of_two();
        let at_nanos = (0..slots).map(|_| AtomicU64::new(0)).collect();
        let acks = Arc::new(CachePadded::new(Acks { told: AtomicU64::new(0), at_nanos }));
        let hears = Hears { acks: Arc::clone(&acks), shift: self.shift, watched: Arc::clone(&self.watched) };
        let name = format!("producer-{client}-topic-{topic}");
        self.transport.create_producer(&name, topic, hears)?;
        let ring = vec![OnItsWay::default(); slots].into();
        self.senders.push(Sender {
            name,
            acks,
            number,
            topic,
            entries: 0,
            seen: 0,
            messages: 0,
            outstanding: 0,
            ring,
        });
        Ok(())
    }

    /// Sends `part` and blocks until no messages are in flight or the run is aborted.
    pub(crate) fn run(&mut self, part: &Part) {
        let began = self.clock.now();
        if part.is_measured {
            self.latency.begin(began.as_nanos());
        }
        let mut sending = Sending {
            left: part.messages,
            sent: 0,
            fault: self
                .settings
                .fault
                .filter(|fault| part.is_measured && self.thread == 0 && *fault != Fault::Stall),
            fault_at: 0,
        };
        sending.fault_at = match sending.fault {
            Some(Fault::Loss) => 1,
            Some(fault) => part.messages.div_ceil(2).max(fault.needs().into()),
            None => 0,
        };
        let mut idle = 0;
        loop {
            let orders = self.watched.orders();
            let elapsed = self.clock.now().since(began);
            if orders >= HALT || elapsed >= part.time {
                sending.left = 0;
            }
            let allowed = part.rate.map_or(u64::MAX, |rate| due(rate, elapsed));
            let most = allowed.saturating_sub(sending.sent).min(sending.left);
            let sent = sending.sent;
            let has_seen = match self.settings.keys {
                Keys::Own(each) => self.send_own(each, most, &mut sending),
                Keys::Devices(_) => self.send_of_devices(most, &mut sending),
            };
            if has_seen {
                self.watched.stored[self.thread as usize].store(self.stored, Ordering::Relaxed);
            }
            if sending.left == 0 && self.outstanding == 0 || orders >= LEAVE {
                return;
            }
            idle = if has_seen || sending.sent > sent { 0 } else { idle + 1 };
            self.transport.wait(idle);
        }
    }

    /// Keeps the producers' connections alive between two calls to [`run`](Self::run).
    pub(crate) fn keep_alive(&mut self) {
        self.transport.keep_alive();
    }

    /// Fills each producer's in-flight window from its own keys, sending up to `most` messages in total.
    ///
    /// Returns `true` if any receipts were processed.
    fn send_own(&mut self, keys: u32, most: u64, sending: &mut Sending) -> bool {
        let (mut has_seen, mut left, mut held) = (false, most, (usize::MAX, false));
        let (first, takes_turns) = (self.first, self.transport.takes_turns());
        for at in (first..self.senders.len()).chain(0..first) {
            // With a `rate`, most producers have nothing in flight and nothing to send.
            if self.senders[at].seen < self.senders[at].entries {
                has_seen |= self.see(at);
            }
            if left == 0 {
                continue;
            }
            let mut room = self.room(at).min(left);
            let topic = self.senders[at].topic;
            if at.is_multiple_of(8) || held.0 != topic {
                // Amortize the backpressure check over several producers.
                held = (topic, self.holds_back(topic));
            }
            if room == 0 || held.1 {
                continue;
            }
            let now = self.clock.now().as_nanos();
            while room > 0 {
                let own = self.random.below(keys);
                let first = u32::try_from(at).unwrap_or(0) * keys;
                let key = Key { at: first + own, name: self.senders[at].number * keys + own };
                let sent = self.send(at, key, room, now, sending);
                if sent == 0 {
                    break;
                }
                (room, left) = (room - sent, left - sent);
            }
            self.publish(at);
            if takes_turns {
                self.first = at + 1;
            }
        }
        has_seen
    }

    /// Sends up to `most` messages from idle devices, each through a random producer.
    ///
    /// Returns `true` if any receipts were processed.
    fn send_of_devices(&mut self, most: u64, sending: &mut Sending) -> bool {
        let mut has_seen = false;
        for at in 0..self.senders.len() {
            has_seen |= self.see(at);
        }
        let topics = self.settings.topics;
        if (0..topics).any(|topic| self.holds_back(topic)) {
            return has_seen;
        }
        let devices = u32::try_from(self.keys.len()).unwrap_or(u32::MAX);
        let clients = u32::try_from(self.senders.len() / topics).unwrap_or(u32::MAX);
        let threads = u32::try_from(self.settings.producers.threads).unwrap_or(1);
        let (mut left, mut now) = (most, 0);
        while left > 0 && self.outstanding < self.most_outstanding.min(devices.into()) {
            // Amortize the clock read over several messages.
            if (most - left).is_multiple_of(16) {
                now = self.clock.now().as_nanos();
            }
            let mut device = self.random.below(devices);
            while self.keys[device as usize] & BUSY != 0 {
                device = (device + 1) % devices;
            }
            let key = Key { at: device, name: device * threads + self.thread };
            let topic = key.name as usize % topics;
            let first = self.random.below(clients);
            let mut any = (0..clients).map(|more| ((first + more) % clients) as usize * topics + topic);
            let Some(at) = any.find(|at| self.room(*at) > 0) else { break };
            let sent = self.send(at, key, 1, now, sending);
            if sent == 0 {
                break;
            }
            self.publish(at);
            self.keys[device as usize] |= BUSY;
            left = left.saturating_sub(sent);
        }
        has_seen
    }

    /// Returns how many more messages the in-flight limits allow producer `at` to send.
    fn room(&self, at: usize) -> u64 {
        let own = self.settings.producers.outstanding - self.senders[at].outstanding;
        u64::from(own).min(self.most_outstanding - self.outstanding)
    }

    /// Returns `true` if publishing must pause because a subscription of `topic` exceeds `producers.unread`.
    fn holds_back(&self, topic: usize) -> bool {
        let unread = self.settings.producers.unread;
        unread != 0 && self.transport.unread(topic) > unread
    }

    /// Processes the new receipts of producer `at`. Returns `true` if there were any.
    fn see(&mut self, at: usize) -> bool {
        let Sender { acks, ring, seen, outstanding, .. } = &mut self.senders[at];
        let has_devices = matches!(self.settings.keys, Keys::Devices(_));
        let told = acks.told.load(Ordering::Acquire);
        if told <= *seen {
            return false;
        }
        let at_nanos = |entry| acks.at_nanos[slot(entry, ring.len())].load(Ordering::Relaxed);
        let mut recorder = self.latency.at(at_nanos(told - 1));
        for entry in *seen..told {
            let OnItsWay { sent_nanos, key, messages } = ring[slot(entry, ring.len())];
            for _ in 0..messages {
                recorder.record(sent_nanos, at_nanos(entry));
            }
            if has_devices {
                self.keys[key as usize] &= !BUSY;
            }
            *outstanding -= messages;
            self.outstanding -= u64::from(messages);
            self.stored += u64::from(messages);
        }
        *seen = told;
        true
    }

    /// Publishes the outbox through producer `at`.
    fn publish(&mut self, at: usize) {
        if !self.outbox.is_empty() {
            self.transport.publish(at, &mut self.outbox);
        }
    }

    /// Writes the number of messages sent for each of this thread's keys into `sent`, indexed by key.
    pub(crate) fn note_sent(&self, sent: &mut [u32]) {
        let threads = self.settings.producers.threads;
        match self.settings.keys {
            Keys::Own(each) => {
                let each = each as usize;
                for (sender, keys) in self.senders.iter().zip(self.keys.chunks(each)) {
                    sent[sender.number as usize * each..][..each].copy_from_slice(keys);
                }
            }
            Keys::Devices(_) => {
                let own = sent.iter_mut().skip(self.thread as usize).step_by(threads);
                for (sent, key) in own.zip(&self.keys) {
                    *sent = key & !BUSY;
                }
            }
        }
    }
}

/// A driver's progress through a [`Part`].
struct Sending {
    left: u64,
    sent: u64,
    /// A pending fault, injected when `left` drops to `fault_at`.
    fault: Option<Fault>,
    fault_at: u64,
}

/// Returns the number of messages due after `elapsed` at `rate` messages per second.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "rounds down a count >= 0")]
fn due(rate: f64, elapsed: Duration) -> u64 {
    (rate * elapsed.as_secs_f64()) as u64
}
