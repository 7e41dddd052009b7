//! Fits the memory of the process to the server's budget.

use std::io;
use std::time::Duration;

use folio::ServerBuilder;
use folio_service::config::default_memory_budget;
use folio_service::memory::resident_bytes;
use folio_sync::thread;

/// The memory budget from which the allocator may retain all freed memory.
const MIN_ROOMY_BUDGET_MEBIBYTES: u64 = 1_024;
/// How often a frugal process compares its memory with the budget.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Turns transparent huge pages off for this process, unless `MIMALLOC_ALLOW_THP` makes that choice.
///
/// The allocator has partly used pages for each thread and size class, which huge pages make wholly resident.
pub(super) fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    if std::env::var_os("MIMALLOC_ALLOW_THP").is_none() {
        folio_log::unstable::prepare_direct_writes();
        let _optional = rustix::thread::disable_transparent_huge_pages(true);
    }
}

/// Makes the allocator frugal if the memory that it would otherwise retain is a large part of the budget.
///
/// This must precede the first thread.
pub(super) fn fit_allocator_to_budget(builder: &ServerBuilder) -> io::Result<()> {
    let configured = builder.get("memoryBudgetMB").and_then(|text| text.parse().ok());
    let mebibytes = configured.unwrap_or_else(|| default_memory_budget() >> 20);
    if mebibytes >= MIN_ROOMY_BUDGET_MEBIBYTES {
        return Ok(());
    }

    let budget = mebibytes << 20;
    folio_alloc::become_frugal(usize::try_from(budget / 16).unwrap_or_default());

    // The spare blocks only save time, so they must not add to the peak of a server that needs its whole budget.
    thread::Builder::new().name("folio-memory".to_owned()).spawn(move || {
        loop {
            thread::sleep(CHECK_INTERVAL);
            folio_alloc::allow_spare_blocks(resident_bytes().is_some_and(|bytes| bytes < budget / 8 * 7));
        }
    })?;
    Ok(())
}
