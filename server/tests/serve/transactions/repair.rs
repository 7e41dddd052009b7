//! Repairs, upgrades and imports stores that have transactions.

use std::fs;
use std::path::Path;

use folio::{Server, ServerBuilder};

use crate::client::Client;
use crate::compatibility::unpack;
use crate::import::{imported, join};

/// The file of the archive that has the ID of its open transaction.
const ID_FILE: &str = "open-transaction";
/// Long enough that the transaction of the archive stays open.
const TIMEOUT_SECONDS: u64 = 60 * 365 * 24 * 60 * 60;

fn builder() -> ServerBuilder {
    Server::builder().set("transactionMaxTimeoutSeconds", &TIMEOUT_SECONDS.to_string()).unwrap()
}

/// Writes a store with a committed, an aborted and an open transaction, and returns the ID of the last.
fn fill(path: &Path) -> u64 {
    let server = builder().open(path).unwrap();
    let (mut producer, mut consumer) =
        (Client::producer(&server, "orders"), Client::consumer(&server, "orders", "billing"));
    let [committed, aborted, open] = [(); 3].map(|()| producer.try_begin(TIMEOUT_SECONDS * 1_000).unwrap());
    producer.publish(0, b"first");
    let held = producer.publish(0, b"held");
    producer.publish_in(committed, "committed");
    producer.publish_in(aborted, "aborted");
    producer.publish_in(open, "open");
    producer.publish(0, b"last");
    consumer.hold(open, &held).unwrap();
    assert_eq!((producer.end(committed, true), producer.end(aborted, false)), (Ok(()), Ok(())));
    drop((producer, consumer));
    server.shutdown().unwrap();
    open
}

/// Checks what is delivered before and after the commit of `open`. `first` is what remains of the first message.
fn verify(server: &Server, open: u64, first: &[&str]) {
    let mut consumer = Client::consumer(server, "orders", "billing");
    assert_eq!(consumer.last_message_id().entry, 2);
    let expected = [first, &["committed"]].concat();
    assert_eq!(consumer.texts(expected.len().try_into().unwrap()), expected.join(" "));
    consumer.end(open, true).unwrap();
    assert_eq!(consumer.texts(2), "open last");
    crate::client::change(server, "PUT", "persistent/public/default/orders/unload", "");
    let expected = [&expected[..], &["open", "last"]].concat();
    let mut consumer = Client::consumer(server, "orders", "billing");
    assert_eq!(consumer.texts(expected.len().try_into().unwrap()), expected.join(" "));
}

#[test]
fn a_repair_keeps_transactions_although_an_earlier_entry_is_lost() {
    let (store, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (open, segment) = (fill(store.path()), store.path().join("segment-00000000"));
    let mut bytes = fs::read(&segment).unwrap();
    let at = bytes.windows(5).position(|window| window == b"first").unwrap();
    bytes[at] ^= 1;
    fs::write(segment, bytes).unwrap();
    let report = folio::repair(store.path(), copy.path(), drop).unwrap();
    assert_eq!((report.lost_entries.len(), &report.other_losses), (1, &Vec::new()));
    verify(&builder().open(copy.path()).unwrap(), open, &[]);
}

#[test]
fn a_repair_reports_that_the_state_of_transactions_is_lost() {
    let (store, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    fill(store.path());
    fs::remove_file(store.path().join("metadata.redb")).unwrap();
    let report = folio::repair(store.path(), copy.path(), drop).unwrap().to_string();
    assert!(report.contains("may deliver aborted or uncommitted messages"), "{report}");
}

#[test]
fn the_transactions_of_the_first_format_open_and_are_imported_whole() {
    let archive = unpack("transaction-format-1");
    let open = fs::read_to_string(archive.path().join(ID_FILE)).unwrap().parse().unwrap();
    verify(&join(builder(), &imported(archive.path())), open, &["first"]);
    verify(&builder().open(archive.path().join("data")).unwrap(), open, &["first"]);
}

#[test]
#[ignore = "writes a new store with transactions to the folder FOLIO_STORE"]
fn write_transactions() {
    let path = std::path::PathBuf::from(std::env::var("FOLIO_STORE").unwrap());
    fs::write(path.join(ID_FILE), fill(&path.join("data")).to_string()).unwrap();
}
