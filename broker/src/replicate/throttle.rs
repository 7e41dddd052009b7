//! Limits the rate at which a replicator sends.

use std::time::Duration;

use folio_sync::time::Instant;

use crate::options::PublishRate;

const PERIOD: Duration = Duration::from_secs(1);

/// Allows a number of messages and bytes in each second. An excess is deducted from the following seconds.
pub(super) struct Throttle {
    rate: PublishRate,
    period_start: Instant,
    /// The messages and bytes that count against the current period.
    used: PublishRate,
}

impl Throttle {
    pub(super) fn new(rate: PublishRate, now: Instant) -> Self {
        Self { rate, period_start: now, used: PublishRate::default() }
    }

    /// Returns the messages and bytes that may be sent now, or how long to wait if there are none.
    pub(super) fn available(&mut self, now: Instant) -> Result<(u64, u64), Duration> {
        let periods = now.since(self.period_start).as_secs();
        self.period_start = self.period_start + Duration::from_secs(periods);
        let remaining = |used: &mut u64, limit: u64| {
            if limit == 0 {
                return u64::MAX;
            }
            *used = used.saturating_sub(limit.saturating_mul(periods));
            limit.saturating_sub(*used)
        };
        let messages = remaining(&mut self.used.messages, self.rate.messages);
        let bytes = remaining(&mut self.used.bytes, self.rate.bytes);
        if messages == 0 || bytes == 0 {
            return Err(PERIOD.saturating_sub(now.since(self.period_start)));
        }
        Ok((messages, bytes))
    }

    pub(super) fn charge(&mut self, messages: u64, bytes: u64) {
        self.used.messages = self.used.messages.saturating_add(messages);
        self.used.bytes = self.used.bytes.saturating_add(bytes);
    }
}
