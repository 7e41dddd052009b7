//! Simulated consumers, which verify and acknowledge messages and replenish their permits.

use std::hint::black_box;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::Duration;

use folio_broker::{Batch, CloseReason, Consumer, ConsumerHandle, Message, PayloadFormat, WriteStatus};
use folio_executor::Worker;
use folio_ledger::Position;
use folio_sync::Mutex;
use folio_sync::time::{Clock, SystemClock};
use folio_turn::{Demand, Next, Stranded, Turn, Work};

use crate::application::{Application, Arrival};
use crate::payload::{Fields, decode, decode_entry};
use crate::producers::Driver;
use crate::scenario::Scenario;
use crate::settings::{Acknowledge, Fault, Settings};

/// Messages are in the receive queue.
const MAIL: Demand = Demand::soft(0);
/// The consumer must disconnect without processing its receive queue.
const LEAVE: Demand = Demand::urgent(0);

/// Target duration of one sleep of a slow consumer, which acknowledges a group of messages after each sleep.
const SLOW_FOR: Duration = Duration::from_millis(20);

/// Number of payloads prefetched into the CPU cache at a time.
const AHEAD: usize = 16;

/// Prefetches the first three cache lines of `payload` by reading a byte of each.
#[inline]
fn touch(payload: &[u8]) -> u8 {
    payload.first().unwrap_or(&0) ^ payload.get(64).unwrap_or(&0) ^ payload.get(128).unwrap_or(&0)
}

/// Returns how many entries a consumer that takes `slow_for` for each processes before it acknowledges them.
pub(crate) fn group_size(slow_for: Duration) -> usize {
    let size = SLOW_FOR.as_nanos().checked_div(slow_for.as_nanos());
    size.map_or(usize::MAX, |size| usize::try_from(size).unwrap_or(1).max(1))
}

/// Counters of consumer-side failures.
#[derive(Debug, Default)]
pub(crate) struct Trouble {
    /// Number of acknowledgements that the broker rejected.
    pub(crate) refused: AtomicU64,
    /// Consumers that the broker closed.
    pub(crate) closed: AtomicU64,
}

/// The receive queue.
#[derive(Debug, Default)]
struct Mail {
    messages: Vec<Message>,
    permits: u32,
    /// Buffered payload bytes. Tracked only if watermarks are set.
    bytes: usize,
    is_full: bool,
}

/// The consumer state shared with the dispatcher.
pub(crate) struct Client {
    mail: Mutex<Mail>,
    turn: OnceLock<Turn<Receiver>>,
    worker: Worker,
    /// The handle for acknowledgements and permits, set once the consumer is attached.
    handle: OnceLock<Weak<ConsumerHandle>>,
    has_left: AtomicBool,
    around: Arc<Around>,
}

impl Client {
    fn demand(&self, demand: Demand) {
        if let Some(turn) = self.turn.get()
            && turn.record(demand).must_run()
            && let Err(stranded) = turn.schedule(&self.worker)
        {
            stranded.settle();
        }
    }

    /// Stores the handle of the newly attached consumer.
    pub(crate) fn joined(&self, handle: &Arc<ConsumerHandle>) {
        self.handle.get_or_init(|| Arc::downgrade(handle));
    }

    /// Asks the consumer to disconnect after its current batch.
    pub(crate) fn leave(&self) {
        self.demand(LEAVE);
    }

    /// Releases `bytes` of the receive buffer. Returns `true` if this made the consumer writable again.
    fn has_room(&self, bytes: usize, low_watermark: usize) -> bool {
        let mut mail = self.mail.lock();
        mail.bytes -= bytes;
        let has_room = mail.is_full && mail.bytes <= low_watermark;
        mail.is_full &= !has_room;
        has_room
    }

    /// Returns `true` if the consumer has disconnected and can be replaced.
    pub(crate) fn has_left(&self) -> bool {
        self.has_left.load(Ordering::Acquire)
    }
}

impl Consumer for Client {
    fn deliver(&self, Batch { messages, permits, .. }: Batch<'_>) -> WriteStatus {
        let mut mail = self.mail.lock();
        mail.permits += permits;
        let (high, _) = self.around.settings.consumers.watermarks;
        if high > 0 {
            mail.bytes += messages.iter().map(|message| message.payload.len()).sum::<usize>();
            mail.is_full = mail.bytes > high;
        }
        mail.messages.append(messages);
        let handed = if mail.is_full { WriteStatus::Later } else { WriteStatus::On };
        drop(mail);
        self.demand(MAIL);
        handed
    }

