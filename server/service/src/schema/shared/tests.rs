use super::*;
use crate::catalog::test_store::{Fate, TestStore};
use crate::policy::Strategy;
use crate::schema::definition::Type;
use crate::schema::{Definition, Origin, Rules, register};

/// A broker's view of the topic `t`.
struct Broker {
    metadata: Arc<TestStore>,
    store: SharedStore,
    cache: Cache,
}

fn raw(byte: u8) -> Definition {
    Definition { data: vec![byte], ..Definition::default() }
}

impl Broker {
    fn on(metadata: Arc<TestStore>) -> Self {
        let store = SharedStore { metadata: Arc::clone(&metadata) as _, topic: "t".to_owned() };
        Self { metadata, store, cache: Cache::new(crate::schema::history::MAX_HISTORY_BYTES) }
    }

    fn sibling(&self) -> Self {
        Self::on(self.metadata.sibling())
    }

    fn run<T>(
        &mut self,
        action: impl FnOnce(&mut History, &dyn Append) -> Result<T, Error> + Clone,
    ) -> Result<T, Error> {
        self.store.with_history(&mut self.cache, wait(self.store.head())?, action)
    }

    fn register(&mut self, definition: Definition) -> Result<u64, Error> {
        self.run(|history, store| history.register(store, definition, Strategy::Full, Origin::Client))
    }

    /// Returns each version with the first byte of its definition.
    fn versions(&mut self) -> Vec<(u64, u8)> {
        let all = |history: &History| history.all().map(|it| (it.number, it.definition.data[0])).collect();
        self.run(|history, _| Ok(all(history))).unwrap()
    }
}

#[test]
fn stored_form_is_stable() {
    let mut broker = Broker::on(Arc::default());
    let large = Definition { data: vec![7; 65_536], ..Definition::default() };
    assert_eq!((broker.register(large), broker.run(History::delete)), (Ok(0), Ok(Some(1))));
    let id = wait(broker.store.head()).unwrap().id;
    assert!(id.len() == 16 && u64::from_str_radix(&id, 16).is_ok());
    let (keys, values): (Vec<_>, Vec<_>) = broker.metadata.contents().into_iter().unzip();
    let entries = ["0/0", "0/1", "1/0"].map(|chunk| format!("schema/entry/{id}/{chunk}"));
    assert_eq!(keys, [&entries[..], &["schema/head/t".to_owned()]].concat());
    assert_eq!(values[0][..10], *b"\x01\0\0\0\0\0\0\0\0\0");
    assert_eq!((values[0].len(), &values[1][..]), (65_536, &[7; 26][..]));
    assert_eq!(values[2][..10], *b"\x01\x01\0\0\0\0\0\0\0\x01");
    let head: serde_json::Value = serde_json::from_slice(&values[3]).unwrap();
    assert_eq!(head, serde_json::json!({ "format": 1, "id": id, "chunks": [2, 1] }));

    let mut other = broker.sibling();
    assert!(other.run(|history, _| history.get_stored(0)).unwrap().is_some());
    assert_eq!(broker.run(History::clear), Ok(2));
    assert!(other.run(|history, _| history.get_stored(0)).unwrap().is_none());
    let (keys, values): (Vec<_>, Vec<_>) = broker.metadata.contents().into_iter().unzip();
    assert_eq!(keys, [format!("schema/entry/{id}/2/0"), "schema/head/t".to_owned()]);
    let head: serde_json::Value = serde_json::from_slice(&values[1]).unwrap();
    assert_eq!(head, serde_json::json!({ "format": 2, "id": id, "first": 2, "chunks": [1] }));
    assert_eq!(other.register(raw(0)), Ok(3));
}

