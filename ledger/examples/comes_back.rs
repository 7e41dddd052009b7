//! Crash recovery: `cargo run --release -p folio-ledger --example comes_back`.
//!
//! A child process appends orders to a managed ledger on disk and aborts partway through. The parent reopens
//! the ledger and checks that every confirmed entry was recovered, in order.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "an example runs on real threads")]

#[cfg(not(any(loom, shuttle)))]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    example::main()
}

/// Does nothing, because loom and shuttle builds have no file storage or system clock.
#[cfg(any(loom, shuttle))]
fn main() {}

#[cfg(not(any(loom, shuttle)))]
mod example {
    use std::error::Error;
    use std::path::Path;
    use std::process::Command;
    use std::sync::mpsc;

    use bytes::Bytes;
    use folio_ledger::{Callbacks, LedgerFactory, LedgerOptions, Position, StartError, Wait, wait};

    fn open(dir: &Path) -> Result<LedgerFactory, StartError> {
        // Retain all entries, even without a cursor.
        let options =
            LedgerOptions { retention_time: None, retention_bytes: None, ..LedgerOptions::default() };
        LedgerFactory::builder().options(options).open(dir)
    }

    /// Appends 1,000 orders, and aborts the process once 700 are confirmed.
    fn append_and_abort(dir: &Path) -> Result<(), Box<dyn Error>> {
        let factory = open(dir)?;
        let ledger = wait(factory.open("orders", Callbacks))?;
        let (sender, receiver) = mpsc::channel();
        for n in 0..1_000 {
            let sender = sender.clone();
            ledger.append(Bytes::from(format!("order {n}")), move |result, _| {
                sender.send(result).unwrap_or_default();
            });
        }
        for _ in 0..700 {
            println!("{}: appended at {}", std::process::id(), receiver.recv()??);
        }
        std::process::abort();
    }

    pub(crate) fn main() -> Result<(), Box<dyn Error>> {
        let mut arguments = std::env::args_os().skip(1);
        if let Some(dir) = arguments.next() {
            return append_and_abort(Path::new(&dir));
        }
        let dir = tempfile::tempdir()?;
        let output = Command::new(std::env::current_exe()?).arg(dir.path()).output()?;
        let confirmed = String::from_utf8_lossy(&output.stdout).matches("appended at").count();
        println!("the child crashed after {confirmed} confirmed orders: {}", output.status);

        let factory = open(dir.path())?;
        let ledger = wait(factory.ledger("orders"))?;
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        let mut recovered = 0;
        while cursor.wait() == Wait::More {
            for entry in wait(cursor.next_entries(100))? {
                assert_eq!(entry.payload, format!("order {recovered}"), "missing or duplicate order");
                recovered += 1;
            }
        }
        println!("recovered {recovered} orders, up to {}", ledger.last_confirmed());
        assert!(recovered >= confirmed, "a confirmed order was lost");

        wait(factory.close())?;
        dir.close()?;
        Ok(())
    }
}
