//! Reads the entries of a ledger whose topic is not open.

use folio_ledger::storage::{ReadLimits, StoreError};
use folio_ledger::{LedgerFactory, Position, ask};

const READ_LIMITS: ReadLimits = ReadLimits { entries: usize::MAX, bytes: 4 << 20 };
const ONE_ENTRY: ReadLimits = ReadLimits { entries: 1, ..READ_LIMITS };

/// Calls `visit` with each intact entry from `start` to the end of its ledger. Returns the number of damaged ones.
///
/// # Errors
/// Fails if the log cannot be read.
pub async fn visit_entries(
    factory: &LedgerFactory,
    start: Position,
    mut visit: impl FnMut(&[u8]),
) -> Result<u64, StoreError> {
    let log = &factory.parts().log;
    let last = ask(|done| log.last_confirmed(start.ledger, done)).await?;

    let mut next = start.entry;
    let mut damaged = 0;
    // A large read fails for any damaged entry in its range, so single entries are read until one has been passed.
    let mut damaged_at_failure = None;
    while next <= last {
        let limits = if damaged_at_failure.is_some() { ONE_ENTRY } else { READ_LIMITS };
        let entries = match ask(|done| log.read(start.ledger, next, limits, done)).await {
            Err(StoreError::Damaged(_)) if damaged_at_failure.is_none() => {
                damaged_at_failure = Some(damaged);
                continue;
            }
            // An error would end every repetition of the repair.
            Err(StoreError::Damaged(_)) => {
                damaged += 1;
                next += 1;
                continue;
            }
            entries => entries?,
        };
        damaged_at_failure.take_if(|before| damaged > *before);

        if entries.is_empty() {
            return Err(StoreError::ReadFailed(format!("entry {}:{next} is missing", start.ledger)));
        }

        for entry in entries {
            visit(&entry);
            next += 1;
        }
    }
    Ok(damaged)
}