/// The keys of a history whose versions 0 to 4 were dropped, and which then got version 6. They must never change.
const HEAD_FORMAT_2: [(&str, &[u8]); 3] = [
    ("schema/head/t", br#"{"chunks":[1,1],"first":5,"format":2,"id":"00000000000000a7"}"#),
    ("schema/entry/00000000000000a7/5/0", b"\x01\x01\0\0\0\0\0\0\0\x05\0\0\x01\xa2\0\0\0\0"),
    (
        "schema/entry/00000000000000a7/6/0",
        b"\x01\0\0\0\0\0\0\0\0\x06\0\0\x01\xa2\0\0\0\0\0\0\0\0\0\0\0\x01\x09",
    ),
];

#[test]
fn a_stored_head_of_format_2_has_its_versions_and_continues_their_numbers() {
    let mut broker = Broker::on(Arc::default());
    for (key, value) in HEAD_FORMAT_2 {
        broker.metadata.overwrite(key, Some(value));
    }

    assert_eq!(broker.versions(), [(6, 9)]);
    assert_eq!([9, 1].map(|byte| broker.register(raw(byte))), [Ok(6), Ok(7)]);
}

#[test]
fn a_deletion_makes_an_undecodable_version_count_as_lost() {
    let mut broker = Broker::on(Arc::default());
    assert_eq!([1, 2].map(|byte| broker.register(raw(byte))), [Ok(0), Ok(1)]);
    let head = wait(broker.store.head()).unwrap();
    broker.metadata.overwrite(&head.chunk_key(1, 0), Some(b"\x02"));

    let mut other = broker.sibling();
    other.store.delete_unreadable(head).unwrap();
    assert_eq!(other.register(raw(3)), Ok(3));
    let is_stored = |number| other.run(|history, _| history.get_stored(number)).unwrap().is_some();
    assert_eq!([0, 1].map(is_stored), [true, false]);
}

#[test]
fn a_new_version_preserves_the_unknown_fields_of_the_head() {
    let mut broker = Broker::on(Arc::default());
    let head = |chunks: &[u8]| serde_json::json!({ "format": 1, "id": "a", "chunks": chunks, "new": [7] });
    broker.metadata.overwrite("schema/head/t", Some(head(&[]).to_string().as_bytes()));
    assert_eq!(broker.register(raw(0)), Ok(0));
    let (_, stored) = broker.metadata.contents().pop().unwrap();
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&stored).unwrap(), head(&[1]));
}

#[test]
fn only_an_upload_gets_a_reserved_number() {
    let mut broker = Broker::on(Arc::default());
    let rules = Rules { strategy: Strategy::AlwaysCompatible, allows_updates: true, requires_schema: false };
    let as_client = |broker: &mut Broker, byte| {
        broker.run(|history, store| register(history, store, raw(byte), rules, Origin::Client))
    };

    assert_eq!(wait(broker.store.reserve(3)), Ok(0..3));
    assert!(matches!(as_client(&mut broker, 7), Err(Error::Incompatible(_))));
    assert_eq!(broker.register(raw(7)), Ok(0));
    assert_eq!(as_client(&mut broker, 7), Ok(0));
    assert!(matches!(as_client(&mut broker, 8), Err(Error::Incompatible(_))));

    wait(broker.sibling().store.list_reserved()).unwrap();
    assert_eq!(as_client(&mut broker, 8), Ok(3));
}

#[test]
fn a_request_reads_the_head_and_only_the_entries_that_are_not_cached() {
    let mut broker = Broker::on(Arc::default());
    let mut other = broker.sibling();
    assert_eq!((broker.versions(), broker.metadata.take_reads().len()), (vec![], 1));
    for byte in 0..3 {
        other.register(raw(byte)).unwrap();
        assert_eq!((broker.register(raw(byte)), broker.metadata.take_reads().len()), (Ok(byte.into()), 2));
        assert_eq!((broker.register(raw(0)), broker.metadata.take_reads().len()), (Ok(0), 1));
    }
}

#[test]
fn the_loser_of_a_race_is_checked_against_the_winner() {
    for (rival, expected) in
        [(raw(1), Some(0)), (raw(2), Some(1)), (Definition { kind: Type(1), ..Definition::default() }, None)]
    {
        let mut broker = Broker::on(Arc::default());
        let metadata = broker.metadata.sibling();
        let win = move || assert_eq!(Broker::on(metadata).register(rival), Ok(0));
        broker.metadata.fates.lock().push_back(Fate::Answered.after(win));
        let registered = broker.register(raw(1));
        assert!(matches!(registered, Ok(_) | Err(Error::Incompatible(_))));
        assert_eq!(registered.ok(), expected);
    }
}

