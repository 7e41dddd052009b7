//! Loom models of granting, spending and revoking credit.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::test_util::{Model, model};
use folio_sync::time::Instant;
use folio_sync::{Arc, thread};

use crate::core::Core;
use crate::entry::Entry;
use crate::index::{Owned, PageKey};

/// The smallest budget at which `put` takes credit for entries of weight 1.
const PUT_BUDGET: u64 = 256;

/// A cache with two empty pages.
struct Fixture {
    core: Core<()>,
    pages: [Owned<Entry<()>>; 2],
}

/// Runs `prepare`, then `spawned` and `local` at once, and asserts that the cache reports no weight afterwards.
fn check(name: &'static str, prepare: fn(&Fixture), spawned: fn(&Fixture), local: fn(&Fixture)) {
    Model::new(name).at_every_step().check(move || {
        let core = Core::trimming(100);
        let pages = [0, 1].map(|number| core.open(PageKey { ledger: 1, number }, 1));
        let fixture = Arc::new(Fixture { core, pages });
        prepare(&fixture);

        let other = Arc::clone(&fixture);
        let thread = thread::spawn(move || (spawned(&other), other));
        local(&fixture);
        thread.join().unwrap();
        assert_eq!(fixture.core.reported_weight(), 0, "credit was lost or returned twice");
    });
}

fn grant<const PAGE: usize>(fixture: &Fixture) {
    fixture.core.grant_put_credit(&fixture.pages[PAGE], 5);
}

fn revoke(fixture: &Fixture) {
    fixture.core.revoke_credit(&fixture.pages[0]);
}

#[test]
fn racing_puts_leave_credit_in_one_page() {
    check("racing puts leave credit in one page", |_| (), grant::<0>, grant::<1>);
}

#[test]
fn unlinked_page_retains_no_credit() {
    let unlink = |Fixture { core, pages }: &Fixture| core.settle(&pages[0], pages[0].page.give_back(1));
    check("unlinked page retains no credit", |_| (), grant::<0>, unlink);
}

#[test]
fn credit_is_either_spent_or_revoked() {
    let grant_and_revoke = |fixture: &Fixture| {
        grant::<0>(fixture);
        revoke(fixture);
    };
    let spend = |Fixture { core, pages }: &Fixture| {
        if pages[0].page.spend_credit(2) {
            assert!(core.weight() >= 2, "spent credit must be charged");
            core.discharge(2);
        }
    };
    check("credit is either spent or revoked", |_| (), spend, grant_and_revoke);
}

/// The cache has no entries, so subtracting credit that the weight does not include would underflow.
#[test]
fn reported_weight_subtracts_only_credit_that_is_charged() {
    let renew = |fixture: &Fixture| {
        revoke(fixture);
        grant::<0>(fixture);
    };
    let report = |fixture: &Fixture| assert!(matches!(fixture.core.reported_weight(), 0 | 5));
    check("reported weight subtracts only credit that is charged", grant::<0>, renew, report);
}

#[test]
fn append_spends_only_credit_that_is_charged() {
    let append = |Fixture { core, pages }: &Fixture| {
        if let Some(appending) = pages[0].page.claim_append(0, 2) {
            appending.fill(Entry::new((), 2, 0, Instant::ORIGIN));
            assert!(core.weight() >= 2, "the weight must include a cached entry");
            core.discharge(2);
        }
    };
    check("append spends only credit that is charged", |_| (), append, grant::<0>);
}

/// The second grant can arrive after the thread has seen the first. Subtracting it too early would underflow.
#[test]
fn revoked_credit_is_charged() {
    let take = |Fixture { core, pages }: &Fixture| {
        let credit = pages[0].page.take_credit();
        assert!(core.weight() >= credit, "revoked credit must be charged");
        core.discharge(credit);
    };
    let top_up = |Fixture { core, pages }: &Fixture| core.grant_put_credit(&pages[0], 10);
    check("revoked credit is charged", grant::<0>, top_up, take);
}

/// The report finds the page by its location, in a leaf that the put has only just allocated.
#[test]
fn reported_weight_racing_the_first_put() {
    model("reported weight racing the first put", || {
        let core = Arc::new(Core::trimming(PUT_BUDGET));
        let other = Arc::clone(&core);
        let reporter = thread::spawn(move || (other.reported_weight(), other));
        core.put((1, 0), (), 1, 0).unwrap();

        // Until it returns, the put may count with its credit for the other three slots.
        assert!(matches!(reporter.join().unwrap().0, 0 | 1 | 4));
        assert_eq!((core.reported_weight(), core.weight()), (1, 4));
    });
}

/// The put skips a slot, so it is charged, and tops up the credit if its page is still the `put_page`.
#[test]
fn put_that_tops_up_its_page_leaves_credit_in_one_page() {
    model("put that tops up its page leaves credit in one page", || {
        let core = Arc::new(Core::trimming(PUT_BUDGET));
        core.put((1, 0), (), 1, 0).unwrap();
        core.revoke_credit(&core.put_page().unwrap());
        let next_page = core.open(PageKey { ledger: 1, number: 1 }, 1);

        let other = Arc::clone(&core);
        let rival = thread::spawn(move || (other.grant_put_credit(&next_page, 5), other));
        core.put((1, 2), (), 1, 0).unwrap();
        rival.join().unwrap();
        assert_eq!(core.reported_weight(), 2, "the weight must leave out all credit");
    });
}
