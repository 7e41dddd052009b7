//! What `repair` copies and reports, and how long rescued entries stay.

use std::fs;

use folio_broker::client::{Consumer, ConsumerSettings, wait};
use folio_broker::{BrokerOptions, Deduplication, InitialPosition, SubscriptionType};
use folio_ledger::storage::{METADATA_FILE, OpenError};
use folio_ledger::{CursorOptions, Position, RepairError, inspect, release_rescued, repair};
use folio_test_support::wait_until;

use crate::node::{BILLING, ORDERS, number, numbers};
use crate::store::{Store, retaining_nothing};

fn rescued_orders(count: u64) -> Store {
    let [_, store] = Store::with_orders(count);
    fs::remove_file(store.metadata()).unwrap();
    let (repaired, report) = store.repair();
    assert_eq!(
        (report.entries, report.rescued, report.lost_entries),
        (count, vec![ORDERS.to_owned()], vec![])
    );
    repaired
}

#[test]
fn rescued_entries_survive_restarts_until_they_are_consumed() {
    let store = rescued_orders(200);
    for _ in 0..2 {
        assert_eq!(store.start().statistics(ORDERS).rescued_entries, 200);
    }
    assert!(inspect(store.path()).unwrap().managed[0].holds_rescued);
    store.start().receive(ORDERS, BILLING, |message| number(message) < 150);
    let node = store.start();
    assert_eq!(node.statistics(ORDERS).rescued_entries, 200);
    assert_eq!(node.drain(ORDERS), numbers(150..200));
    wait_until("the consumed entries are trimmed", || node.statistics(ORDERS).entries == 0);
}

#[test]
fn cursors_that_never_read_rescued_entries_do_not_release_them() {
    let store = rescued_orders(20);
    let mut options = retaining_nothing();
    options.topic.deduplication = Some(Deduplication::default());
    {
        let node = store.try_start(options).unwrap();
        let topic = node.topic(ORDERS).unwrap();
        let cursor = wait(topic.ledger().open_cursor("late", CursorOptions::default(), || ()));
        drop(cursor.unwrap());
        wait(topic.ledger().delete_cursor("late")).unwrap();
        let latest = ConsumerSettings::new(SubscriptionType::Shared).starting(InitialPosition::Latest);
        let consumer = Consumer::join(node.broker(), ORDERS, "late", latest);
        wait(consumer.joined()).unwrap();
        node.publish(ORDERS, 20..21);
        consumer.acknowledge(&wait(consumer.receive()).unwrap()).unwrap();
    }
    assert_eq!(store.start().drain(ORDERS), numbers(0..21));
}

#[test]
fn released_entries_are_trimmed() {
    let store = rescued_orders(20);
    let node = store.start();
    wait(node.topic(ORDERS).unwrap().ledger().release_rescued()).unwrap();
    assert_eq!(node.statistics(ORDERS).rescued_entries, 0);
    wait_until("the released entries are trimmed", || node.statistics(ORDERS).entries == 0);
}

fn is_acknowledged(number: u64) -> bool {
    number < 30 || number.is_multiple_of(3)
}

#[test]
fn acknowledgements_follow_their_messages_when_entries_are_lost() {
    let [store, _] = Store::with_orders(200);
    store.start().receive(ORDERS, BILLING, |message| is_acknowledged(number(message)));
    let lost = [7, 60, 61, 199];
    for number in lost {
        store.damage(&format!("message {number:06}"));
    }
    let (repaired, report) = store.repair();
    let at = |entry| Position { ledger: 0, entry };
    let ranges =
        [(7, 7), (60, 61), (199, 199)].map(|(first, last)| (ORDERS.to_owned(), at(first)..=at(last)));
    assert_eq!(report.lost_entries, ranges);
    assert!(report.other_losses.is_empty() && report.rescued.is_empty(), "{report}");
    let expected = (0..200).filter(|number| !is_acknowledged(*number) && !lost.contains(number));
    assert_eq!(repaired.start().drain(ORDERS), expected.collect::<Vec<_>>());
}

#[test]
fn cursors_of_a_damaged_record_are_kept_even_after_a_crash() {
    let [store, _] = Store::with_orders(60);
    let node = store.start();
    node.receive(ORDERS, BILLING, |message| is_acknowledged(number(message)));
    let properties = [("owner".to_owned(), "sales team".to_owned())].into();
    wait(node.topic(ORDERS).unwrap().ledger().set_properties(properties)).unwrap();
    let crashed = store.copy();
    crashed.damage("sales team");
    let (repaired, _) = crashed.repair();
    let node = repaired.start();
    assert_eq!(node.drain(ORDERS), (0..60).filter(|number| !is_acknowledged(*number)).collect::<Vec<_>>());
    wait_until("the consumed entries are trimmed", || node.statistics(ORDERS).entries == 0);
}