#[test]
fn an_unknown_outcome_stores_a_version_once() {
    let mut broker = Broker::on(Arc::default());
    for (byte, fate) in [(0, Fate::LostReply), (1, Fate::LostRequest), (2, Fate::LostReply)] {
        broker.metadata.fates.lock().push_back(fate);
        assert_eq!(broker.register(raw(byte)), Ok(byte.into()));
    }
    broker.metadata.fates.lock().extend([Fate::LostRequest, Fate::LostRequest, Fate::LostReply]);
    assert!(matches!(broker.register(raw(3)), Err(Error::Unavailable(_))));
    assert_eq!(broker.versions(), [(0, 0), (1, 1), (2, 2), (3, 3)]);

    broker.metadata.fates.lock().push_back(Fate::LostReply);
    assert!(matches!(broker.run(History::delete), Err(Error::Unavailable(_))));
    assert_eq!(broker.register(raw(0)), Ok(5));
}

#[test]
fn a_cached_history_is_not_mistaken_for_the_one_after_a_purge() {
    let mut broker = Broker::on(Arc::default());
    let mut other = broker.sibling();
    broker.register(raw(1)).unwrap();
    wait(other.store.purge(|| Ok(()))).unwrap();
    assert_eq!(broker.versions(), []);
    other.register(raw(2)).unwrap();
    assert_eq!(broker.versions(), [(0, 2)]);

    // The history is purged again after its head has been read.
    other.register(raw(3)).unwrap();
    let metadata = broker.metadata.sibling();
    let replace = move || {
        let mut other = Broker::on(metadata);
        wait(other.store.purge(|| Ok(()))).unwrap();
        other.register(raw(4)).unwrap();
    };
    *broker.metadata.before_get.lock() = Some((ENTRIES, Box::new(replace)));
    assert_eq!(broker.versions(), [(0, 4)]);
}

#[test]
fn a_purge_that_has_lost_the_lock_leaves_the_schemas_of_a_later_topic() {
    let mut broker = Broker::on(Arc::default());
    broker.register(raw(1)).unwrap();

    // The broker is paused right after its check, while another deletes the topic and creates it again.
    let has_lock = Cell::new(true);
    let check_lock = || {
        if !has_lock.replace(false) {
            return Err(unavailable("the lock is lost"));
        }
        let mut other = broker.sibling();
        wait(other.store.purge(|| Ok(()))).unwrap();
        other.register(raw(2)).map(drop)
    };

    assert_eq!(wait(broker.store.purge(check_lock)), Err(unavailable("the lock is lost")));
    assert_eq!(broker.versions(), [(0, 2)]);
}

#[test]
fn the_next_purge_finishes_an_interrupted_one() {
    let mut broker = Broker::on(Arc::default());
    for byte in 0..200 {
        broker.register(raw(byte)).unwrap();
    }
    broker.metadata.fates.lock().extend([Fate::Answered, Fate::Answered, Fate::LostRequest]);
    assert!(wait(broker.store.purge(|| Ok(()))).is_err());
    assert_eq!(broker.versions(), []);
    assert_eq!(broker.metadata.contents().len(), 200 - DELETE_BATCH + 1);
    wait(SharedStore { topic: "another".to_owned(), ..broker.store }.purge(|| Ok(()))).unwrap();
    assert_eq!(broker.metadata.contents(), []);
}

#[test]
fn damage_is_reported_and_a_purge_removes_it() {
    let mut broker = Broker::on(Arc::default());
    assert_eq!([1, 2].map(|byte| broker.register(raw(byte))), [Ok(0), Ok(1)]);
    let last = wait(broker.store.head()).unwrap().chunk_key(1, 0);
    broker.metadata.overwrite(&last, None);
    assert_eq!(broker.sibling().versions(), [(0, 1)]);
    for (key, value) in [(&*last, None), (&*last, Some(&b"\x02"[..])), ("schema/head/t", Some(b"{"))] {
        broker.metadata.overwrite(key, value);
        assert!(matches!(broker.sibling().register(raw(3)), Err(Error::Damaged(_))), "{key} {value:?}");
    }
    wait(broker.store.purge(|| Ok(()))).unwrap();
    assert_eq!(broker.register(raw(3)), Ok(0));
}
