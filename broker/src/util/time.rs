//! Conversions to the millisecond timestamps that messages carry.

use std::time::{Duration, UNIX_EPOCH};

use folio_sync::time::Clock;

/// Returns `duration` in whole milliseconds, saturating at `u64::MAX`.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns `time` in milliseconds since the Unix epoch, or 0 if it is earlier.
#[expect(clippy::disallowed_types, reason = "the caller supplies the time; no clock is read")]
pub(crate) fn to_unix_millis(time: std::time::SystemTime) -> u64 {
    millis(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Returns the first whole millisecond since the Unix epoch that is at least `delay` after `time`.
#[expect(clippy::disallowed_types, reason = "the caller supplies the time; no clock is read")]
pub(crate) fn unix_millis_after(time: std::time::SystemTime, delay: Duration) -> u64 {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default().saturating_add(delay);
    u64::try_from(since_epoch.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Returns the wall-clock time in milliseconds since the Unix epoch.
pub(crate) fn unix_millis(clock: &dyn Clock) -> u64 {
    to_unix_millis(clock.wall())
}