    fn closed(&self, _why: CloseReason) {
        self.around.trouble.closed.fetch_add(1, Ordering::Relaxed);
    }
}

/// The identity of a consumer, which is stable across restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seat {
    pub(crate) application: usize,
    pub(crate) topic: usize,
    /// Index of the consumer within its subscription.
    pub(crate) number: u32,
}

impl Seat {
    /// Returns the name of the consumer's subscription.
    pub(crate) fn subscription(application: usize) -> String {
        format!("application-{application}")
    }

    /// Returns the consumer's name.
    pub(crate) fn name(self) -> String {
        format!("application-{}-consumer-{}", self.application, self.number)
    }

    /// Returns `true` if the consumer simulates a processing time.
    pub(crate) fn is_slow(self, settings: &Settings) -> bool {
        let consumers = &settings.consumers;
        !consumers.slow_for.is_zero()
            && ((self.number as usize) < consumers.slow || self.application < consumers.slow_applications)
    }

    /// Returns the number of messages of its application after which the consumer stalls, if it does.
    pub(crate) fn stalls_after(self, settings: &Settings) -> Option<u64> {
        let is_first = self == Self { application: 0, topic: 0, number: 0 };
        settings.messages.filter(|_| is_first && settings.fault == Some(Fault::Stall)).map(|all| all / 2)
    }
}

/// Selects the consumers to restart, rotating through those of each subscription.
#[derive(Debug, Default)]
pub(crate) struct Rotation {
    /// Index of the next consumer to restart in each subscription.
    next: u32,
}

impl Rotation {
    /// Advances by `fraction` of `count` consumers, and returns a test for the consumers it passed.
    pub(crate) fn advance(&mut self, count: usize, fraction: f64) -> impl Fn(Seat) -> bool + use<> {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "the result is in 0..=count"
        )]
        let some = (f64::from(count) * fraction).ceil() as u32;
        let from = self.next;
        self.next = (from + some) % count;
        move |seat| (seat.number + count - from) % count < some
    }
}

/// A consumer's worker thread and simulated delays.
#[derive(Clone, Debug)]
pub(crate) struct Manner {
    pub(crate) worker: Worker,
    /// Index of the worker's entry in [`Application::lanes`].
    pub(crate) lane: usize,
    /// Simulated processing time per message.
    pub(crate) slow_for: Duration,
    /// The consumer stalls once its application has received this many messages.
    pub(crate) stalls_after: Option<u64>,
}

/// State shared by all consumers of a run.
pub(crate) struct Around {
    pub(crate) clock: Arc<SystemClock>,
    pub(crate) applications: Box<[Application]>,
    pub(crate) trouble: Trouble,
    pub(crate) settings: Settings,
    pub(crate) format: PayloadFormat,
}

impl Around {
    /// Creates the state for consumers on `threads` threads.
    pub(crate) fn new(scenario: &Scenario, clock: &Arc<SystemClock>, threads: usize) -> Arc<Self> {
        let settings = &scenario.settings;
        let application = |_| Application::new(settings, Driver::senders(settings), threads);
        Arc::new(Self {
            clock: Arc::clone(clock),
            applications: (0..settings.consumers.applications).map(application).collect(),
            trouble: Trouble::default(),
            format: scenario.extra.format,
            settings: settings.clone(),
        })
    }

    /// Creates an unattached consumer for `seat`.
    pub(crate) fn client(self: &Arc<Self>, seat: Seat, manner: Manner) -> Arc<Client> {
        let worker = manner.worker.clone();
        let client = Arc::new(Client {
            mail: Mutex::default(),
            turn: OnceLock::new(),
            worker: worker.clone(),
            handle: OnceLock::new(),
            has_left: AtomicBool::new(false),
            around: Arc::clone(self),
        });
        let receiver = Receiver {
            client: Arc::downgrade(&client),
            seat,
            manner,
            around: Arc::clone(self),
            messages: Vec::new(),
            positions: Vec::new(),
            used: 0,
        };
        client.turn.get_or_init(|| Turn::builder(receiver).yield_to(worker));
        client
    }
}

/// The processing side of a consumer, owned by its [`Turn`].
pub(crate) struct Receiver {
    client: Weak<Client>,
    seat: Seat,
    manner: Manner,
    around: Arc<Around>,
    messages: Vec<Message>,
    positions: Vec<Position>,
    /// Permits used and not yet replenished.
    used: u32,
}

