//! Following the tail of a log.

use std::pin::pin;
use std::thread;

use folio_log::storage::layer::SimDirectory;
use folio_log::{Follower, LogError, wait};

use crate::support::{fill, is_pending, open, payload, payloads, small};

fn next(follower: &mut Follower, max_entries: usize) -> Vec<String> {
    let entries = wait(follower.next_entries(max_entries)).unwrap();
    entries.into_iter().map(|entry| String::from_utf8(entry.payload.into()).unwrap()).collect()
}

#[test]
fn cancelled_reads_lose_no_entry() {
    let log = open(small().cache_bytes(0), &SimDirectory::new());
    let mut follower = log.follow(0);
    assert!(is_pending(pin!(follower.next_entries(10))));
    fill(&log, 1, 0..50);

    // Without a cache, each read waits for the store, so it is usually dropped halfway.
    for _ in 0..20 {
        let before = follower.next_index();
        let advance = u64::from(!is_pending(pin!(follower.next_entries(1))));
        assert_eq!(follower.next_index(), before + advance);
    }
    let index = follower.next_index();
    assert_eq!(next(&mut follower, 0), [""; 0]);
    assert_eq!(next(&mut follower, usize::MAX), payloads(1, index..50));
}

#[test]
fn only_a_truncation_before_its_next_index_rewinds_a_follower() {
    let log = open(small(), &SimDirectory::new());
    fill(&log, 1, 0..10);
    let mut behind = log.follow(0);
    let mut ahead = log.follow(0);
    let mut late = log.follow(7);
    assert_eq!([next(&mut behind, 5).len(), next(&mut ahead, 8).len()], [5, 8]);

    wait(log.truncate_back(5)).unwrap();
    fill(&log, 2, 5..10);
    wait(log.truncate_back(9)).unwrap();

    assert_eq!(next(&mut behind, 9), payloads(2, 5..9));
    assert!(matches!(wait(ahead.next_entries(9)), Err(LogError::Rewound { index: 5 })));
    assert_eq!(next(&mut ahead, 9), payloads(2, 5..9));
    assert!(matches!(wait(late.next_entries(9)), Err(LogError::Rewound { index: 5 })));

    wait(log.delete()).unwrap();
    assert!(matches!(wait(ahead.next_entries(9)), Err(LogError::Rewound { index: 0 })));
}

#[test]
fn overtaken_follower_is_told_and_continues_at_the_first_index() {
    let log = open(small(), &SimDirectory::new());
    let mut follower = log.follow(0);
    let waiting = thread::spawn(move || (wait(follower.next_entries(9)), follower));
    wait(log.truncate_front(6)).unwrap();

    let (result, mut follower) = waiting.join().unwrap();
    assert!(matches!(result, Err(LogError::Truncated { index: 0, first: 6 })));
    fill(&log, 1, 6..8);
    assert_eq!(next(&mut follower, 9), payloads(1, 6..8));
}

#[test]
fn follower_beside_changing_leaders_never_joins_their_entries() {
    const TERMS: u64 = 40;

    let log = open(small().cache_bytes(0), &SimDirectory::new());
    let mut follower = log.follow(0);
    let leaders = thread::spawn(move || {
        for term in 0..TERMS {
            wait(log.truncate_back(0)).unwrap();
            fill(&log, term, 0..10);
        }
    });

    let mut replica: Vec<String> = Vec::new();
    while replica != payloads(TERMS - 1, 0..10) {
        match wait(follower.next_entries(3)) {
            Ok(entries) => {
                replica.extend(entries.iter().map(|entry| String::from_utf8_lossy(&entry.payload).into()));
            }
            Err(LogError::Rewound { index: 0 }) => replica.clear(),
            Err(error) => panic!("{error}"),
        }
        let is_of = |term| (0..).zip(&replica).all(|(index, entry)| *entry == payload(term, index));
        assert!((0..TERMS).any(is_of), "{replica:?}");
    }
    leaders.join().unwrap();
}
