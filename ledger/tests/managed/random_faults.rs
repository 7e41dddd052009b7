//! Random faults: after a clean close, the log holds exactly the acknowledged entries, in order.

use std::time::Duration;

use folio_ledger::storage::{Seed, StoreError};
use folio_ledger::{LedgerError, LedgerOptions, LedgerState, ManagedLedger};

use crate::harness::{Fault, Harness, Op, Reply, injected_error, payload, retain_all};

/// The number of seeds. Each run reopens the managed ledger several times.
const RUNS: u64 = 500;

/// Totals over all runs, to check that every case occurs.
#[derive(Default)]
struct Counts {
    appended: usize,
    failed: usize,
    clean: usize,
    unclean: usize,
    terminated: usize,
}

/// Injects a random fault into a random operation.
fn inject_random_fault(harness: &Harness, seed: &mut Seed) {
    let ops = [Op::Append, Op::Append, Op::Append, Op::Create, Op::Close, Op::Commit, Op::Get];
    let op = ops[usize::try_from(seed.below(7)).unwrap()];
    let fault = match seed.below(8) {
        0 => Fault::Fail(injected_error()),
        1 => Fault::Fail(StoreError::Full),
        2 => Fault::HoldResponse,
        3 => Fault::Stall,
        4 => Fault::HoldError(injected_error()),
        // Only writes can be applied and then fail.
        5 if matches!(op, Op::Create | Op::Close | Op::Commit) => Fault::ApplyThenFail(injected_error()),
        6 if matches!(op, Op::Create | Op::Close | Op::Commit | Op::Append) => {
            Fault::ApplyThenHoldError(injected_error())
        }
        _ => Fault::Pass,
    };
    harness.stores.inject(op, fault);
}

/// Runs a random mix of appends, faults, clock advances and occasional termination.
fn run_random_steps(harness: &Harness, ledger: &ManagedLedger<i64>, seed: &mut Seed, next: &mut i64) {
    for _ in 0..seed.below(40) {
        match seed.below(20) {
            0..4 => inject_random_fault(harness, seed),
            4..12 => {
                let end = *next + 1 + i64::try_from(seed.below(3)).unwrap();
                let more = std::mem::replace(next, end)..end;
                if seed.below(2) == 0 {
                    ledger.append_all(more.map(|n| (payload(n), n)));
                } else {
                    more.for_each(|n| ledger.append(payload(n), n));
                }
            }
            12..16 => (0..seed.below(9)).for_each(|_| _ = harness.worker.run_next()),
            16 => _ = harness.stores.release_all(),
            17 => harness.advance(Duration::from_secs(seed.below(10))),
            18 => ledger.resume_appends().on_complete(drop),
            _ if seed.below(6) == 0 => ledger.terminate().on_complete(drop),
            _ => {}
        }
    }
}

/// Closes the ledger. The stores stop failing after a few rounds.
fn close(harness: &Harness, ledger: &ManagedLedger<i64>) -> Result<(), LedgerError> {
    let closed: Reply<_> = harness.ask(ledger.close());
    for round in 0..60 {
        if harness.factory.open_ledgers() == 0 {
            break;
        }
        if round == 3 {
            harness.stores.clear_faults();
        }
        harness.stores.release_all();
        harness.advance(Duration::from_secs(7));
    }
    harness.stores.clear_faults();
    harness.stores.release_all();
    harness.worker.run_all();
    closed.result()
}

fn run(number: u64, counts: &mut Counts) {
    let (harness, mut seed) = (Harness::new(), Seed::new(number));
    let (mut next, mut expected, mut all_closes_clean) = (0, Vec::new(), true);
    for _ in 0..5 {
        let options = LedgerOptions {
            max_entries_per_ledger: 1 + seed.below(6),
            min_roll_age: Duration::ZERO,
            append_timeout: Some(Duration::from_secs(5)),
            ..retain_all()
        };
        let ledger = harness.open(options);
        run_random_steps(&harness, &ledger, &mut seed, &mut next);
        let closed = close(&harness, &ledger);
        for (n, result) in harness.sink.take() {
            if result.is_ok() { expected.push(n) } else { counts.failed += 1 }
        }
        let ledger = harness.open(retain_all());
        let stored: Vec<_> = harness.read_ledger(&ledger).into_iter().map(|(_, n)| n).collect();
        let (statistics, count) = (ledger.statistics(), stored.len() as u64);
        assert_eq!(statistics.entries, count, "run {number}");
        all_closes_clean &= closed.is_ok();
        assert!(
            !all_closes_clean || statistics.bytes == count * 4,
            "run {number}: {} bytes of {count} entries",
            statistics.bytes
        );
        if closed.is_ok() {
            assert_eq!(stored, expected, "run {number}");
            counts.clean += 1;
        } else {
            // After a failed close, appends that were stored but reported as failed may be in the log. If so,
            // they must stay there.
            assert!(expected.iter().all(|n| stored.contains(n)), "run {number}: {expected:?}, {stored:?}");
            expected = stored;
            counts.unclean += 1;
        }
        let is_terminated = ledger.state() == LedgerState::Terminated;
        assert_eq!(close(&harness, &ledger), Ok(()));
        if is_terminated {
            counts.terminated += 1;
            break;
        }
    }
    counts.appended += expected.len();
}

#[test]
#[ignore = "slow"]
fn clean_close_leaves_exactly_the_acknowledged_entries() {
    let mut counts = Counts::default();
    (0..RUNS).for_each(|number| run(number, &mut counts));
    let Counts { appended, failed, clean, unclean, terminated } = counts;
    println!(
        "{appended} appended, {failed} failed; {clean} clean closes, {unclean} not; {terminated} terminated"
    );
    assert!(appended > 10_000 && failed > 1_000 && clean > 1_000 && unclean > 10 && terminated > 50);
}
