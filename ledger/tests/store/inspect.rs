//! Tests of offline store inspection.

use std::collections::BTreeSet;

use crate::process::{Process, answer};
use crate::support::try_open;
use bytes::Bytes;
use folio_ledger::storage::conformance::ask;
use folio_ledger::storage::layer::{Directory, RealDirectory, SimDirectory};
use folio_ledger::storage::{
    Append, Change, Expected, FileOptions, Inspection, LogStorage, METADATA_FILE, MetadataStore, OpenError,
    RedbMetadata, RedbOptions, Seed, inspect_log,
};
use folio_ledger::{Callbacks, CursorOptions, LedgerOptions, Position, Properties, inspect};
use folio_test_support::TempDir;

fn options() -> FileOptions {
    FileOptions { segment_bytes: 32 * 1024, ..FileOptions::default() }
}

fn payload(ledger: i64, entry: i64) -> Bytes {
    format!("{ledger}:{entry} {}", "x".repeat(150)).into()
}

/// Entries of an append, which are in one record.
const BATCH: i64 = 5;

/// Two ledgers of a hundred entries each, and one that is deleted.
fn fill<D: Directory>(directory: D) {
    let store = try_open(directory, options()).unwrap().0;
    for (ledger, group) in [(1, "a"), (2, "b \"quoted\""), (3, "a")] {
        ask(|done| store.create(group, ledger, 1, done)).wait().unwrap();
    }
    for n in 0..20 {
        for ledger in 1..4 {
            let first = n * BATCH;
            let entries = (first..first + BATCH).map(|entry| payload(ledger, entry)).collect();
            ask(|done| store.append(Append { ledger, epoch: 1, first, entries }, done)).wait().unwrap();
        }
    }
    ask(|done| store.close(2, 1, done)).wait().unwrap();
    ask(|done| store.delete(3, 1, done)).wait().unwrap();
}

#[test]
fn sound_store_is_reported_with_its_ledgers_and_metadata() {
    let temp = TempDir::new("inspect");
    assert!(matches!(inspect(temp.path()).unwrap_err(), OpenError::NotFound { .. }));
    fill(RealDirectory::new(temp.path()));
    let metadata = RedbMetadata::open(temp.path().join(METADATA_FILE), &RedbOptions::default()).unwrap();
    let change = Change { key: "k".into(), expected: Expected::Absent, value: Some("v".into()) };
    ask(|done| metadata.commit(vec![change], done)).wait().unwrap();
    drop(metadata);
    let report = inspect(temp.path()).unwrap();
    assert!(report.is_sound(), "{report}");
    let bytes = |ledger| (0..100).map(|entry| payload(ledger, entry).len() as u64).sum::<u64>();
    let ledgers: Vec<_> = report
        .ledgers
        .iter()
        .map(|one| {
            (one.info.ledger, one.group.as_str(), one.info.last, one.info.closed, one.entries, one.bytes)
        })
        .collect();
    assert_eq!(ledgers, [(1, "a", 99, false, 100, bytes(1)), (2, "b \"quoted\"", 99, true, 100, bytes(2))]);
    assert!(report.records >= 60 && report.segments >= 2);
    assert_eq!(report.metadata.as_ref().map(|metadata| metadata.values), Some(1));
    let json = report.to_json();
    assert!(json.starts_with("{\"sound\":true,"), "{json}");
    assert!(json.contains("\"group\":\"b \\\"quoted\\\"\""), "{json}");
    assert!(json.ends_with("\"damages\":[]}\n"), "{json}");
    let text = report.to_string();
    assert!(text.contains("ledger 1 of a: 100 entries, "), "{text}");
    assert!(text.ends_with("\nsound"), "{text}");
    let store = try_open(RealDirectory::new(temp.path()), options()).unwrap();
    assert!(matches!(inspect(temp.path()).unwrap_err(), OpenError::Locked { .. }));
    drop(store);
    inspect(temp.path()).unwrap();
}

