//! `Instant`, `SystemClock`, `Upkeep` and `ManualClock`.

use std::time::{Duration, SystemTime};

use folio_sync::test_util::ManualClock;
use folio_sync::time::{Clock, Instant, SystemClock, Upkeep};
use folio_sync::{Arc, unwind};

#[test]
fn instant_arithmetic_saturates() {
    let late = Instant::from_nanos(u64::MAX);
    assert_eq!(late + Duration::MAX, late);
    assert_eq!(Instant::ORIGIN - Duration::from_secs(1), Instant::ORIGIN);
    assert_eq!(Instant::ORIGIN.since(late), Duration::ZERO);
    assert_eq!(late.since(Instant::ORIGIN), Duration::from_nanos(u64::MAX));
    assert_eq!(Instant::ORIGIN + Duration::from_nanos(5) - Duration::from_nanos(2), Instant::from_nanos(3));
}

#[test]
fn system_clock_is_monotonic_and_coarse_time_is_never_ahead() {
    let watch = |clock: &SystemClock| {
        let mut last = Instant::ORIGIN;
        let mut last_coarse = Instant::ORIGIN;
        for _ in 0..10_000 {
            let coarse = clock.coarse();
            let now = clock.now();
            assert!(coarse <= now && last <= now && last_coarse <= coarse && last <= coarse);
            (last, last_coarse) = (now, coarse);
        }
    };
    for clock in [SystemClock::new(), SystemClock::uncached()].map(Arc::new) {
        let threads = [(); 3].map(|()| {
            let clock = Arc::clone(&clock);
            std::thread::spawn(move || watch(&clock))
        });
        for thread in threads {
            thread.join().unwrap();
        }
    }
}

#[test]
fn uncached_coarse_time_advances_without_an_upkeep() {
    let clock = SystemClock::uncached();
    let earlier = clock.coarse();
    std::thread::sleep(Duration::from_millis(1));
    assert!(clock.coarse() > earlier);
}

#[test]
fn first_coarse_time_is_read_from_the_clock() {
    assert!(SystemClock::new().coarse() > Instant::ORIGIN);
    assert!(SystemClock::default().wall() > SystemTime::UNIX_EPOCH);
}

#[test]
fn upkeep_advances_the_coarse_time_until_dropped() {
    let clock = Arc::new(SystemClock::new());
    let upkeep = Upkeep::start(Arc::clone(&clock), Duration::from_micros(100)).unwrap();
    for _ in 0..3 {
        let earlier = clock.coarse();
        while clock.coarse() == earlier {
            std::thread::yield_now();
        }
    }
    assert_eq!(format!("{upkeep:?}"), "Upkeep { .. }");
    drop(upkeep);
    assert_eq!(Arc::strong_count(&clock), 1, "the upkeep thread must have exited");
    assert_eq!(clock.coarse(), clock.coarse(), "the coarse time must stop advancing");
}

#[test]
fn dropping_an_upkeep_does_not_wait_for_its_interval() {
    let clock = Arc::new(SystemClock::new());
    drop(Upkeep::start(clock, Duration::from_secs(3600)).unwrap());
}

#[test]
fn manual_clock_moves_only_when_advanced() {
    let clock = ManualClock::new();
    assert_eq!(
        (clock.now(), clock.coarse(), clock.wall()),
        (Instant::ORIGIN, Instant::ORIGIN, SystemTime::UNIX_EPOCH)
    );
    let same = clock.clone();
    same.advance(Duration::from_secs(3));
    assert_eq!(clock.now().as_nanos(), 3_000_000_000);
    assert_eq!(clock.wall(), SystemTime::UNIX_EPOCH + Duration::from_secs(3));
    clock.advance_to(Instant::from_nanos(5));
    assert_eq!(clock.now().as_nanos(), 3_000_000_000, "the clock must not go backwards");
}

#[test]
fn last_manual_clock_handle_can_be_dropped_on_any_thread() {
    for _ in 0..100 {
        let clock = ManualClock::new();
        let threads = [(); 3].map(|()| {
            let clock = clock.clone();
            std::thread::spawn(move || clock.now())
        });
        drop(clock);
        for thread in threads {
            assert_eq!(thread.join().unwrap(), Instant::ORIGIN);
        }
    }
}

#[test]
fn held_or_set_coarse_time_lags_until_released() {
    let clock = ManualClock::new();
    clock.advance(Duration::from_nanos(10));
    clock.hold_coarse();
    clock.advance(Duration::from_nanos(10));
    assert_eq!((clock.coarse().as_nanos(), clock.now().as_nanos()), (10, 20));
    clock.set_coarse(Instant::from_nanos(15));
    clock.advance(Duration::from_nanos(10));
    assert_eq!((clock.coarse().as_nanos(), clock.now().as_nanos()), (15, 30));
    clock.release_coarse();
    assert_eq!(clock.coarse(), clock.now());
    clock.advance(Duration::from_nanos(1));
    assert_eq!(clock.coarse(), clock.now());
}

#[test]
fn set_coarse_panics_if_ahead_of_now_or_backwards() {
    let clock = ManualClock::new();
    clock.advance(Duration::from_nanos(10));
    assert!(unwind::catch(|| clock.set_coarse(Instant::from_nanos(11))).is_err());
    assert!(unwind::catch(|| clock.set_coarse(Instant::from_nanos(9))).is_err());
    assert_eq!(clock.coarse(), clock.now());
}

#[test]
fn set_wall_changes_only_the_wall_clock() {
    let clock = ManualClock::new();
    let noon = SystemTime::UNIX_EPOCH + Duration::from_hours(12);
    clock.set_wall(noon);
    clock.advance(Duration::from_secs(1));
    assert_eq!(clock.wall(), noon + Duration::from_secs(1));
    assert_eq!(clock.now().as_nanos(), 1_000_000_000);
    clock.set_wall(SystemTime::UNIX_EPOCH - Duration::from_secs(1));
    assert_eq!(clock.wall(), SystemTime::UNIX_EPOCH);
}
