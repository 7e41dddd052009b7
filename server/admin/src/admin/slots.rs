//! Limits the number of HTTP connections, so that neither idle clients nor those without a token keep others out.
//!
//! A fixed number of *basic* slots needs no room in any other limit, so health checks reach a full server. Further
//! connections count like those of the binary protocol. If they have no room, another one is evicted.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use folio_service::memory::Admitted;
use folio_service::service::Service;
use folio_sync::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout};

/// The number of requests in progress at which further ones wait, except for publishes and health checks.
pub(super) const MAX_REQUESTS: usize = 128;
/// The time that a connection has to make an authenticated request, before a waiting one can replace it.
const GRACE: Duration = Duration::from_millis(500);
/// How long a new connection waits for a slot before another connection is asked to close.
const PATIENCE: Duration = Duration::from_millis(20);

/// Why a connection must close to make room for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Eviction {
    /// It has not authenticated in time, and closes at once.
    Stranger,
    /// It has waited longest for another request, and closes after any that is in progress.
    Idle,
}

/// The right to keep a connection open.
pub(super) struct Slot {
    opened_at: Instant,
    /// When the last authenticated request arrived, or `None` if there was none.
    used_at: Mutex<Option<Instant>>,
    is_evicted: AtomicBool,
    eviction: Notify,
    basic: Option<OwnedSemaphorePermit>,
    extra: Option<Admitted>,
}

impl Slot {
    fn new(basic: Option<OwnedSemaphorePermit>, extra: Option<Admitted>) -> Arc<Self> {
        Arc::new(Self {
            opened_at: Instant::now(),
            used_at: Mutex::new(None),
            is_evicted: AtomicBool::new(false),
            eviction: Notify::new(),
            basic,
            extra,
        })
    }

    /// Returns a slot that counts against no limit, and is good for one request.
    pub(super) fn for_one_probe() -> Arc<Self> {
        Self::new(None, None)
    }

    pub(super) fn allows_keep_alive(&self) -> bool {
        self.basic.is_some() || self.extra.is_some()
    }

    /// Records an authenticated request.
    pub(super) fn mark_authenticated(&self) {
        *self.used_at.lock() = Some(Instant::now());
    }

    /// Completes when the connection must close.
    pub(super) async fn evicted(&self) -> Eviction {
        self.eviction.notified().await;
        if self.used_at.lock().is_some() { Eviction::Idle } else { Eviction::Stranger }
    }
}

/// Slots in the order in which they were opened. Some may have been closed.
#[derive(Default)]
struct SlotList(Vec<Weak<Slot>>);

impl SlotList {
    fn push(&mut self, slot: Arc<Slot>) -> Arc<Slot> {
        if self.0.len() == self.0.capacity() {
            self.0.retain(|slot| slot.strong_count() > 0);
            // Otherwise a list that stays nearly full would be searched for each new slot.
            self.0.reserve(self.0.len());
        }
        self.0.push(Arc::downgrade(&slot));
        slot
    }

    /// Returns the open slots that have not been evicted.
    fn remaining(&self) -> impl Iterator<Item = Arc<Slot>> {
        // Relaxed: only the task that assigns slots uses the flag.
        self.0.iter().filter_map(Weak::upgrade).filter(|slot| !slot.is_evicted.load(Ordering::Relaxed))
    }
}

/// A connection that has sent something, and waits for a slot.
struct Waiter {
    has_tls: bool,
    reply: oneshot::Sender<Arc<Slot>>,
}

pub(super) struct Slots {
    service: Arc<Service>,
    permits: Arc<Semaphore>,
    basic: Mutex<SlotList>,
    extra: Mutex<SlotList>,
    /// Oldest first. Some may have been closed.
    waiters: Mutex<VecDeque<Waiter>>,
    new_waiter: Notify,
}

impl Slots {
    pub(super) fn new(service: Arc<Service>) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(service.settings.descriptors.http)),
            service,
            basic: Mutex::default(),
            extra: Mutex::default(),
            waiters: Mutex::default(),
            new_waiter: Notify::new(),
        }
    }

    /// Returns a slot if there is one without an eviction.
    pub(super) fn try_acquire(&self, has_tls: bool) -> Option<Arc<Slot>> {
        if let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() {
            return Some(self.basic.lock().push(Slot::new(Some(permit), None)));
        }

        let admitted = self.service.admit_extra_http_connection(has_tls)?;
        Some(self.extra.lock().push(Slot::new(None, Some(admitted))))
    }

    /// Waits until [`assign_to_waiters`](Self::assign_to_waiters) has a slot. Returns `None` if the server stops.
    pub(super) async fn acquire(&self, has_tls: bool) -> Option<Arc<Slot>> {
        let (reply, slot) = oneshot::channel();
        {
            // The lobby closes the oldest connections first.
            let mut waiters = self.waiters.lock();
            while waiters.front().is_some_and(|waiter| waiter.reply.is_closed()) {
                waiters.pop_front();
            }
            waiters.push_back(Waiter { has_tls, reply });
        }

        self.new_waiter.notify_one();
        slot.await.ok()
    }

    /// Gives slots to the waiting connections, until the runtime stops.
    ///
    /// The newest and the oldest take turns, so that a new client does not wait for a stalled crowd, and no
    /// connection starves.
    pub(super) async fn assign_to_waiters(&self) {
        for take in [VecDeque::pop_back, VecDeque::pop_front].into_iter().cycle() {
            let waiter: Option<Waiter> = take(&mut self.waiters.lock());
            match waiter {
                Some(Waiter { reply, .. }) if reply.is_closed() => {}
                Some(Waiter { has_tls, reply }) => drop(reply.send(self.make_room(has_tls).await)),
                None => self.new_waiter.notified().await,
            }
        }
    }

    /// Returns a slot, and evicts connections until there is one.
    async fn make_room(&self, has_tls: bool) -> Arc<Slot> {
        let mut is_first_attempt = true;
        loop {
            if let Some(slot) = self.try_acquire(has_tls) {
                return slot;
            }
            self.evict_one(std::mem::take(&mut is_first_attempt));

            if let Ok(permit) = timeout(PATIENCE, Arc::clone(&self.permits).acquire_owned()).await {
                let permit = permit.expect("the semaphore is never closed");
                return self.basic.lock().push(Slot::new(Some(permit), None));
            }
        }
    }

    /// Evicts a stranger or, if there is none, the basic slot that has been idle longest, once its grace has passed.
    ///
    /// Freeing an extra slot makes no room if other clients have filled the limits, so only the first attempt does.
    fn evict_one(&self, is_first_attempt: bool) {
        let is_past_grace = |slot: &Arc<Slot>| slot.opened_at.elapsed() >= GRACE;
        let extra_stranger = self
            .extra
            .lock()
            .remaining()
            .take_while(|slot| is_first_attempt && is_past_grace(slot))
            .find(|slot| slot.used_at.lock().is_none());

        // `None` sorts first, and the first of equal keys is chosen.
        let chosen =
            extra_stranger.or_else(|| self.basic.lock().remaining().min_by_key(|slot| *slot.used_at.lock()));
        if let Some(slot) = chosen.filter(is_past_grace) {
            slot.is_evicted.store(true, Ordering::Relaxed);
            slot.eviction.notify_one();
        }
    }
}
