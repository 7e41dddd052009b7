//! Appends, crashes, and comes back: `cargo run --release -p folio-ledger --example comes_back`.
//!
//! A child process appends orders to a managed ledger in files, and aborts in the middle of it. Then the ledger is opened here: all that the child
//! was told is there, in order.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "an example runs on real threads")]

#[cfg(not(any(loom, shuttle)))]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    machine::main()
}

/// A checker has neither files nor the machine's clock.
#[cfg(any(loom, shuttle))]
fn main() {}

#[cfg(not(any(loom, shuttle)))]
mod machine {
    use std::error::Error;
    use std::path::Path;
    use std::process::Command;
    use std::sync::mpsc;

    use bytes::Bytes;
    use folio_executor::OrderedExecutor;
    use folio_ledger::storage::layer::RealDirectory;
    use folio_ledger::storage::{FileOptions, FileStorage, METADATA_FILE, RedbMetadata, RedbOptions};
    use folio_ledger::{
        CacheOptions, Callbacks, FactoryParts, LedgerFactory, LedgerOptions, Position, Promises, Wait, ask,
        wait,
    };

    /// What a process that works with ledgers has.
    fn open(folder: &Path) -> Result<(OrderedExecutor, LedgerFactory), Box<dyn Error>> {
        let (log, report) = FileStorage::open(RealDirectory::new(folder), FileOptions::default())?;
        println!("{}: {} ledgers", std::process::id(), report.ledgers);
        let metadata = RedbMetadata::open(folder.join(METADATA_FILE), &RedbOptions::default())?;
        let pool = OrderedExecutor::builder().threads(2).build()?;
        let parts = FactoryParts::ordered(&pool, log, metadata, CacheOptions::default())?;
        // Kept whether somebody reads them or not.
        let options =
            LedgerOptions { retention_time: None, retention_bytes: None, ..LedgerOptions::default() };
        Ok((pool, LedgerFactory::new(options, parts)?))
    }

    /// Appends until it crashes.
    fn crash(folder: &Path) -> Result<(), Box<dyn Error>> {
        let (_pool, factory) = open(folder)?;
        let ledger = wait(ask(|done| factory.open("orders", Callbacks, done)))?;
        let (tell, told) = mpsc::channel();
        for n in 0..1_000 {
            let tell = tell.clone();
            ledger.append(Bytes::from(format!("order {n}")), move |result, _| {
                tell.send(result).unwrap_or_default();
            });
        }
        for _ in 0..700 {
            println!("{}: appended at {}", std::process::id(), told.recv()??);
        }
        std::process::abort();
    }

    pub(crate) fn main() -> Result<(), Box<dyn Error>> {
        let mut arguments = std::env::args_os().skip(1);
        if let Some(folder) = arguments.next() {
            return crash(Path::new(&folder));
        }
        let folder = std::env::temp_dir().join(format!("folio-comes-back-{}", std::process::id()));
        std::fs::create_dir_all(&folder)?;
        let output = Command::new(std::env::current_exe()?).arg(&folder).output()?;
        let told = String::from_utf8_lossy(&output.stdout).matches("appended at").count();
        println!("the child was told of {told} orders, and crashed: {}", output.status);

        let (pool, factory) = open(&folder)?;
        let ledger = wait(ask(|done| factory.open("orders", Promises, done)))?;
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        let mut orders = 0;
        while cursor.wait() == Wait::More {
            for entry in wait(ask(|done| cursor.read(100, Vec::new(), |read| done.complete(read))))? {
                assert_eq!(entry.payload, format!("order {orders}"), "in order, and once");
                orders += 1;
            }
        }
        println!("{orders} orders are there, up to {}", ledger.last_confirmed());
        assert!(orders >= told, "what was told is there");

        wait(ask(|done| factory.shutdown(done)))?;
        drop((cursor, ledger, factory, pool));
        std::fs::remove_dir_all(&folder)?;
        Ok(())
    }
}