impl Receiver {
    /// Drains the receive queue. Returns `true` if any messages were processed.
    fn receive(&mut self) -> bool {
        let Some(client) = self.client.upgrade() else { return false };
        let Some(handle) = client.handle.get().and_then(Weak::upgrade) else { return false };
        let application = &self.around.applications[self.seat.application];
        let has_stalled = self.manner.stalls_after.is_some_and(|after| application.unique() >= after);
        if client.has_left() || has_stalled {
            return false;
        }
        let mut messages = std::mem::take(&mut self.messages);
        let mut mail = client.mail.lock();
        std::mem::swap(&mut mail.messages, &mut messages);
        self.used += std::mem::take(&mut mail.permits);
        let bytes = mail.bytes;
        drop(mail);
        if let Some(after) = self.manner.stalls_after {
            // Stall mid-batch, because this batch may contain all remaining messages.
            let more = after.saturating_sub(application.unique());
            messages.truncate(usize::try_from(more).unwrap_or(usize::MAX));
        }
        if messages.is_empty() {
            // Reuse the allocation.
            self.messages = messages;
            return false;
        }
        let slow_for = self.manner.slow_for;
        for part in messages.chunks(group_size(slow_for)) {
            if !slow_for.is_zero() {
                thread::sleep(slow_for * u32::try_from(part.len()).unwrap_or(u32::MAX));
            }
            self.check(part);
            if !self.acknowledge(&handle) {
                self.around.trouble.refused.fetch_add(1, Ordering::Relaxed);
            }
        }
        messages.clear();
        self.messages = messages;
        if self.used >= (self.around.settings.consumers.receive_queue / 2).max(1) {
            handle.flow(std::mem::take(&mut self.used));
        }
        let (high, low) = self.around.settings.consumers.watermarks;
        if high > 0 && client.has_room(bytes, low) {
            handle.written();
        }
        true
    }

    fn check(&mut self, messages: &[Message]) {
        let application = &self.around.applications[self.seat.application];
        let lane = &application.lanes[self.manner.lane];
        let entries = self.around.format == PayloadFormat::Entries;
        let now = self.around.clock.now().as_nanos();
        let mut latency = lane.latency.lock();
        let mut recorder = latency.at(now, &application.latency);
        let mut unique = 0;
        let is_scattered = !self.around.settings.consumers.sharing.gives_all_to_one();
        for (at, message) in messages.iter().enumerate() {
            if is_scattered && at.is_multiple_of(AHEAD) {
                // The payloads are in another core's cache, so prefetch several to overlap the misses. A
                // single active consumer reads sequentially and can rely on the hardware prefetcher.
                let few = messages[at..].iter().take(AHEAD);
                black_box(few.fold(0, |sum, next| sum ^ touch(&next.payload)));
            }
            let Seat { topic, number: consumer, .. } = self.seat;
            let arrival = Arrival { topic, position: message.position, consumer };
            let mut arrived = |fields: Option<Fields>| {
                if let Some(fields) = &fields {
                    recorder.record(fields.sent_nanos, now);
                }
                unique += u64::from(application.arrived(arrival, fields));
            };
            if entries {
                decode_entry(&message.payload, arrived);
            } else {
                arrived(decode(&message.payload));
            }
            self.positions.push(message.position);
        }
        drop(recorder);
        drop(latency);
        lane.unique.fetch_add(unique, Ordering::Relaxed);
    }

    /// Acknowledges the verified messages. Returns `false` if the broker rejected an acknowledgement.
    fn acknowledge(&mut self, handle: &ConsumerHandle) -> bool {
        let is_taken = match self.around.settings.consumers.acknowledge {
            Acknowledge::Together => handle.acknowledge(&self.positions).is_ok(),
            Acknowledge::Each => {
                self.positions.iter().all(|position| handle.acknowledge([*position]).is_ok())
            }
            Acknowledge::Cumulative => {
                self.positions.last().is_none_or(|position| handle.acknowledge_up_to(*position).is_ok())
            }
        };
        self.positions.clear();
        is_taken
    }

    /// Closes the consumer. The broker redelivers its unacknowledged messages.
    fn leave(&self) {
        let Some(client) = self.client.upgrade() else { return };
        if let Some(handle) = client.handle.get().and_then(Weak::upgrade) {
            handle.close();
        }
        client.has_left.store(true, Ordering::Release);
    }
}

impl Work for Receiver {
    fn step(&mut self, _turn: &Turn<Self>, demand: Demand) -> Next {
        if demand.contains(LEAVE) {
            self.leave();
        } else if self.receive() {
            return Next::Again;
        }
        Next::Idle
    }

    fn stranded(stranded: Stranded<Self>) {
        drop(stranded.ownership);
    }
}
