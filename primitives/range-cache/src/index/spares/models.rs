//! A loom model of the reuse of a page's memory by another thread.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::test_util::Model;
use folio_sync::{Arc, thread};

use super::Spares;
use crate::index::{Linked, PageKey};

const KEY: PageKey = PageKey { ledger: 1, number: 0 };

#[test]
fn spare_page_is_reused_once_and_after_its_last_access() {
    Model::new("spare page is reused once").few_executions("the race is on a single word").check(|| {
        let spares = Arc::new(Spares::<()>::new());
        let other = Arc::clone(&spares);
        let inserter = thread::spawn(move || {
            let taken = other.take();
            let is_reused = taken.is_some();
            assert_eq!(Linked::boxed(KEY, 1, 0, taken).birth, 1);
            (is_reused, other)
        });

        // Loom tracks the write of a slot, which reusing the page then drops.
        let page = Linked::boxed(KEY, 0, 1, None);
        page.page.insert(0, ()).unwrap();
        spares.put(page);

        let (is_reused, _other) = inserter.join().unwrap();
        assert_ne!(spares.take().is_some(), is_reused);
    });
}
