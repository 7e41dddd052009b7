//! The queue of a consumer, and how it joins its subscription again.

use std::collections::VecDeque;
use std::fmt;
use std::task::{Poll, Waker};

use folio_ledger::{CursorError, Done, Position};
use folio_sync::unwind::contained;
use folio_sync::{Arc, Mutex};
use folio_wire::{Batch as Messages, Entry};

use super::receiving::{ConsumerSettings, ReceiveError, Received};
use super::wake;
use crate::broker::Broker;
use crate::consumer::{Batch, Consumer as Outlet, Handed, Message};
use crate::error::{Closed, SubscribeError, TopicError};
use crate::subscription::{ConsumerHandle, Subscription};
use crate::topic::Topic;
use crate::util::retry::{Backoff, later};

#[derive(Default)]
pub(super) struct Queue {
    pub(super) messages: VecDeque<Received>,
    pub(super) wakers: Vec<Waker>,
    pub(super) handle: Option<Arc<ConsumerHandle>>,
    /// Permits that were used and not given again.
    used: u64,
    epoch: u64,
    /// How often the subscription has gone to another place: what was received before is not acknowledged after.
    pub(super) moves: u64,
    /// How often it has joined, and was closed: what comes for it as it was before is nobody's.
    place: u64,
    /// Nothing comes any more, once the queue is empty.
    ended: Option<ReceiveError>,
    /// Nobody is to receive any more; what was received may be acknowledged.
    pub(super) is_stopped: bool,
    /// Nobody has it any more.
    pub(super) is_dropped: bool,
}

pub(super) struct Inner {
    pub(super) broker: Broker,
    pub(super) topic: String,
    pub(super) subscription: String,
    pub(super) settings: ConsumerSettings,
    pub(super) queue: Mutex<Queue>,
    pub(super) backoff: Mutex<Backoff>,
}

/// What the dispatcher calls, as long as the consumer has this place.
struct Ear {
    inner: Arc<Inner>,
    place: u64,
    moves: u64,
}

impl Queue {
    /// Drops what is in it; the permits that it is for.
    pub(super) fn clear(&mut self) -> (VecDeque<Received>, u64) {
        let dropped = std::mem::take(&mut self.messages);
        let permits = dropped.len() as u64 + std::mem::take(&mut self.used);
        (dropped, permits)
    }

    /// Has this woken as something happens.
    fn wait(&mut self, waker: &mut Option<Waker>) {
        let new = waker.take_if(|waker| !self.wakers.iter().any(|known| known.will_wake(waker)));
        self.wakers.extend(new);
    }
}

/// Gives permits, however many they are.
fn flow(handle: &ConsumerHandle, mut permits: u64) {
    while permits > 0 {
        let some = u32::try_from(permits).unwrap_or(u32::MAX);
        handle.flow(some);
        permits -= u64::from(some);
    }
}

impl Inner {
    /// The next message; without one this is woken when there is.
    pub(super) fn next(&self, mut waker: Option<Waker>) -> Poll<Result<Received, ReceiveError>> {
        let mut queue = self.queue.lock();
        if queue.is_stopped {
            return Poll::Ready(Err(ReceiveError::Closed(Closed::ByOwner)));
        }
        let Some(message) = queue.messages.pop_front() else {
            if let Some(why) = &queue.ended {
                return Poll::Ready(Err(why.clone()));
            }
            queue.wait(&mut waker);
            drop(queue);
            return Poll::Pending;
        };
        queue.used += 1;
        let refills = queue.used >= self.settings.queue.div_ceil(2).into();
        let refill = refills.then(|| (std::mem::take(&mut queue.used), queue.handle.clone()));
        drop(queue);
        drop(waker);
        if let Some((permits, Some(handle))) = refill {
            flow(&handle, permits);
        }
        Poll::Ready(Ok(message))
    }

