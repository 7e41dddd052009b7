//! Tests of shards and the watermark on real threads.

use std::cell::Cell;
use std::sync::mpsc;

use super::{Credit, SHARDS, Sharded, Watermark};
use crate::{Arc, Counter, thread};

const MAX: u64 = 1 << 20;
const CHUNK: u64 = MAX / 1024;

#[test]
fn threads_keep_their_shard_and_spread_over_the_shards() {
    let counts = Arc::new(Sharded::new(Counter::default));
    for _ in 0..SHARDS {
        let counts = Arc::clone(&counts);
        thread::spawn(move || (0..3).for_each(|_| counts.local().add(1))).join().unwrap();
    }
    assert!(counts.all().all(|count| count.get() % 3 == 0));
    // Threads of concurrent tests also take shards, so some shards may stay unused here.
    assert!(counts.all().filter(|count| count.get() > 0).count() > 1);
}

#[test]
fn shared_count_changes_once_per_chunk() {
    let bytes = Watermark::new(MAX);
    let changes = |step: &dyn Fn()| {
        let changes_count = |_: &u64| {
            let before = bytes.reserved();
            step();
            bytes.reserved() != before
        };
        (0..10 * CHUNK).filter(changes_count).count()
    };
    assert_eq!(changes(&|| assert!(!bytes.acquire(1, || unreachable!()))), 10);
    assert_eq!(changes(&|| bytes.release(1, || unreachable!())), 9);
}

#[test]
fn waiter_is_resumed_after_small_releases_on_many_threads() {
    let (bytes, resumes) = (Arc::new(Watermark::new(MAX)), Arc::new(Counter::default()));
    assert!(bytes.acquire(MAX + CHUNK, || unreachable!()));
    bytes.wait(|| unreachable!());
    let threads = 2 * SHARDS as u64;
    for _ in 0..threads {
        let (bytes, resumes) = (Arc::clone(&bytes), Arc::clone(&resumes));
        let release =
            move || (0..MAX / CHUNK / threads).for_each(|_| bytes.release(CHUNK, || resumes.add(1)));
        thread::spawn(release).join().unwrap();
    }
    bytes.release(CHUNK, || resumes.add(1));
    assert_eq!(resumes.get(), 1);
    assert!(bytes.reserved() <= MAX / 8);
}

/// Checks random histories against an exact count.
#[test]
fn watermark_pauses_and_resumes_within_its_slack() {
    for (seed, max) in (1..).zip([0, 1, 1000, 1024, 5000, MAX, u64::MAX]) {
        let (bytes, slack, mut state) = (Watermark::new(max), max / 512, seed);
        let mut random = |below: u64| {
            state = u64::wrapping_mul(state, 6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % below
        };
        let (mut in_flight, is_waiting, mut pauses) = (0, Cell::new(false), 0);
        let resume = || assert!(is_waiting.replace(false));
        for _ in 0..20_000 {
            let size = 1 + random(max.min(MAX) / 256 + 2);
            let was_waiting = is_waiting.get();
            if was_waiting || random(4) == 0 {
                let size = size.min(in_flight);
                in_flight -= size;
                bytes.release(size, resume);
                assert!(in_flight <= max / 2 || is_waiting.get() == was_waiting, "resumed early: {max}");
                assert!(in_flight + slack > max / 2 || !is_waiting.get(), "resumed late: {max}");
            } else {
                in_flight += size;
                if bytes.acquire(size, resume) {
                    assert!(in_flight + slack > max, "paused early: {max}");
                    is_waiting.set(true);
                    bytes.wait(resume);
                    pauses += 1;
                } else {
                    assert!(in_flight <= max, "paused late: {max}");
                }
            }
            assert!((in_flight..=in_flight + slack).contains(&bytes.reserved()));
        }
        assert_eq!(pauses > 10, max != u64::MAX);
    }
}

#[test]
fn bytes_released_on_another_thread_resume_the_sender_each_time() {
    let bytes = Arc::new(Watermark::new(MAX));
    let ((sender, batches), (resume, resumed)) = (mpsc::channel(), mpsc::channel());
    let resume = move || resume.send(()).unwrap();
    let (releasing, resume_sender) = (Arc::clone(&bytes), resume.clone());
    let releaser = thread::spawn(move || {
        for batch in batches {
            (0..batch).for_each(|_| releasing.release(500, &resume_sender));
        }
    });
    for _ in 0..20 {
        let batch = (1..MAX).find(|_| bytes.acquire(500, &resume)).unwrap();
        sender.send(batch).unwrap();
        bytes.wait(&resume);
        resumed.recv_timeout(std::time::Duration::from_secs(60)).unwrap();
    }
    drop(sender);
    releaser.join().unwrap();
    assert!(bytes.reserved() <= Credit::max_total(CHUNK));
}
