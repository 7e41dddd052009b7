//! Turns each transfer into one debit and one credit, although the worker fails repeatedly.
//!
//! A transaction acknowledges a batch of transfers and publishes their postings. A worker that fails drops its
//! transaction, so the postings are discarded and the transfers are redelivered.
//!
//! Usage: `transfers [count]`

use std::time::Duration;

use folio_broker::client::{Consumer, Producer};
use folio_broker::{Broker, Error, wait};

const TRANSFERS_PER_TRANSACTION: usize = 20;
/// A worker fails in one of this many transactions.
const FAILURE_INTERVAL: usize = 7;
const IDLE_TIME: Duration = Duration::from_millis(200);

/// Posts the available transfers. Returns the number of aborted transactions.
async fn work(broker: &Broker, transfers: &Consumer, books: [&Producer; 2]) -> Result<usize, Error> {
    let mut attempts = 0;
    while transfers.backlog().await? > 0 {
        let transaction = broker.transaction().await?;
        for _ in 0..TRANSFERS_PER_TRANSACTION {
            let Some(transfer) = transfers.receive_timeout(IDLE_TIME).await? else { break };
            transfers.acknowledge_in(&transaction, &transfer)?;
            for book in books {
                book.message(transfer.payload.clone()).transaction(&transaction).enqueue().await?;
            }
        }
        attempts += 1;
        if attempts % FAILURE_INTERVAL != 0 {
            transaction.commit().await?;
        }
    }
    Ok(attempts / FAILURE_INTERVAL)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let count: u64 = std::env::args().nth(1).map_or(Ok(1_000), |count| count.parse())?;
    wait(async {
        let broker = Broker::in_memory()?;
        let transfers = broker.consumer("transfers", "posting").shared().await?;
        let auditors =
            [broker.consumer("debits", "audit").await?, broker.consumer("credits", "audit").await?];
        let (debits, credits) = (broker.producer("debits").await?, broker.producer("credits").await?);

        let customers = broker.producer("transfers").await?;
        for amount in 1..=count {
            customers.message(amount.to_string()).enqueue().await?;
        }
        customers.flush().await?;
        let aborted = work(&broker, &transfers, [&debits, &credits]).await?;

        for auditor in auditors {
            let mut amounts = Vec::new();
            while let Some(posting) = auditor.receive_timeout(IDLE_TIME).await? {
                amounts.push(std::str::from_utf8(&posting.payload)?.parse::<u64>()?);
            }
            amounts.sort_unstable();
            assert!(amounts.into_iter().eq(1..=count), "each transfer is posted once");
        }
        println!(
            "{count} transfers were each debited and credited once; {aborted} transactions were aborted"
        );
        Ok(broker.close().await?)
    })
}
