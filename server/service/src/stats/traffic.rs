//! Counters of messages and bytes, and their rates.

use std::ops::AddAssign;
use std::time::Duration;

use folio_sync::Counter;

/// The counters that one client's connection adds to.
#[derive(Default)]
pub(super) struct Meter {
    messages: Counter,
    bytes: Counter,
    /// Copied from the broker's statistics of a consumer.
    pub(super) redelivered: Counter,
    pub(super) last_flow_ms: Counter,
    /// When a consumer's meter was last collected. This dates its deliveries, so that they need not read the clock.
    pub(super) collected_ms: Counter,
    /// Copied like `redelivered`.
    pub(super) last_ack_ms: Counter,
}

impl Meter {
    #[inline]
    pub(super) fn add(&self, messages: u64, bytes: u64) {
        self.messages.add(messages);
        self.bytes.add(bytes);
    }
}

/// Totals, and their rates per second in the last complete period.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Traffic {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub message_rate: f64,
    pub byte_rate: f64,
    /// The messages whose redelivery was requested.
    pub(crate) redelivered: u64,
    pub redelivery_rate: f64,
    /// When a consumer last granted permits, in milliseconds since the Unix epoch, or 0.
    pub(crate) last_flow_ms: u64,
    /// The same for deliveries and acknowledgements. They can be up to one period late.
    pub(crate) last_delivery_ms: u64,
    pub(crate) last_ack_ms: u64,
}

impl AddAssign for Traffic {
    fn add_assign(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
        self.message_rate += other.message_rate;
        self.byte_rate += other.byte_rate;
        self.redelivered += other.redelivered;
        self.redelivery_rate += other.redelivery_rate;
        self.last_flow_ms = self.last_flow_ms.max(other.last_flow_ms);
        self.last_delivery_ms = self.last_delivery_ms.max(other.last_delivery_ms);
        self.last_ack_ms = self.last_ack_ms.max(other.last_ack_ms);
    }
}

/// The traffic of a client, a subscription or a topic.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) traffic: Traffic,
    /// The messages, bytes and redeliveries at the start of the current period.
    at_start: (u64, u64, u64),
}

impl Tally {
    /// Sets the totals to those of `meter`, and adds the increase to each of `sums`.
    pub(super) fn collect<const N: usize>(&mut self, meter: &Meter, sums: [&mut Self; N]) {
        let messages = meter.messages.get() - self.traffic.messages;
        let increase = Traffic {
            messages,
            bytes: meter.bytes.get() - self.traffic.bytes,
            redelivered: meter.redelivered.get() - self.traffic.redelivered,
            last_flow_ms: meter.last_flow_ms.get(),
            last_delivery_ms: if messages > 0 { meter.collected_ms.get() } else { 0 },
            last_ack_ms: meter.last_ack_ms.get(),
            ..Traffic::default()
        };
        self.traffic += increase;
        for sum in sums {
            sum.traffic += increase;
        }
    }

    /// Returns the messages of the current period.
    pub(super) fn period_messages(&self) -> u64 {
        self.traffic.messages - self.at_start.0
    }

    /// Computes the rates of a period that has lasted for `elapsed`, and starts the next one.
    pub(super) fn end_period(&mut self, elapsed: Duration) {
        let Traffic { messages, bytes, redelivered, .. } = self.traffic;
        self.traffic.message_rate = float(self.period_messages()) / elapsed.as_secs_f64();
        self.traffic.byte_rate = float(bytes - self.at_start.1) / elapsed.as_secs_f64();
        self.traffic.redelivery_rate = float(redelivered - self.at_start.2) / elapsed.as_secs_f64();
        self.at_start = (messages, bytes, redelivered);
    }
}

#[expect(clippy::cast_precision_loss, reason = "statistics need no more than 53 bits")]
pub fn float(count: u64) -> f64 {
    count as f64
}
