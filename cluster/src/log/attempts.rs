//! Decides how often a step is repeated when a collector may have moved the objects that it reads.

use folio_ledger::storage::StoreError;

/// How often a step is tried for each kind of error.
pub(super) const ATTEMPTS: u32 = 3;

/// The failed attempts of one step.
///
/// Requests that fail are counted separately. Otherwise, after two of them, one object that a collector has just
/// replaced would be reported as damage.
#[derive(Default)]
pub(super) struct Attempts {
    damaged: u32,
    failed: u32,
}

impl Attempts {
    /// Counts an attempt that has ended with `error`, and returns `true` if another should follow.
    pub(super) fn may_retry(&mut self, error: &StoreError) -> bool {
        let count =
            if matches!(error, StoreError::Damaged(_)) { &mut self.damaged } else { &mut self.failed };
        *count += 1;
        *count < ATTEMPTS
    }

    pub(super) fn is_retry(&self) -> bool {
        self.damaged + self.failed > 0
    }

    /// Returns `true` if an object that the next attempt cannot find counts as lost.
    pub(super) fn is_last(&self) -> bool {
        self.damaged + 1 == ATTEMPTS
    }
}

#[cfg(test)]
mod tests {
    use folio_ledger::storage::StoreError;

    use super::Attempts;
    use crate::log::reader::Fault;

    #[test]
    fn failed_requests_do_not_hasten_a_report_of_damage() {
        let failed = StoreError::from(Fault::Failed("object".to_owned(), "timeout".to_owned()));
        let missing = StoreError::from(Fault::Missing("object".to_owned()));

        let mut attempts = Attempts::default();
        let steps = [&failed, &failed, &missing, &missing, &missing]
            .map(|error| (attempts.is_last(), attempts.may_retry(error)));
        assert_eq!(steps, [(false, true), (false, true), (false, true), (false, true), (true, false)]);

        let mut attempts = Attempts::default();
        assert_eq!([(); 3].map(|()| attempts.may_retry(&failed)), [true, true, false]);
    }
}
