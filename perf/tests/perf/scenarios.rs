//! Runs the small variant of every built-in scenario.

use std::sync::atomic::AtomicBool;

use folio_perf::{Changes, Report, Scenario, run, scenario};

fn small(name: &str) -> Report {
    let scenario = Scenario::find(name, &Changes::default().small()).unwrap();
    let report = run(&scenario, &AtomicBool::new(false), &mut |_| ()).unwrap();
    println!("{report}\n");
    assert!(report.verdict.is_good(), "{report}");
    assert_eq!(report.verdict.duplicates(), 0, "{report}");
    for arrived in &report.applications {
        assert_eq!(arrived.total().len(), report.messages, "each latency is recorded: {report}");
    }
    assert_eq!(report.publish.total().len(), report.messages, "{report}");
    report
}

/// Every scenario passes verification.
#[test]
#[ignore = "slow"]
fn every_scenario_delivers_every_message_once_whole_and_in_order() {
    for (name, _) in scenario::shipped() {
        // `defaults` has no small variant.
        if name == "defaults" {
            continue;
        }
        // On a busy machine, a run can end before its restarts are carried out.
        let is_covered = |_| small(name).restarts > 0 || !name.ends_with("-restarts");
        assert!((0..20).any(is_covered), "{name}: no consumer was restarted");
    }
}