    /// What it has joined; without that this is woken when it has.
    pub(super) fn joined(&self, mut waker: Option<Waker>) -> Poll<Result<Subscription, ReceiveError>> {
        let mut queue = self.queue.lock();
        if queue.is_stopped {
            return Poll::Ready(Err(ReceiveError::Closed(Closed::ByOwner)));
        }
        if let Some(handle) = queue.handle.clone() {
            drop(queue);
            return Poll::Ready(Ok(handle.subscription().clone()));
        }
        if let Some(why) = &queue.ended {
            return Poll::Ready(Err(why.clone()));
        }
        queue.wait(&mut waker);
        drop(queue);
        Poll::Pending
    }

    /// Has a message come again, or all where one consumer gets them.
    pub(super) fn give_back(&self, position: Position) {
        let handle = self.queue.lock().handle.clone();
        match handle {
            Some(handle) if handle.is_sharing() => handle.redeliver_only([position]),
            // They are in order, which is to stay so.
            _ => self.redeliver(),
        }
    }

    pub(super) fn redeliver(&self) {
        let mut queue = self.queue.lock();
        // Who has not joined gets all of them as he has, and nobody would hear of another epoch.
        let Some(handle) = queue.handle.clone() else { return };
        queue.epoch += 1;
        let epoch = queue.epoch;
        let (dropped, permits) = queue.clear();
        drop(queue);
        contained(|| drop(dropped));
        handle.redeliver(epoch);
        flow(&handle, permits);
    }

    pub(super) fn join(this: &Arc<Self>) {
        let inner = Arc::clone(this);
        let joins = move |topic: Result<Topic, TopicError>| match topic {
            Ok(topic) => {
                let (name, options) = (inner.subscription.clone(), inner.settings.subscription);
                let done = Done::new(move |subscription: Result<Subscription, _>| {
                    Self::subscribed(&inner, subscription);
                });
                topic.subscribe(&name, options, done);
            }
            Err(error) if error.is_final() => inner.end(ReceiveError::Topic(error)),
            Err(_) => Self::join_later(&inner),
        };
        this.broker.topic(&this.topic, Done::new(joins));
    }

    fn subscribed(this: &Arc<Self>, subscription: Result<Subscription, SubscribeError>) {
        let mut options = this.settings.consumer.clone();
        let (place, moves) = {
            let mut queue = this.queue.lock();
            options.epoch = queue.epoch;
            queue.place += 1;
            (queue.place, queue.moves)
        };
        let ear = Ear { inner: Arc::clone(this), place, moves };
        let joined = subscription.and_then(|subscription| subscription.consumer(options, ear));
        let handle = match joined {
            Ok(handle) => Arc::new(handle),
            Err(
                SubscribeError::Moving
                | SubscribeError::Unanswered
                | SubscribeError::Cursor(CursorError::Ledger(_) | CursorError::Resetting)
                | SubscribeError::Closed(Closed::Unloaded),
            ) => return Self::join_later(this),
            Err(error) => return this.end(ReceiveError::Subscribe(error)),
        };
        this.backoff.lock().reset();
        let mut queue = this.queue.lock();
        // One that was closed already comes again by itself.
        if queue.is_dropped || queue.place != place {
            return;
        }
        let before = queue.handle.replace(Arc::clone(&handle));
        let wakers = std::mem::take(&mut queue.wakers);
        drop(queue);
        drop(before);
        wake(wakers);
        handle.flow(this.settings.queue.max(1));
    }

    fn join_later(this: &Arc<Self>) {
        let (delay, inner) = (this.backoff.lock().next(), Arc::clone(this));
        if this.queue.lock().is_dropped {
            return;
        }
        if later(this.broker.timers(), delay, move || Self::join(&inner)).is_none() {
            this.end(ReceiveError::Topic(TopicError::Unanswered));
        }
    }

    /// Nothing comes any more.
    fn end(&self, why: ReceiveError) {
        let mut queue = self.queue.lock();
        queue.ended.get_or_insert(why);
        let wakers = std::mem::take(&mut queue.wakers);
        drop(queue);
        wake(wakers);
    }

