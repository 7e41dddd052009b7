//! After an orderly close there is what was told to be appended, in order, and nothing else, whatever went wrong before.

use std::time::Duration;

use folio_ledger::storage::{Seed, StoreError};
use folio_ledger::{Done, LedgerError, LedgerOptions, LedgerState, ManagedLedger};

use crate::world::{Answers, Fault, Op, World, broken, kept, payload};

/// How many runs there are; each opens and closes it some times.
const RUNS: u64 = 500;

/// What went on in all runs.
#[derive(Default)]
struct Counts {
    appended: usize,
    failed: usize,
    clean: usize,
    unclean: usize,
    terminated: usize,
}

/// Something that a store does otherwise than it should.
fn plan_fault(world: &World, seed: &mut Seed) {
    let ops = [Op::Append, Op::Append, Op::Append, Op::Create, Op::Close, Op::Commit, Op::Get];
    let op = ops[usize::try_from(seed.below(7)).unwrap()];
    let fault = match seed.below(8) {
        0 => Fault::Fails(broken()),
        1 => Fault::Fails(StoreError::Full),
        2 => Fault::Held,
        3 => Fault::Stuck,
        4 => Fault::HeldAndFails(broken()),
        // They change something.
        5 if matches!(op, Op::Create | Op::Close | Op::Commit) => Fault::Loses(broken()),
        6 if matches!(op, Op::Create | Op::Close | Op::Commit | Op::Append) => Fault::HeldLoses(broken()),
        _ => Fault::Works,
    };
    world.stores.plan(op, fault);
}

/// Appends, with faults, time that goes by, and now and then an end.
fn disturb(world: &World, ledger: &ManagedLedger<i64>, seed: &mut Seed, next: &mut i64) {
    for _ in 0..seed.below(40) {
        match seed.below(20) {
            0..4 => plan_fault(world, seed),
            4..12 => {
                let end = *next + 1 + i64::try_from(seed.below(3)).unwrap();
                let more = std::mem::replace(next, end)..end;
                if seed.below(2) == 0 {
                    ledger.append_all(more.map(|n| (payload(n), n)));
                } else {
                    more.for_each(|n| ledger.append(payload(n), n));
                }
            }
            12..16 => (0..seed.below(9)).for_each(|_| _ = world.worker.run_next()),
            16 => _ = world.stores.let_go(),
            17 => world.wait(Duration::from_secs(seed.below(10))),
            18 => ledger.resume_appends(Done::new(|_| ())),
            _ if seed.below(6) == 0 => ledger.terminate(Done::new(|_| ())),
            _ => {}
        }
    }
}

/// Closes it, while stores come to their senses.
fn close(world: &World, ledger: &ManagedLedger<i64>) -> Result<(), LedgerError> {
    let closed: Answers<_> = world.ask(|done| ledger.close(done));
    for round in 0..60 {
        if world.factory.open_ledgers() == 0 {
            break;
        }
        if round == 3 {
            world.stores.forget_plan();
        }
        world.stores.let_go();
        world.wait(Duration::from_secs(7));
    }
    world.stores.forget_plan();
    world.stores.let_go();
    world.worker.run_all();
    closed.once()
}

fn run(number: u64, counts: &mut Counts) {
    let (world, mut seed) = (World::new(), Seed::new(number));
    let (mut next, mut expected, mut is_known) = (0, Vec::new(), true);
    for _ in 0..5 {
        let options = LedgerOptions {
            max_entries_per_ledger: 1 + seed.below(6),
            min_roll_age: Duration::ZERO,
            append_timeout: Some(Duration::from_secs(5)),
            ..kept()
        };
        let ledger = world.open(options);
        disturb(&world, &ledger, &mut seed, &mut next);
        let closed = close(&world, &ledger);
        for (n, told) in world.heard.take() {
            if told.is_ok() { expected.push(n) } else { counts.failed += 1 }
        }
        let ledger = world.open(kept());
        let there: Vec<_> = world.all(&ledger).into_iter().map(|(_, n)| n).collect();
        let (has, count) = (ledger.statistics(), there.len() as u64);
        assert_eq!(has.entries, count, "run {number}");
        is_known &= closed.is_ok();
        assert!(!is_known || has.bytes == count * 4, "run {number}: {} bytes of {count} entries", has.bytes);
        if closed.is_ok() {
            assert_eq!(there, expected, "run {number}");
            counts.clean += 1;
        } else {
            // What was kept and told otherwise may be there, from now on for good.
            assert!(expected.iter().all(|n| there.contains(n)), "run {number}: {expected:?}, {there:?}");
            expected = there;
            counts.unclean += 1;
        }
        let is_terminated = ledger.state() == LedgerState::Terminated;
        assert_eq!(close(&world, &ledger), Ok(()));
        if is_terminated {
            counts.terminated += 1;
            break;
        }
    }
    counts.appended += expected.len();
}

/// 1.15, I43, I46: over and over.
#[test]
fn after_an_orderly_close_there_is_what_was_acknowledged_and_nothing_else() {
    let mut counts = Counts::default();
    (0..RUNS).for_each(|number| run(number, &mut counts));
    let Counts { appended, failed, clean, unclean, terminated } = counts;
    println!(
        "{appended} appended, {failed} failed; {clean} clean closes, {unclean} others; {terminated} ends"
    );
    assert!(appended > 10_000 && failed > 1_000 && clean > 1_000 && unclean > 10 && terminated > 50);
}