#[test]
fn surviving_cursor_does_not_release_the_backlog_of_a_lost_one() {
    let [store, _] = Store::with_orders(20);
    store.start().receive(ORDERS, "audit", |message| number(message) < 19);
    store.damage(BILLING);
    let (repaired, _) = store.repair();
    repaired.start().receive(ORDERS, "audit", |_| true);
    assert_eq!(repaired.start().drain(ORDERS), numbers(0..20));
}

#[test]
fn outdated_metadata_also_protects_topics_whose_ledgers_it_lists() {
    let store = Store::new();
    let node = store.start();
    node.topic(ORDERS).unwrap();
    let backup = store.copy();
    drop(node.subscribe(ORDERS, BILLING));
    for topic in [ORDERS, "later"] {
        node.publish(topic, 0..5);
    }
    drop(node);
    fs::copy(backup.metadata(), store.metadata()).unwrap();
    let (repaired, report) = store.repair();
    assert_eq!(report.rescued, ["later", ORDERS]);
    assert_eq!(release_rescued(repaired.path(), |name| name == "later").unwrap(), ["later"]);
    let node = repaired.start();
    assert_eq!(node.drain(ORDERS), numbers(0..5));
    wait_until("the released entries are trimmed", || node.statistics("later").entries == 0);
}

#[test]
fn entries_are_found_without_segment_headers_snapshots_or_metadata() {
    let [original, _] = Store::with_orders(200);
    for (file, _) in ["message 000000", "message 000199"].into_iter().flat_map(|text| original.find(text)) {
        let store = original.copy();
        store.edit(&file, |bytes| bytes[..8_220].fill(0xff));
        store.edit(METADATA_FILE, |bytes| bytes.truncate(5_000));
        assert_eq!(store.repair().0.start().drain(ORDERS), numbers(0..200), "{file}");
    }
}

#[test]
fn missing_newest_segment_is_refused_and_reported() {
    for store in Store::with_orders(200) {
        fs::remove_file(store.path().join(&store.find("message 000199")[0].0)).unwrap();
        let error = store.try_start(BrokerOptions::default()).err().unwrap();
        let (repaired, report) = store.repair();
        for text in [error.to_string(), inspect(store.path()).unwrap().to_string(), report.to_string()] {
            assert!(text.contains("a newer segment is missing"), "{text}");
        }
        assert!((100..200).contains(&report.entries), "{report}");
        assert_eq!(repaired.start().drain(ORDERS), numbers(0..report.entries));
    }
}

#[test]
fn truncated_segment_loses_only_its_missing_end() {
    let [store, _] = Store::with_orders(200);
    let (file, at) = store.find("message 000190").remove(0);
    store.edit(&file, |bytes| bytes.truncate(at + 3));
    let (repaired, report) = store.repair();
    assert!(report.to_string().starts_with("LOST: entries 0:190 to 0:199 "), "{report}");
    assert_eq!(repaired.start().drain(ORDERS), numbers(0..190));
}

#[test]
fn unusable_source_or_destination_is_refused_before_anything_is_written() {
    let ([store, occupied], empty) = (Store::with_orders(1), Store::new());
    let (before, new) = ((store.files(), occupied.files()), empty.path().join("new"));
    assert!(matches!(repair(store.path(), occupied.path(), drop), Err(RepairError::NotEmpty(_))));
    for inside in ["", "new", "absent/../new"] {
        assert!(matches!(
            repair(store.path(), store.path().join(inside), drop),
            Err(RepairError::InsideSource(_))
        ));
    }
    assert!(matches!(
        repair(Store::new().path(), &new, drop),
        Err(RepairError::Open(OpenError::NotFound { .. }))
    ));
    assert!((store.files(), occupied.files()) == before);
    let _node = store.start();
    assert!(matches!(repair(store.path(), &new, drop), Err(RepairError::Open(OpenError::Locked { .. }))));
    assert!(!new.exists());
}

#[test]
fn interrupted_copy_is_refused() {
    let ([store, _], partial) = (Store::with_orders(200), Store::new());
    let interrupt = |percent| assert!(percent < 75, "planted interruption");
    assert!(std::panic::catch_unwind(|| repair(store.path(), partial.path(), interrupt)).is_err());
    assert!(matches!(partial.try_start(BrokerOptions::default()), Err(OpenError::MetadataMissing { .. })));
}
