//! Tests of the memory that failures take.

use folio_sync::Arc;

use super::{Effect, Failures};

fn drop_failure(failures: &Arc<Failures<u32>>, error: u32) {
    drop(Failures::record(failures, &error, failures.epoch(), Effect::BlocksAppends));
}

#[test]
fn million_dropped_futures_between_flushes_leave_one_error() {
    let failures = Arc::default();
    for error in 0..1_000_000 {
        drop_failure(&failures, error);
        assert_eq!(failures.check_before(failures.begin_epoch()), Err(0));
    }
    failures.update(|state| assert_eq!((state.errors.len(), state.dropped.len()), (1, 1)));
}

#[test]
fn resume_leaves_the_dropped_failures_that_start_after_it() {
    let failures = Arc::default();
    drop_failure(&failures, 0);
    let resume = Failures::begin_resume(&failures);
    let flush = failures.begin_epoch();
    drop_failure(&failures, 1);

    resume.finish();
    assert_eq!((failures.check_before(flush), failures.admit()), (Ok(()), Err(1)));

    Failures::begin_resume(&failures).finish();
    assert!(failures.is_empty() && failures.admit().is_ok());
}
