//! The synchronization wrappers on the standard library backend, and their `Send` and `Sync` implementations.

use std::cell::Cell;
use std::fmt::Debug;

use folio_sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, Ordering, fence};
use folio_sync::cell::UnsafeCell;
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers, Tracked, spurious_every};
use folio_sync::time::{SystemClock, Upkeep};
use folio_sync::timers::{ThreadTimers, TimerId};
use folio_sync::{Arc, Job, Mutex, OnceLock, Rejected, arc_dyn, arc_from_std, hint, thread, unwind};

fn send<T: Send>() {}
fn send_sync<T: Send + Sync>() {}

/// Evaluates to whether a type is `Sync`. The inherent method takes precedence over the trait's if its bound
/// holds.
macro_rules! is_sync {
    ($type:ty) => {{
        struct Probe<T: ?Sized>(std::marker::PhantomData<T>);
        #[allow(dead_code, reason = "only one of the two methods is used for each type")]
        trait Fallback {
            fn is_sync(&self) -> bool {
                false
            }
        }
        impl<T: ?Sized> Fallback for Probe<T> {}
        #[allow(dead_code, reason = "only one of the two methods is used for each type")]
        impl<T: ?Sized + Sync> Probe<T> {
            fn is_sync(&self) -> bool {
                true
            }
        }
        Probe::<$type>(std::marker::PhantomData).is_sync()
    }};
}

#[test]
fn types_implement_send_and_sync_as_expected() {
    send_sync::<ManualExecutor>();
    send_sync::<ManualTimers>();
    send_sync::<ManualClock>();
    send_sync::<ThreadTimers>();
    send_sync::<TimerId>();
    send_sync::<SystemClock>();
    send_sync::<Upkeep>();
    send_sync::<Mutex<Cell<u8>>>();
    send_sync::<Tracked<u8>>();
    send_sync::<thread::JoinHandle<u8>>();
    send_sync::<AtomicPtr<u8>>();
    send::<Job>();
    send::<Rejected<Job>>();
    send::<UnsafeCell<u8>>();
    assert!(!is_sync!(UnsafeCell<u8>), "sharing a cell must require an `unsafe impl`");
    assert!(!is_sync!(Tracked<Cell<u8>>));
    assert!(!is_sync!(Job), "a job's closure need not be `Sync`");
    assert!(is_sync!(Tracked<u8>));
}

#[test]
fn mutex_is_not_poisoned_by_a_panic() {
    let mutex = Mutex::new(1);
    let panicked = unwind::catch(|| {
        let mut held = mutex.lock();
        *held = 2;
        panic!("while it is held");
    });
    assert!(panicked.is_err());
    assert_eq!(*mutex.lock(), 2);
    assert_eq!(format!("{mutex:?} {:?}", mutex.lock()), "Mutex { .. } 2");
    assert_eq!(*Mutex::<u8>::default().lock(), 0);
}

#[test]
fn mutex_provides_mutual_exclusion() {
    let count = Arc::new(Mutex::new(0));
    let threads: Vec<_> = (0..4)
        .map(|_| {
            let count = Arc::clone(&count);
            thread::spawn(move || {
                for _ in 0..1_000 {
                    *count.lock() += 1;
                }
            })
        })
        .collect();
    for thread in threads {
        thread.join().unwrap();
    }
    assert_eq!(*count.lock(), 4_000);
}

#[test]
fn once_lock_publishes_one_complete_value() {
    let wait_for_len = |pages: &OnceLock<Vec<usize>>| {
        while pages.get().is_none() {
            thread::yield_now();
        }
        pages.get().map_or(0, Vec::len)
    };
    for round in 0..100 {
        let pages = Arc::new(OnceLock::new());
        let (reader, initializer) = (Arc::clone(&pages), Arc::clone(&pages));
        let threads = [
            thread::spawn(move || wait_for_len(&reader)),
            thread::spawn(move || initializer.get_or_init(|| vec![round; 3]).len()),
        ];
        if round % 2 == 0 {
            let _lost = pages.set(vec![round; 3]);
        }
        for thread in threads {
            assert_eq!(thread.join().unwrap(), 3);
        }
        assert_eq!(pages.set(Vec::new()), Err(Vec::new()));
        assert_eq!(pages.get(), Some(&vec![round; 3]));
    }
}

