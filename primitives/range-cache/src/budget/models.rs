//! A loom model of the credit that threads charge in advance.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::shard::Credit;
use folio_sync::test_util::model;
use folio_sync::{Arc, thread};

use super::Budget;
use crate::eviction::EvictionOptions;

#[test]
fn last_inserter_returns_the_credit_of_all_threads() {
    model("last inserter returns the credit of all threads", || {
        let budget = Arc::new(Budget::new::<()>(&EvictionOptions::default()));
        // Loom cannot see that a `OnceLock` publishes its value.
        budget.thread_credit.get_or_init(Credit::default);
        let insert = |budget: &Budget| {
            budget.charge_thread_credit(4);
            budget.inserter_went();
        };
        budget.inserter_came();
        let other = Arc::clone(&budget);
        let thread = thread::spawn(move || insert(&other));
        budget.inserter_came();
        insert(&budget);
        thread.join().unwrap();
        assert_eq!(budget.charged(), 0);
    });
}
