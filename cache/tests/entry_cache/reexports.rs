//! The paths that `folio-cache` re-exports. `ci/semver` cannot follow a re-export into another crate.

use std::any::TypeId;

/// Asserts that each path names the same type in both crates.
macro_rules! assert_same {
    ($($($segment:ident)::+ $(<$argument:ty>)?),* $(,)?) => {$(
        assert_eq!(
            TypeId::of::<folio_cache::$($segment)::+ $(<$argument>)?>(),
            TypeId::of::<folio_range_cache::$($segment)::+ $(<$argument>)?>(),
        );
    )*};
}

#[test]
fn range_cache_items_are_reexported() {
    assert_same!(Evicted, Instant, time::SystemClock, Position, RangeCache<u8>, Removed);
    assert_eq!(TypeId::of::<dyn folio_cache::Weigh>(), TypeId::of::<dyn folio_range_cache::Weigh>());
}

/// Compiles only if the crate exports the traits and types that a manager needs.
fn _manager(
    executor: impl folio_cache::Executor + 'static,
    timers: impl folio_cache::Timers + 'static,
    clock: impl folio_cache::Clock + 'static,
) -> Result<(), folio_cache::Rejected<folio_cache::Job>> {
    executor.submit(folio_cache::Job::new(|| ()))?;
    drop(folio_cache::CacheManager::<String>::new(
        folio_cache::CacheOptions::default(),
        executor,
        timers,
        clock,
    ));
    Ok(())
}
