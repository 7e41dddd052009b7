//! Loom models of the reads that race with the evictor's decision to requeue an entry.

use folio_sync::test_util::model;
use folio_sync::thread;
use folio_sync::time::Instant;

use super::LATE;
use crate::{EvictionQueue, Position, RangeCache};

const ENTRY: Position = (1, 0);

/// Later than the timestamp of an entry that is requeued at `LATE`.
const LATER: Instant = Instant::from_nanos(200);

/// Races `read` with a pass over one entry of weight 1, which may get one more round but no second.
///
/// `read` returns `true` if it finds the entry.
fn check(
    name: &'static str,
    configure: fn(&EvictionQueue<String>),
    expected_reads: u32,
    read: fn(&RangeCache<String>) -> bool,
) {
    model(name, move || {
        let queue = EvictionQueue::default();
        configure(&queue);
        let cache = RangeCache::new(&queue);
        let mut inserter = cache.inserter();
        inserter.insert(ENTRY, "a".to_owned(), expected_reads, Instant::ORIGIN).unwrap();

        let other = cache.clone();
        let reader = thread::spawn(move || (read(&other), other));
        let evicted = queue.evict_before(LATE, LATE).unwrap().weight;
        let (is_found, _other) = reader.join().unwrap();
        assert!(is_found || evicted == 1, "the read missed a cached entry");

        let requeued = queue.retained_weight();
        assert_eq!(evicted + requeued, 1, "the entry must be either evicted or requeued");
        assert_eq!(queue.evict_before(LATE, LATER).unwrap().weight, 0, "requeueing resets the timestamp");
        assert_eq!(queue.evict_before(LATER, LATER).unwrap().weight, requeued);
        assert_eq!((queue.retired_weight(), queue.charged_weight()), (0, 0));
    });
}

#[test]
fn access_racing_a_pass_requeues_the_entry_at_most_once() {
    let configure = |queue: &EvictionQueue<String>| queue.set_extend_recently_accessed(true);
    check("access racing a pass", configure, 0, |cache| cache.get(ENTRY).is_some());
}

/// One of the two expected reads stays outstanding, so the entry is evicted only at the requeue limit.
#[test]
fn delivery_racing_a_pass_requeues_the_entry_up_to_the_limit() {
    check("delivery racing a pass", |queue| queue.set_max_requeues(1), 2, |cache| cache.mark_read(ENTRY));
}
