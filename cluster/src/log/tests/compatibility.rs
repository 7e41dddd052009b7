//! Opens a log that was written in each format version. Never regenerate one; add a file instead:
//!
//! ```sh
//! FOLIO_STORE=$PWD/cluster/src/log/tests/format-N.bin cargo test -p folio-cluster --lib write_log -- --ignored
//! ```

use super::*;

/// Each remaining ledger and its length: closed, open, and cut but not closed.
const LEDGERS: [(i64, i64); 3] = [(0, 5), (1, 7), (2, 7)];

#[tokio::test(start_paused = true)]
async fn a_log_in_format_1_opens_whole_and_is_collected() {
    let engines = MemoryEngines::load(include_bytes!("format-1.bin")).unwrap();
    let node = Node::start(&engines);
    let listed = ask(|done| node.log.list("group", done)).await.unwrap();
    let listed: Vec<_> =
        listed.iter().map(|info| (info.ledger, info.epoch, info.last + 1, info.closed)).collect();
    assert_eq!(listed, [(0, 1, 5, true), (1, 1, 7, false), (2, 1, 7, true)]);
    assert_eq!(node.close(2).await, Err(StoreError::Fenced { epoch: 2 }));
    for (ledger, count) in LEDGERS {
        assert_eq!(node.recover(ledger).await, Ok(count - 1));
        node.assert_holds(ledger, count).await;
        node.delete(ledger).await;
    }
    collections(2).await;
    assert_eq!(objects(&engines), []);
}

#[tokio::test(start_paused = true)]
#[ignore = "writes a new log to the file FOLIO_STORE"]
async fn write_log() {
    let engines = MemoryEngines::new();
    let (writer, other) = (Node::start(&engines), Node::start(&engines));
    for ledger in 0..8 {
        writer.create(ledger).await;
    }
    writer.fill(0..8, 0..3).await;
    for ledger in 3..8 {
        writer.delete(ledger).await;
    }
    collections(2).await;
    writer.fill(0..3, 3..5).await;
    writer.close(0).await.unwrap();
    collections(1).await;
    writer.fill(1..3, 5..7).await;
    other.link.set_bucket_reachable(false);
    other.recover(2).await.unwrap_err();
    let kinds: Vec<_> = objects(&engines).into_iter().map(|(_, kind)| kind).collect();
    let data = [256, 257, 512, 513].map(ObjectName::Data);
    assert_eq!(kinds, [&data[..], &[ObjectName::Pack(0), ObjectName::Index(1)]].concat());
    std::fs::write(std::env::var("FOLIO_STORE").unwrap(), engines.save()).unwrap();
}