/// Creates a managed ledger with ten entries and the cursors `audit` and `billing`. Returns its ID.
fn fill_managed(temp: &TempDir) -> u64 {
    let process = Process::over(temp.path(), LedgerOptions::default());
    let orders = process.open_for("orders", Callbacks);
    let open = |name, options| answer(orders.open_cursor(name, options, || ())).unwrap();
    let audit = open("audit", CursorOptions::default());
    let properties = Properties::from([("a".into(), "b".into())]);
    let billing = open("billing", CursorOptions { properties, ..CursorOptions::default() });
    let (tell, told) = std::sync::mpsc::channel();
    for n in 0..10 {
        let tell = tell.clone();
        orders.append(payload(1, n), move |appended, _| tell.send(appended).unwrap());
    }
    let positions: Vec<_> = told.iter().take(10).map(Result::unwrap).collect();
    audit.delete([positions[0], positions[4], positions[7], positions[8]]).unwrap();
    billing.mark_delete(positions[3]).unwrap();
    for cursor in [audit, billing] {
        answer(cursor.close()).unwrap();
    }
    drop(orders);
    process.shut();
    inspect(temp.path()).unwrap().managed[0].number
}

#[test]
fn managed_ledgers_are_reported_with_their_cursors() {
    let temp = TempDir::new("inspect-managed");
    fill_managed(&temp);
    let report = inspect(temp.path()).unwrap();
    assert!(report.is_sound(), "{report}");
    let [orders] = &report.managed[..] else { panic!("{report}") };
    assert_eq!((orders.name.as_str(), orders.ledgers, orders.terminated), ("orders", 1, None));
    let cursors: Vec<_> = orders
        .cursors
        .iter()
        .map(|one| (one.name.as_str(), one.mark_deleted.entry, one.deleted_behind, one.properties))
        .collect();
    assert_eq!(cursors, [("audit", 1, Some(3), 0), ("billing", 3, Some(0), 1)]);
    assert!(orders.cursors.iter().all(|cursor| cursor.epoch == orders.epoch));
    let (ledger, text, json) = (orders.cursors[0].mark_deleted.ledger, report.to_string(), report.to_json());
    assert!(text.contains("\nmanaged ledger orders (ID 1): 1 ledger, 0 properties, epoch "), "{text}");
    let line = format!(
        "\n  cursor audit: first unacknowledged {ledger}:1, 3 later entries acknowledged, 0 properties, epoch "
    );
    assert!(text.contains(&line), "{text}");
    let cursor = format!("{{\"name\":\"audit\",\"ledger\":{ledger},\"entry\":1,\"deleted_behind\":3,");
    assert!(json.contains(&cursor) && json.contains("\"strays\":[],\"damages\":[]"), "{json}");
}

