use folio_broker::ledger::wait;

use super::*;

/// An entry with the purges of two histories. It must never change.
const FORMAT_1: &[u8] = b"\x01[\
    {\"boundary\":1000,\"id\":\"00000000000000a7\",\"number\":1,\"topic\":\"persistent://a/b/c\"},\
    {\"boundary\":1000,\"id\":\"00000000000000b8\",\"number\":1,\"topic\":\"persistent://a/b/d\"}]";

fn doomed(topic: &str, id: &str) -> Doomed {
    Doomed { topic: topic.to_owned(), id: id.to_owned() }
}

fn ledgers(factory: &LedgerFactory) -> Vec<i64> {
    wait(factory.find(JOURNAL)).unwrap().unwrap().ledger_ids
}

fn found(factory: &LedgerFactory) -> Unsettled {
    wait(unsettled(factory, &ledgers(factory))).unwrap()
}

/// Takes steps 1 and 4 for `count` histories.
fn purge(factory: &LedgerFactory, count: usize) {
    let histories = (0..count).map(|index| doomed(&index.to_string(), "id")).collect();
    wait(settle(factory, wait(record(factory, histories)).unwrap())).unwrap();
}

#[test]
fn stored_form_is_stable() {
    let factory = LedgerFactory::in_memory().unwrap();
    let histories = vec![
        doomed("persistent://a/b/c", "00000000000000a7"),
        doomed("persistent://a/b/d", "00000000000000b8"),
    ];
    assert_eq!(wait(record(&factory, histories)), Ok(1));

    let mut entries = Vec::new();
    let start = Position { ledger: ledgers(&factory)[0], entry: 0 };
    wait(visit_entries(&factory, start, |entry| entries.push(entry.to_vec()))).unwrap();
    assert_eq!(entries, [FORMAT_1]);

    let purges = found(&factory).purges;
    assert_eq!(purges.iter().map(|purge| purge.boundary).collect::<Vec<_>>(), [1_000; 2]);

    wait(settle(&factory, 1)).unwrap();
    let settled = wait(ask(|done| factory.parts().metadata.get("schema/settled", done))).unwrap();
    assert_eq!(settled.unwrap().value, "1");
    assert_eq!(found(&factory).purges, []);
}

#[test]
fn the_purge_after_an_interrupted_one_has_its_number() {
    let factory = LedgerFactory::in_memory().unwrap();
    purge(&factory, 1);
    assert_eq!(["a", "b"].map(|topic| wait(record(&factory, vec![doomed(topic, "id")]))), [Ok(2), Ok(2)]);

    let Unsettled { purges, is_incomplete } = found(&factory);
    assert_eq!(purges.iter().map(|purge| &*purge.topic).collect::<Vec<_>>(), ["a", "b"]);
    assert!(!is_incomplete);
}

#[test]
fn a_rewrite_bounds_the_journal_and_shows_what_it_has_dropped() {
    let factory = LedgerFactory::in_memory().unwrap();
    purge(&factory, 2);
    purge(&factory, MAX_RETAINED);
    for _ in 0..3 * MAX_LEDGERS {
        purge(&factory, 1);
        assert!(ledgers(&factory).len() <= MAX_LEDGERS);
    }

    for (etcd_has_settled, is_incomplete) in [(0, true), (1, false)] {
        wait(settle(&factory, etcd_has_settled)).unwrap();
        let unsettled = found(&factory);
        assert_eq!(unsettled.purges.len(), MAX_RETAINED + 3 * MAX_LEDGERS);
        assert_eq!(unsettled.is_incomplete, is_incomplete);
    }
}
