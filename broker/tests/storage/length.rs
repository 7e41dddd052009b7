//! Repair of a metadata file that redb rejects as a whole, as it does one that is truncated or extended.

use std::fs;

use folio_broker::client::wait;
use folio_ledger::inspect;
use folio_ledger::storage::METADATA_FILE;

use crate::node::{BILLING, ORDERS, number, numbers};
use crate::store::Store;

const TOPICS: usize = 8;

fn note(topic: usize) -> String {
    format!("note {topic} ").repeat(100 * (topic + 1))
}

/// Returns a closed and a crashed store whose values take several pages. Half of the orders are consumed.
fn stores() -> [Store; 2] {
    let [store, _] = Store::with_orders(20);
    let node = store.start();
    node.receive(ORDERS, BILLING, |message| number(message) < 10);
    for index in 0..TOPICS {
        let topic = node.topic(&format!("topic-{index}")).unwrap();
        wait(topic.ledger().set_property("note", &note(index))).unwrap();
    }
    let crashed = store.copy();
    drop(node);
    [store, crashed]
}

/// Returns the number of topics that have their note.
fn count_notes(store: &Store) -> usize {
    let stored = wait(store.start().broker().ledger_factory().list()).unwrap();
    let has_note = |index: &usize| {
        let topic = stored.iter().find(|topic| topic.name == format!("topic-{index}")).unwrap();
        topic.properties.get("note").inspect(|text| assert_eq!(**text, note(*index))).is_some()
    };
    (0..TOPICS).filter(has_note).count()
}

#[test]
fn wrong_length_loses_nothing_if_all_values_are_there() {
    let edits: [fn(&mut Vec<u8>); 4] = [
        |bytes| _ = bytes.pop(),
        |bytes| bytes.truncate(bytes.iter().rposition(|&byte| byte != 0).unwrap() + 1),
        |bytes| bytes.push(0),
        |bytes| bytes.extend([0xff; 5_000]),
    ];
    for original in stores() {
        for edit in edits {
            let store = original.copy();
            store.edit(METADATA_FILE, edit);
            let (repaired, report) = store.repair();
            assert!(report.is_lossless() && report.rescued.is_empty(), "{report}");
            assert_eq!(count_notes(&repaired), TOPICS);
            assert_eq!(repaired.start().drain(ORDERS), numbers(10..20));
        }
        original.edit(METADATA_FILE, edits[0]);
        let inspection = inspect(original.path()).unwrap();
        assert!(!inspection.is_sound() && inspection.to_string().contains("file length"), "{inspection}");
    }
}

#[test]
#[ignore = "slow"]
fn truncation_at_any_length_loses_only_what_is_reported() {
    for original in stores() {
        let bytes = fs::read(original.metadata()).unwrap();
        let used = bytes.chunks(4_096).enumerate().filter(|(_, page)| page[0] != 0);
        let starts: Vec<_> = used.map(|(index, _)| index * 4_096).collect();
        for (round, start) in starts.iter().rev().step_by(starts.len().div_ceil(8)).enumerate() {
            let (store, len) = (original.copy(), start + [0, 300][round % 2]);
            store.edit(METADATA_FILE, |bytes| bytes.truncate(len));
            let (repaired, report) = store.repair();
            let (notes, backlog) = (count_notes(&repaired), repaired.start().drain(ORDERS));
            println!("{len} of {} bytes: {notes} notes, {} orders", bytes.len(), backlog.len());
            if report.is_lossless() {
                assert_eq!((notes, backlog), (TOPICS, numbers(10..20)), "{len} bytes");
            } else {
                assert!([numbers(0..20), numbers(10..20)].contains(&backlog), "{len} bytes: {report}");
            }
        }
    }
}

#[test]
fn damaged_magic_number_hides_no_value() {
    let [store, _] = stores();
    store.edit(METADATA_FILE, |bytes| bytes[0] ^= 1);
    let (repaired, report) = store.repair();
    assert_eq!(report.rescued, [ORDERS]);
    assert_eq!(count_notes(&repaired), TOPICS);
    assert_eq!(repaired.start().drain(ORDERS), numbers(10..20));
}