/// An undecodable value is damage. An orphaned key is listed, but is not damage.
#[test]
fn invalid_and_orphaned_values_are_reported_by_key() {
    let temp = TempDir::new("inspect-cursors");
    let id = fill_managed(&temp);
    let open = || RedbMetadata::open(temp.path().join(METADATA_FILE), &RedbOptions::default()).unwrap();
    let key = |piece, name: &str| format!("cursors/{id:016x}/{piece:04x}/{name}");
    let audit = ask(|done| open().get(&key(0, "audit"), done)).wait().unwrap().unwrap().value;
    // A head without properties has 8 bytes, the number of its pieces the last of them.
    let head = |pieces, inside: &[u8]| [&audit[..7], &[pieces], inside].concat();
    let put = |values: &[(&String, Vec<u8>)]| {
        let change = |(key, value): &(&String, Vec<u8>)| Change {
            key: (*key).clone(),
            expected: Expected::Absent,
            value: Some(value.clone().into()),
        };
        ask(|done| open().commit(values.iter().map(change).collect(), done)).wait().unwrap();
    };
    let of_no_ledger = format!("cursors/{:016x}/0000/billing", id + 1);
    let strays = [key(3, "in pieces"), key(1, "no head"), of_no_ledger];
    let [one_more, no_head, of_no_ledger] = &strays;
    put(&[
        (&key(0, "in pieces"), head(2, &audit[8..11])),
        (&key(1, "in pieces"), audit[11..12].into()),
        (&key(2, "in pieces"), audit[12..].into()),
        (no_head, vec![1]),
        (one_more, vec![1]),
        (of_no_ledger, head(0, &[])),
    ]);
    let report = inspect(temp.path()).unwrap();
    assert!(report.is_sound(), "{report}");
    assert_eq!(report.strays, strays);
    let behind = |report: &Inspection| {
        let cursors = report.managed[0].cursors.iter();
        cursors.map(|cursor| (cursor.name.clone(), cursor.deleted_behind)).collect::<Vec<_>>()
    };
    let sound = [("audit", Some(3)), ("billing", Some(0)), ("in pieces", Some(3))];
    assert_eq!(behind(&report), sound.map(|(name, behind)| (name.to_owned(), behind)));

    let bad = [
        ("ledgers/cut off".to_owned(), vec![1, 1]),
        ("ledgers/newer".to_owned(), vec![9]),
        (key(0, "cut off"), head(0, &audit[8..12])),
        (key(0, "newer"), vec![9]),
    ];
    put(&bad.each_ref().map(|(key, value)| (key, value.clone())));
    put(&[(&key(0, "a piece less"), head(1, &[]))]);
    let report = inspect(temp.path()).unwrap();
    assert!(!report.is_sound());
    let damages = report.metadata.iter().flat_map(|metadata| &metadata.damages);
    let told: BTreeSet<_> = damages.map(|damage| damage.key.clone().unwrap()).collect();
    let keys = bad.into_iter().map(|(key, _)| key).chain([key(1, "a piece less")]);
    assert_eq!(told, keys.collect());
    assert!(behind(&report).contains(&("a piece less".to_owned(), None)), "{report}");
    assert!(report.to_json().contains("{\"key\":\"ledgers/newer\",\"file\""));
}

/// Opening must not block on a FIFO or use a directory as the lock file.
#[test]
// Only Unix has FIFOs and devices among its files.
#[cfg(unix)]
fn non_regular_file_with_a_store_file_name_is_rejected() {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;
    use std::path::Path;
    use std::process::Command;

    /// Functions that create something other than a regular file.
    const OTHERS: [fn(&Path); 4] = [
        |path| std::fs::create_dir(path).unwrap(),
        |path| assert!(Command::new("mkfifo").arg(path).status().unwrap().success()),
        |path| drop(UnixListener::bind(path).unwrap()),
        |path| symlink("/dev/zero", path).unwrap(),
    ];

    let temp = TempDir::new("inspect-others");
    fill(RealDirectory::new(temp.path()));
    let options_of_redb = RedbOptions::default();
    for make in OTHERS {
        for name in ["segment-00000099", "LOCK", METADATA_FILE] {
            let path = temp.path().join(name);
            // Remove the store's own file, if it has one.
            let _gone = std::fs::remove_file(&path);
            make(&path);
            let opened = if name == METADATA_FILE {
                RedbMetadata::open(&path, &options_of_redb).map(drop)
            } else {
                try_open(RealDirectory::new(temp.path()), options()).map(drop)
            };
            for error in [inspect(temp.path()).unwrap_err(), opened.unwrap_err()] {
                assert!(matches!(error, OpenError::Io { .. }), "{error}");
                assert!(error.to_string().ends_with(&format!("{name} is not a regular file")), "{error}");
            }
            std::fs::remove_file(&path).or_else(|_| std::fs::remove_dir(&path)).unwrap();
        }
        // Indexes are optional.
        let index = temp.path().join("index-00000000");
        std::fs::remove_file(&index).or_else(|_| std::fs::remove_dir(&index)).unwrap();
        make(&index);
        assert!(inspect(temp.path()).unwrap().is_sound());
    }
    symlink("nowhere", temp.path().join(METADATA_FILE)).unwrap();
    assert!(matches!(inspect(temp.path()).unwrap_err(), OpenError::NotFound { .. }));
}

