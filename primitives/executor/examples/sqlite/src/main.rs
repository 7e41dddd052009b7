//! Concurrent async callers insert rows into SQLite and get their IDs. Each batch is one transaction.
//!
//! A commit syncs the disk, which takes far longer than an insert. The rows that arrive during one commit therefore
//! share the next. Run this with `cargo run --release` in its folder.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use folio_executor::{Call, Receiver, Sender};
use rusqlite::{Connection, ErrorCode};
use tokio::task::{JoinHandle, JoinSet};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// A row's ID, or why it was not stored. The rows of a failed transaction share its error.
type Inserted = Result<i64, Arc<rusqlite::Error>>;

/// A request to insert a user with the given name.
type Insert = Call<String, Inserted>;

/// The task that writes the batches, and returns their number.
type Writer = JoinHandle<Result<u32, Error>>;

const CALLERS: u32 = 64;
const ROWS_PER_CALLER: u32 = 20;

/// Inserts a batch in one transaction, and returns the result of each row.
fn insert_all(connection: &mut Connection, batch: &[Insert]) -> rusqlite::Result<Vec<Inserted>> {
    let transaction = connection.transaction()?;

    let mut results = Vec::with_capacity(batch.len());
    for name in batch {
        match transaction.prepare_cached("INSERT INTO users (name) VALUES (?1)")?.insert([name.as_str()]) {
            // A duplicate name fails only its own statement. Another error may have ended the transaction.
            Err(error) if error.sqlite_error_code() != Some(ErrorCode::ConstraintViolation) => {
                return Err(error);
            }
            result => results.push(result.map_err(Arc::new)),
        }
    }

    transaction.commit()?;
    Ok(results)
}

/// Writes batches until the last sender is dropped, and returns their number.
async fn write_batches(mut connection: Connection, mut batches: Receiver<Insert>) -> Result<u32, Error> {
    let mut transactions = 0;
    while let Some(batch) = batches.recv().await {
        // SQLite blocks. With an async driver, this would be an `.await`.
        let results = tokio::task::block_in_place(|| insert_all(&mut connection, &batch));
        transactions += 1;

        // Reply only after the commit, so that no caller gets the ID of a row that is then rolled back.
        let results = results.unwrap_or_else(|error| vec![Err(Arc::new(error)); batch.len()]);
        batch.reply(results)?;
    }
    Ok(transactions)
}

/// Creates the table, and starts a writer with at most `max_rows` in each transaction.
fn start_writer(path: &Path, max_rows: usize) -> Result<(Sender<Insert>, Writer), Error> {
    let connection = Connection::open(path)?;
    connection.execute("CREATE TABLE users (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE)", ())?;

    let (users, batches) = folio_executor::channel().max_items(max_rows).max_queued(4096).open()?;
    Ok((users, tokio::spawn(write_batches(connection, batches))))
}

/// Runs concurrent callers that each await one insert at a time. Returns the ID and name of every row.
async fn run_callers(users: Sender<Insert>) -> Result<Vec<(i64, String)>, Error> {
    let mut callers = JoinSet::<Result<_, Error>>::new();
    for caller in 0..CALLERS {
        let users = users.clone();
        callers.spawn(async move {
            let mut rows = Vec::new();
            for row in 0..ROWS_PER_CALLER {
                let name = format!("user-{caller}-{row}");
                rows.push((users.call(name.clone()).await??, name));
            }
            Ok(rows)
        });
    }

    let rows: Vec<_> = callers.join_all().await.into_iter().collect::<Result<_, _>>()?;
    Ok(rows.concat())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let folder = tempfile::tempdir()?;
    for max_rows in [1, 500] {
        let (users, writer) = start_writer(&folder.path().join(format!("{max_rows}.db")), max_rows)?;

        let began = Instant::now();
        let rows = run_callers(users).await?.len();
        let transactions = writer.await??;
        println!(
            "max_items({max_rows}): {rows} rows in {transactions} transactions, {:.2?}",
            began.elapsed()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests;
