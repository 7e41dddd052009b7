//! Atomic writes to several logs.

use folio_log::storage::StoreError;
use folio_log::storage::layer::SimDirectory;
use folio_log::{LogError, WriteBatch, wait};

use crate::hooked::Hooked;
use crate::support::{contents, open, small};

#[test]
fn truncation_entries_and_values_of_two_logs_take_one_sync() {
    let (directory, store) = Hooked::open_store(small());
    let [first, second] = ["first", "second"].map(|name| wait(store.log(name)).unwrap());
    first.blocking_append_all(["a", "b", "c"]).unwrap();

    let syncs = directory.syncs();
    let mut batch = WriteBatch::new();
    batch.truncate_front(&second, 7).truncate_back(&first, 1).append_at(&second, 7, ["x"]);
    batch.append_at(&first, 1, ["d"]).set_value(&first, "vote");
    wait(batch.commit()).unwrap();

    assert_eq!((contents(&first), first.value()), (vec!["a".into(), "d".into()], "vote".into()));
    assert_eq!((contents(&second), second.indexes()), (vec!["x".into()], 7..8));

    // The batch is empty again.
    batch.blocking_commit().unwrap();
    assert_eq!(directory.syncs() - syncs, 1);
}

#[test]
fn one_invalid_change_fails_the_whole_batch() {
    let log = open(small(), &SimDirectory::new());
    let other = wait(log.store().log("other")).unwrap();
    let foreign = open(small(), &SimDirectory::new());
    let error_with = |add: &dyn Fn(&mut WriteBatch) -> &mut WriteBatch| {
        add(WriteBatch::new().append_all(&log, ["a"])).set_value(&log, "vote").blocking_commit().unwrap_err()
    };

    let error = error_with(&|batch| batch.append_at(&other, 1, ["b"]));
    assert!(matches!(error, LogError::NotNext { index: 1, next: 0 }));
    let error = error_with(&|batch| batch.truncate_front(&other, 5).truncate_back(&other, 4));
    assert!(matches!(error, LogError::Truncated { index: 4, first: 5 }));
    let error = error_with(&|batch| batch.set_value(&foreign, "vote"));
    assert!(matches!(error, LogError::Store(StoreError::Invalid(_))));
    let error =
        error_with(&|batch| (0..4).fold(batch, |batch, _| batch.append_all(&other, [vec![0; 150_000]])));
    assert!(matches!(error, LogError::TooLarge { what: "batch", .. }));

    assert_eq!(log.unsynced_indexes(), 0..0);
    assert_eq!(wait(log.store().names()).unwrap(), [""; 0]);
}
