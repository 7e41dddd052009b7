//! Checks that the models execute each atomic operation.

use std::collections::BTreeSet;

use super::models::Model;
use super::operation::Operation;
use super::package::Package;

/// Compares `operations` with what the models executed, and returns a line for each failure.
pub(super) fn check(package: &Package, operations: &[&Operation], models: &[Model]) -> Vec<String> {
    let executed: BTreeSet<_> = models.iter().flat_map(|model| &model.recording.locations).collect();
    let table = package.table();

    // Such an operation would escape both checks.
    let unlisted = executed.iter().filter(|location| package.is_unlisted(location));
    let mut failures: Vec<_> = unlisted
        .map(|location| {
            format!("{location} runs an operation that does not name its ordering, or is in a macro or `#[track_caller]`")
        })
        .collect();

    let mut executed_count = 0;
    for operation in operations {
        let is_executed = executed.contains(&operation.location());
        executed_count += usize::from(is_executed);
        match (is_executed, package.exceptions.is_unexecuted(operation)) {
            (true, false) => {}
            (true, true) => failures.push(format!("{operation} is executed, so remove it from {table}")),
            (false, true) => println!("{operation}: not executed, as listed"),
            (false, false) => {
                failures.push(format!("{operation} is executed by no model, and is not in {table}"));
            }
        }
    }

    println!(
        "atomics: {}: {} models execute {executed_count} of {} operations",
        package.name(),
        models.len(),
        operations.len()
    );
    failures
}
