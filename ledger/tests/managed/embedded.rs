//! Factories that own their stores and threads, and listing their managed ledgers.

use std::time::Duration;

use folio_ledger::storage::OpenError;
use folio_ledger::{
    AppendError, LedgerFactory, LedgerOpenError, LedgerOptions, Position, StartError, ask, wait,
};
use folio_log::{Log, LogError};
use folio_test_support::{TempDir, wait_until};

#[test]
fn a_closed_store_reopens_while_old_handles_exist() {
    let directory = TempDir::new("embedded");
    let path = directory.path().join("nested/data");
    let factory = LedgerFactory::open_dir(&path).unwrap();
    let ledger = wait(factory.ledger("orders")).unwrap();
    let cursor = wait(ledger.durable_cursor("billing")).unwrap();
    for payload in ["first", "second"] {
        wait(ledger.append_future(payload.into())).unwrap();
    }
    assert_eq!(cursor.skip(1), Ok(1));
    assert!(matches!(LedgerFactory::open_dir(&path), Err(StartError::Store(OpenError::Locked { .. }))));
    let (first, second) = (factory.close(), factory.close());
    assert_eq!(wait(second), Ok(()));

    let reopened = LedgerFactory::open_dir(&path).unwrap();
    assert_eq!(wait(first), Ok(()));
    assert_eq!(wait(ledger.append_future("late".into())), Err(AppendError::Closed));
    assert_eq!(wait(factory.ledger("other")).unwrap_err(), LedgerOpenError::Shut);
    let ledger = wait(reopened.ledger("orders")).unwrap();
    let resumed = wait(ledger.durable_cursor("billing")).unwrap();
    let entries = wait(ask(|done| resumed.read(10, Vec::new(), |read| done.complete(read)))).unwrap();
    assert_eq!(entries.iter().map(|entry| &entry.payload).collect::<Vec<_>>(), ["second"]);
    assert_eq!(wait(reopened.close()), Ok(()));
}

#[test]
fn appends_complete_on_the_store_thread_only_with_allow_inline() {
    for allow_inline in [false, true] {
        let directory = TempDir::new("embedded");
        let factory = LedgerFactory::builder().allow_inline(allow_inline).open(directory.path()).unwrap();
        let ledger = wait(factory.ledger("orders")).unwrap();
        let completes_on_the_store_thread = || {
            let (sender, receiver) = std::sync::mpsc::channel();
            let appended = ledger.append_future("entry".into());
            ledger.flush().on_complete(move |_| {
                sender.send(std::thread::current().name() == Some("folio-store")).unwrap();
            });
            wait(appended).unwrap();
            receiver.recv().unwrap()
        };
        if allow_inline {
            // A worker that is still awake runs its job itself.
            wait_until("an append completes inline", completes_on_the_store_thread);
        } else {
            assert!((0..20).all(|_| !completes_on_the_store_thread()));
        }
        assert_eq!(wait(factory.close()), Ok(()));
    }
}

#[test]
fn invalid_options_create_no_directory() {
    let directory = TempDir::new("embedded");
    let (path, options) =
        (directory.path().join("data"), LedgerOptions { max_queued: 0, ..LedgerOptions::default() });
    assert!(matches!(LedgerFactory::builder().options(options).open(&path), Err(StartError::Config(_))));
    assert!(!path.exists());
}

#[test]
fn the_list_describes_stored_ledgers_without_opening_them() {
    let factory = LedgerFactory::in_memory().unwrap();
    let [open, closed, deleted] =
        ["open", "closed", "deleted"].map(|name| wait(factory.ledger(name)).unwrap());
    wait(closed.append_future("entry".into())).unwrap();
    wait(closed.set_property("owner", "shop")).unwrap();
    wait(closed.close()).unwrap();
    wait(deleted.delete()).unwrap();
    let listed = wait(factory.list()).unwrap();
    let summary: Vec<_> = listed
        .iter()
        .map(|stored| {
            (&*stored.name, stored.has_open_ledger, stored.closed_at_ms.len(), stored.properties.len())
        })
        .collect();
    assert_eq!(summary, [("closed", false, 1, 1), ("open", true, 0, 0)]);
    assert_eq!(factory.open_ledgers(), 1);
    assert!(wait(open.append_future("not fenced".into())).is_ok());
}

#[test]
fn a_close_without_appends_leaves_no_open_ledger() {
    let options = LedgerOptions { retention_time: None, retention_bytes: None, ..LedgerOptions::default() };
    let factory = LedgerFactory::builder().options(options).in_memory().unwrap();
    let mut written = Vec::new();

    for must_append in [false, true, false, false, true, false] {
        let ledger = wait(factory.ledger("orders")).unwrap();
        if must_append {
            written.push(wait(ledger.append_future("entry".into())).unwrap());
        }
        assert!(written.iter().all(|position| ledger.contains(*position)));
        wait(ledger.close()).unwrap();

        let stored = wait(factory.find("orders")).unwrap().unwrap();
        assert!(!stored.has_open_ledger);
        assert_eq!(stored.ledger_ids, written.iter().map(|position| position.ledger).collect::<Vec<_>>());
    }
}

#[test]
fn retention_changes_while_the_ledger_is_open() {
    let options =
        LedgerOptions { max_entries_per_ledger: 1, min_roll_age: Duration::ZERO, ..LedgerOptions::default() };
    let factory = LedgerFactory::builder().options(options).in_memory().unwrap();
    let ledger = wait(factory.ledger("orders")).unwrap();
    ledger.set_retention(None, None);
    let positions: Vec<Position> =
        (0..3).map(|_| wait(ledger.append_future("entry".into())).unwrap()).collect();
    assert!(ledger.contains(positions[0]));
    ledger.set_retention(Some(Duration::ZERO), None);
    wait_until("the first ledger is trimmed", || !ledger.contains(positions[0]));
}

#[test]
fn stores_of_logs_and_of_managed_ledgers_refuse_each_other() {
    let ledgers = TempDir::new("ledgers");
    let logs = TempDir::new("logs");
    wait(LedgerFactory::open_dir(ledgers.path()).unwrap().close()).unwrap();
    wait(Log::open(logs.path()).unwrap().append("entry")).unwrap();

    assert!(matches!(Log::open(ledgers.path()), Err(LogError::NotALogStore { .. })));
    assert!(LedgerFactory::open_dir(logs.path()).is_err());

    let entries = wait(Log::open(logs.path()).unwrap().read(..)).unwrap();
    assert!(entries.iter().map(|entry| &entry.payload).eq(["entry"]));
}