    /// Takes an entry apart: the messages that it has and that are not acknowledged.
    fn unpack(&self, entry: &Message, (redeliveries, moves): (u32, u64), into: &mut VecDeque<Received>) {
        let whole = Received {
            redeliveries,
            moves,
            payload: entry.payload.clone(),
            number: 0,
            publish_time_ms: 0,
            key: None,
            position: entry.position,
            part: None,
        };
        let Ok(Entry { metadata, payload, .. }) = Entry::parse_trusted(&entry.payload) else {
            return into.push_back(whole);
        };
        let share = |bytes: &[u8]| entry.payload.slice_ref(bytes);
        let whole = Received {
            payload: share(payload),
            number: metadata.sequence_id,
            publish_time_ms: metadata.publish_time_ms,
            key: metadata.partition_key.map(share),
            ..whole
        };
        let messages = metadata.messages();
        // What is compressed or encrypted is for whoever can read it, in one piece.
        let is_readable = metadata.compression == 0 && !metadata.is_encrypted();
        let (true, Some(_)) = (is_readable, metadata.messages_in_batch) else { return into.push_back(whole) };
        let handle = self.queue.lock().handle.clone();
        let left = handle.and_then(|handle| handle.left_of(entry.position));
        let is_left = |part: u32| {
            let word = left.as_ref().map(|left| left.get(part as usize / 64).copied().unwrap_or(0));
            word.is_none_or(|word| word >> (part % 64) & 1 == 1)
        };
        let before = into.len();
        for (part, message) in (0..messages).zip(Messages::new(messages, payload)) {
            let Ok(message) = message else {
                // Of one that is cut off some messages would never be acknowledged.
                into.truncate(before);
                return into.push_back(whole);
            };
            if is_left(part) {
                into.push_back(Received {
                    payload: share(message.payload),
                    number: message.sequence_id.unwrap_or(whole.number.saturating_add(part.into())),
                    key: message.partition_key.map(share),
                    part: Some((part, messages)),
                    ..whole.clone()
                });
            }
        }
    }
}

impl Outlet for Ear {
    fn deliver(&self, batch: Batch<'_>) -> Handed {
        let mut messages = VecDeque::new();
        for (number, entry) in batch.messages.drain(..).enumerate() {
            let redeliveries = batch.redeliveries.get(number).copied().unwrap_or(0);
            self.inner.unpack(&entry, (redeliveries, self.moves), &mut messages);
        }
        let mut queue = self.inner.queue.lock();
        if queue.place != self.place {
            return Handed::On;
        }
        if batch.epoch < queue.epoch {
            // They come again; their permits are given again.
            let handle = queue.handle.clone();
            drop(queue);
            if let Some(handle) = handle {
                handle.flow(batch.permits);
            }
            return Handed::On;
        }
        // What an entry could not be taken apart into has used permits, too.
        queue.used += u64::from(batch.permits).saturating_sub(messages.len() as u64);
        queue.messages.append(&mut messages);
        let wakers = std::mem::take(&mut queue.wakers);
        drop(queue);
        wake(wakers);
        Handed::On
    }

    fn ended(&self) {
        self.inner.end(ReceiveError::Ended);
    }

    fn closed(&self, why: Closed) {
        let mut queue = self.inner.queue.lock();
        queue.place += 1;
        queue.moves += u64::from(why == Closed::Moved);
        let (handle, dropped) = (queue.handle.take(), queue.clear());
        let is_dropped = queue.is_dropped;
        drop(queue);
        drop(handle);
        contained(|| drop(dropped));
        match why {
            _ if is_dropped => {}
            Closed::Unloaded | Closed::Moved => Inner::join(&self.inner),
            why => self.inner.end(ReceiveError::Closed(why)),
        }
    }
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer").field("topic", &self.topic).finish_non_exhaustive()
    }
}
