//! Models of the unpark token of `folio_sync::thread`.
#![cfg(loom)]

use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::test_util::Model;
use folio_sync::{Arc, thread};

fn check(name: &'static str, body: fn()) {
    Model::new(name).few_executions("one park and one unpark").check(body);
}

#[test]
fn token_survives_a_yield_and_publishes_earlier_writes() {
    check("unpark before a yield", || {
        let flag = Arc::new(AtomicBool::new(false));
        let shared = Arc::clone(&flag);
        let waiter = thread::spawn(move || {
            thread::yield_now();
            thread::park();
            assert!(shared.load(Ordering::Relaxed));
        });
        flag.store(true, Ordering::Relaxed);
        waiter.thread().unpark();
        waiter.join().unwrap();
    });
}

#[test]
fn unpark_during_a_join_is_kept_for_the_next_park() {
    check("unpark during a join", || {
        let main = thread::current();
        let other = thread::spawn(move || {
            main.unpark();
            thread::yield_now();
        });
        other.join().unwrap();
        thread::park();
    });
}

#[test]
#[should_panic(expected = "deadlock")]
fn tokens_do_not_accumulate() {
    check("park without a token", || {
        thread::current().unpark();
        thread::current().unpark();
        thread::park();
        thread::park();
    });
}
