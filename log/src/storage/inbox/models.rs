//! Loom models of the inbox: deferred wake-ups racing with the consumer, other producers and the close.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::test_util::model;
use folio_sync::{Arc, thread};

use super::{Inbox, InboxLimits};
use crate::storage::inline;

fn deferring() -> Arc<Inbox<u8>> {
    let inbox = Arc::new(Inbox::new(InboxLimits { max_items: 4, max_weight: 4 }));
    inbox.allow_deferred_wakes();
    inbox
}

fn push_in_scope(inbox: &Inbox<u8>, item: u8) {
    inline::scope(|| true, || inbox.try_push(item, 1).unwrap());
}

/// Starts a consumer that returns `count` items, or fewer if the inbox is closed.
fn consume(inbox: &Arc<Inbox<u8>>, count: usize) -> thread::JoinHandle<Vec<u8>> {
    let inbox = Arc::clone(inbox);
    thread::spawn(move || {
        let mut received = Vec::new();
        let mut batch = Vec::new();
        while received.len() < count && inbox.recv_all(&mut batch) {
            received.append(&mut batch);
        }
        received
    })
}

/// Each scope wakes the consumer, if it has parked again since the previous one.
#[test]
fn successive_scopes_racing_the_consumer() {
    model("successive scopes racing the consumer", || {
        let inbox = deferring();
        let consumer = consume(&inbox, 3);
        for item in 1..=3 {
            push_in_scope(&inbox, item);
        }
        assert_eq!(consumer.join().unwrap(), [1, 2, 3]);
    });
}

/// The first scope ends only after the consumer has received both items, so the second must wake it.
#[test]
fn a_scope_does_not_depend_on_another() {
    model("a scope does not depend on another", || {
        let inbox = deferring();
        let consumer = consume(&inbox, 2);
        let body = || {
            inbox.try_push(1, 1).unwrap();
            let inbox = Arc::clone(&inbox);
            thread::spawn(move || push_in_scope(&inbox, 2)).join().unwrap();
            consumer.join().unwrap()
        };
        assert_eq!(inline::scope(|| true, body), [1, 2]);
    });
}

#[test]
fn the_close_does_not_depend_on_a_scope() {
    model("the close does not depend on a scope", || {
        let inbox = deferring();
        let consumer = consume(&inbox, 2);
        let closing = Arc::clone(&inbox);
        let closer = thread::spawn(move || closing.close());
        let body = || {
            let accepted = inbox.try_push(1, 1).is_ok().then_some(1);
            closer.join().unwrap();
            assert_eq!(consumer.join().unwrap(), accepted.as_slice());
        };
        inline::scope(|| true, body);
    });
}