#[test]
fn once_lock_can_be_initialized_after_a_panic() {
    let once = OnceLock::default();
    assert!(unwind::catch(|| once.get_or_init(|| panic!("no paper"))).is_err());
    assert_eq!((once.get(), format!("{once:?}").as_str()), (None, "OnceLock { .. }"));
    assert_eq!(once.get_or_init(|| 7), &7);
}

#[test]
fn arc_dyn_and_arc_from_std_create_unsized_arcs() {
    let made: Arc<dyn Debug + Send + Sync> = arc_dyn!("text" => dyn Debug + Send + Sync);
    assert_eq!(format!("{made:?}"), "\"text\"");
    let taken: Arc<[u8]> = arc_from_std([1, 2, 3].into());
    assert_eq!(*taken, [1, 2, 3]);
}

folio_sync::thread_local! {
    static NUMBER: Cell<u32> = Cell::new(7);
}

#[test]
fn thread_local_has_one_value_per_thread() {
    NUMBER.with(|number| number.set(8));
    let elsewhere = thread::spawn(|| NUMBER.with(Cell::get)).join().unwrap();
    assert_eq!((elsewhere, NUMBER.with(Cell::get)), (7, 8));
}

#[test]
fn cells_are_read_and_written_through_closures() {
    let cell = UnsafeCell::new(1);
    cell.with_mut(|value| {
        // SAFETY: only this thread can access the cell.
        unsafe { *value = 2 };
    });
    let read = cell.with(|value| {
        // SAFETY: as above.
        unsafe { *value }
    });
    assert_eq!((read, cell.into_inner()), (2, 2));
    assert_eq!(UnsafeCell::<u8>::default().into_inner(), 0);
}

#[test]
fn compare_exchange_loop_completes_with_spurious_every_on_std() {
    let _spurious = spurious_every(2);
    let flag = AtomicBool::new(false);
    let count = AtomicU64::default();
    for round in 0..100 {
        let mut seen = round;
        while let Err(now) = count.compare_exchange_weak(seen, seen + 1, Ordering::Relaxed, Ordering::Relaxed)
        {
            seen = now;
            hint::spin_loop();
        }
    }
    fence(Ordering::SeqCst);
    flag.store(true, Ordering::Release);
    assert!(flag.load(Ordering::Acquire) && count.load(Ordering::Relaxed) == 100);
}

#[test]
#[should_panic(expected = "`k` must be at least 2")]
fn spurious_every_1_panics() {
    drop(spurious_every(1));
}

#[test]
fn threads_have_names_and_report_their_panics() {
    let named = thread::Builder::new().name("scribe".into()).stack_size(64 * 1024);
    assert_eq!(format!("{named:?}"), "Builder { .. }");
    let thread = named.spawn(|| thread::current().name().map(str::to_owned)).unwrap();
    assert_eq!(thread.thread().name(), Some("scribe"));
    assert_eq!(format!("{thread:?}"), "JoinHandle { .. }");
    assert_eq!(thread.join().unwrap().as_deref(), Some("scribe"));

    let panicking = thread::Builder::default().spawn(|| panic!("torn")).unwrap();
    while !panicking.is_finished() {
        thread::yield_now();
    }
    assert_eq!(unwind::message(&*panicking.join().unwrap_err()), "torn");
}

#[test]
fn any_panic_payload_can_be_described_and_discarded() {
    struct PanicOnDrop;

    impl Drop for PanicOnDrop {
        fn drop(&mut self) {
            std::panic::panic_any(PanicOnDrop);
        }
    }

    for (payload, message) in [
        (unwind::catch(|| panic!("text")).unwrap_err(), "text"),
        (unwind::catch(|| panic!("{} {}", "formatted", 7)).unwrap_err(), "formatted 7"),
        (unwind::catch(|| std::panic::panic_any(PanicOnDrop)).unwrap_err(), "a panic without a message"),
    ] {
        assert_eq!(unwind::message(&*payload), message);
        unwind::discard(payload);
    }
}