/// An interrupted first start leaves such a file, but so does truncating one that had data.
#[test]
fn empty_metadata_file_is_not_sound() {
    let temp = TempDir::new("inspect-empty");
    fill_managed(&temp);
    let path = temp.path().join(METADATA_FILE);
    for bytes in [0, 9, 8192] {
        std::fs::write(&path, vec![0; bytes]).unwrap();
        let report = inspect(temp.path()).unwrap();
        assert!(!report.is_sound() && !report.ledgers.is_empty(), "{bytes}: {report}");
        let says = "there is no data in metadata.redb";
        assert!(report.to_string().contains(says), "{bytes}: {report}");
        assert_eq!(std::fs::metadata(&path).unwrap().len(), bytes as u64);
        let opened = RedbMetadata::open(&path, &RedbOptions::default());
        assert!(matches!(opened, Err(OpenError::MetadataMissing { .. })), "{bytes}: {opened:?}");
    }
}

#[test]
fn directory_without_a_store_is_not_found() {
    let directory = SimDirectory::new();
    directory.put("letters", vec![1]);
    assert!(matches!(inspect_log(directory).unwrap_err(), OpenError::NotFound { .. }));
}

/// The size of a record header. In the payload, each entry has a length prefix.
const HEADER: usize = 52;

/// A flipped bit in a live record is reported with the record's file, offset and first entry.
#[test]
fn damage_is_reported_with_its_location() {
    let whole = SimDirectory::new();
    fill(whole.clone());
    let mut seed = Seed::new(9);
    let batches = (0..20).flat_map(|n| [(1, n * BATCH), (2, n * BATCH)]);
    for (ledger, entry) in batches {
        let directory = SimDirectory::new();
        let first = payload(ledger, entry);
        let entries = (entry..entry + BATCH).map(|entry| payload(ledger, entry).len() + 4);
        let record = HEADER + entries.sum::<usize>();
        // Only its header identifies the last record of the open ledger. The closed ledger also records its
        // last entry ID, so there the header can be corrupted.
        let damaged = match (ledger, entry) {
            (1, 95) => HEADER..record,
            (2, 95) => 0..HEADER,
            _ => 0..record,
        };
        let damaged = damaged.start + usize::try_from(seed.below(damaged.len() as u64)).unwrap();
        let mut place = None;
        for name in whole.list().unwrap() {
            let mut bytes = whole.bytes(&name);
            let here = bytes.windows(first.len()).position(|window| window == first);
            if let Some(at) = here {
                let begin = at - HEADER - 4;
                bytes[begin + damaged] ^= 1 << seed.below(8);
                place = Some((name.clone(), begin as u64));
            }
            directory.put(&name, bytes);
        }
        let (file, offset) = place.unwrap();
        let report = inspect_log(directory).unwrap();
        assert!(!report.is_sound());
        let told = report.damages.iter().find(|damage| damage.position == Some(Position { ledger, entry }));
        let told = told.unwrap_or_else(|| panic!("{ledger}:{entry} in {file} at {offset}: {report}"));
        assert_eq!((&*told.file, told.offset), (&*file, offset));
        assert_eq!(report.ledgers.iter().map(|one| one.entries).sum::<u64>(), 195, "{report}");
        assert!(
            report.to_json().contains(&format!("\"ledger\":{ledger},\"entry\":{entry},\"file\":\"{file}\""))
        );
        assert!(report.to_string().ends_with("DAMAGED"));
    }
}
