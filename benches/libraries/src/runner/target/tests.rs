//! Tests of target checking.

use super::super::{Block, Case, Group, Sample};
use super::*;

/// Returns a group of two blocks.
fn group() -> Group {
    let case = |name: &str| Case::new(name, |_| Sample::new());
    Group {
        name: "planted",
        blocks: vec![
            Block::new("one", vec![case("ours"), case("peer"), case("other")]),
            Block::new("two", vec![case("ours"), case("peer")]),
        ],
        targets: Vec::new(),
    }
}

/// Builds a report from tuples of block index, case index and per-round CPU times.
fn report(rows: &[(usize, usize, &[f64])]) -> Report {
    let mut report = Report::new(&group());
    for &(block, case, values) in rows {
        for &value in values {
            report.add(block, case, &Sample::new().with(Metric::Cpu, value), false);
        }
    }
    report
}

fn target(row: Row, against: Against, gate: f64) -> Target {
    Target::lower("planted", row, against, Metric::Cpu, gate, gate / 2.0)
}

fn gate_of(report: &Report, target: Target) -> Judged {
    judge(report, &[target], &Settings::full()).remove(0)
}

fn ours_vs_peer(gate: f64) -> Target {
    target(Row::case("one", "ours"), Against::Row(Row::case("one", "peer")), gate)
}

#[test]
fn ratios_are_taken_round_by_round() {
    // The second round simulates a slow machine. The ratio of the medians would be 1.5.
    let report = report(&[(0, 0, &[10.0, 100.0, 30.0]), (0, 1, &[20.0, 200.0, 15.0])]);
    let judged = gate_of(&report, ours_vs_peer(0.6));
    assert_eq!(judged.spread, Some(Spread { median: 0.5, min: 0.5, max: 2.0 }));
    assert_eq!(judged.verdict, Verdict::Met);
}

fn ours_vs_best_of_each_block() -> Target {
    let mean = |cases: &[&str]| Row::mean_of_best(&["one", "two"], cases);
    target(mean(&["ours"]), mean(&["peer", "other"]).into(), 1.0)
}

#[test]
fn mean_of_best_selects_a_peer_in_each_block() {
    // The ratios are 2 to `other` and 8 to `peer`.
    let report = report(&[(0, 0, &[4.0]), (0, 1, &[9.0]), (0, 2, &[2.0]), (1, 0, &[40.0]), (1, 1, &[5.0])]);
    let median = gate_of(&report, ours_vs_best_of_each_block()).spread.unwrap().median;
    assert!((median - 4.0).abs() < 1e-9, "{median}");
}

#[test]
fn mean_of_best_is_not_measured_without_all_its_blocks() {
    let report = report(&[(0, 0, &[1.0]), (0, 1, &[9.0])]);
    assert_eq!(gate_of(&report, ours_vs_best_of_each_block()).verdict, Verdict::NotMeasured);
}

#[test]
fn a_median_above_the_gate_misses_it() {
    let report = report(&[(0, 0, &[7.0, 7.0, 1.0]), (0, 1, &[10.0, 10.0, 10.0])]);
    let rows = judge(&report, &[ours_vs_peer(0.6)], &Settings::full());
    assert_eq!((rows[0].verdict, rows[1].verdict), (Verdict::Missed, Verdict::Missed));
    assert!(any_gate_missed(&rows, true));
}

#[test]
fn a_missed_goal_alone_is_no_failure() {
    let report = report(&[(0, 0, &[5.0]), (0, 1, &[10.0])]);
    let rows = judge(&report, &[ours_vs_peer(0.6)], &Settings::full());
    assert_eq!((rows[0].verdict, rows[1].verdict), (Verdict::Met, Verdict::Missed));
    assert!(!any_gate_missed(&rows, true));
}

#[test]
fn one_good_round_does_not_meet_a_gate() {
    let report = report(&[(0, 0, &[8.0, 10.0, 12.0]), (0, 1, &[10.0, 10.0, 10.0])]);
    for (better, gate) in [(Better::Lower, 0.9), (Better::Higher, 1.1)] {
        let judged = gate_of(&report, Target { better, ..ours_vs_peer(gate) });
        assert_eq!(judged.verdict, Verdict::Missed, "{better:?}");
        assert!(any_gate_missed(&[judged], true));
    }
}

#[test]
fn a_median_equal_to_the_gate_meets_it() {
    let report = report(&[(0, 0, &[8.0, 10.0, 12.0]), (0, 1, &[10.0, 10.0, 10.0])]);
    for better in [Better::Lower, Better::Higher] {
        let judged = gate_of(&report, Target { better, ..ours_vs_peer(1.0) });
        assert_eq!(judged.verdict, Verdict::Met, "{better:?}");
    }
}

#[test]
fn the_mean_is_over_all_blocks_that_have_the_case() {
    let report =
        report(&[(0, 0, &[1.0, 1.0]), (1, 0, &[16.0, 16.0]), (0, 1, &[2.0, 2.0]), (1, 1, &[8.0, 8.0])]);
    let mean = target(Row::Mean("ours".into()), Against::Row(Row::Mean("peer".into())), 1.0);
    let median = gate_of(&report, mean).spread.unwrap().median;
    assert!((median - 1.0).abs() < 1e-9, "{median}");
    let worst = target(Row::Worst("ours".into()), Against::Nothing, 15.0);
    assert_eq!(gate_of(&report, worst).verdict, Verdict::Missed);
}

#[test]
fn best_peer_is_the_one_with_the_lowest_median() {
    let report = report(&[(0, 0, &[6.0, 6.0, 6.0]), (0, 1, &[4.0, 4.0, 9.0]), (0, 2, &[5.0, 5.0, 1.0])]);
    let peers = vec![Row::case("one", "other"), Row::case("one", "peer")];
    let judged = gate_of(&report, target(Row::case("one", "ours"), Against::BestOf(peers), 1.6));
    assert_eq!(judged.spread.unwrap(), Spread { median: 1.5, min: 6.0 / 9.0, max: 1.5 });
    assert_eq!(judged.name, "planted (peer)");
}

#[test]
fn target_can_treat_higher_values_as_better() {
    let report = report(&[(0, 0, &[9.0]), (0, 1, &[10.0])]);
    let wanted = |gate| Target { better: Better::Higher, ..ours_vs_peer(gate) };
    assert_eq!(gate_of(&report, wanted(0.5)).verdict, Verdict::Met);
    assert_eq!(gate_of(&report, wanted(2.0)).verdict, Verdict::Missed);
}

#[test]
fn unmeasured_case_fails_only_an_unfiltered_run() {
    let report = report(&[(0, 0, &[9.0])]);
    let rows = judge(&report, &[ours_vs_peer(0.5)], &Settings::full());
    assert_eq!(rows[0].verdict, Verdict::NotMeasured);
    assert!(any_gate_missed(&rows, true));
    assert!(!any_gate_missed(&rows, false));
}

#[test]
fn smoke_run_checks_allocations_but_not_times() {
    let mut report = report(&[(0, 0, &[90.0]), (0, 1, &[10.0])]);
    report.add(0, 0, &Sample::new().with(Metric::Allocations, 1.0), true);
    let allocations = Target::lower(
        "allocations",
        Row::case("one", "ours"),
        Against::Nothing,
        Metric::Allocations,
        0.05,
        0.01,
    );
    let rows = judge(&report, &[ours_vs_peer(0.5), allocations], &Settings::smoke());
    let verdicts: Vec<_> = rows.iter().map(|row| row.verdict).collect();
    assert_eq!(verdicts, [Verdict::NotJudged, Verdict::NotJudged, Verdict::Missed, Verdict::Missed]);
    assert!(any_gate_missed(&rows, true));
}

#[test]
fn run_with_too_few_rounds_checks_allocations_but_not_times() {
    let mut report = report(&[(0, 0, &[90.0]), (0, 1, &[10.0])]);
    report.add(0, 0, &Sample::new().with(Metric::Allocations, 1.0), true);
    let row = Row::case("one", "ours");
    let allocations = Target::lower("allocations", row, Against::Nothing, Metric::Allocations, 0.05, 0.01);
    let targets = [ours_vs_peer(0.5), allocations];
    let verdicts_of = |rounds| -> Vec<_> {
        let settings = Settings { rounds, ..Settings::full() };
        judge(&report, &targets, &settings).iter().map(|row| row.verdict).collect()
    };
    assert_eq!(
        verdicts_of(Settings::FULL_ROUNDS - 1),
        [Verdict::NotJudged, Verdict::NotJudged, Verdict::Missed, Verdict::Missed]
    );
    assert_eq!(verdicts_of(Settings::FULL_ROUNDS), [Verdict::Missed; 4]);

    let few = Settings { rounds: 3, ..Settings::full() };
    let times = judge(&report, &targets[..1], &few);
    assert!(!any_gate_missed(&times, true), "an unchecked time target should not fail the run");
    assert!(times[0].spread.is_some(), "an unchecked time should still be reported");
    assert_eq!(judge(&report, &targets[..1], &Settings::smoke())[0].spread, None);
}

#[test]
fn figures_list_the_median_and_range_of_each_measured_case() {
    let text = figures(&report(&[(1, 0, &[9.0, 2.0, 3.0])])).to_string();
    let rows: Vec<Vec<_>> = text.lines().skip(2).map(|row| row.split_whitespace().collect()).collect();
    assert_eq!(rows, [["two/ours", "CPU", "ns", "3.00", "2.00", "9.00"]]);
}

#[test]
fn verdict_table_lists_target_kind_value_range_and_verdict() {
    let report = report(&[(0, 0, &[7.0, 8.0, 9.0]), (0, 1, &[10.0, 10.0, 10.0])]);
    let text = verdicts(&judge(&report, &[ours_vs_peer(0.6)], &Settings::full())).to_string();
    let row = text.lines().nth(2).unwrap().split_whitespace().collect::<Vec<_>>();
    assert_eq!(row, ["planted", "gate", "0.60", "0.80", "0.70", "0.90", "MISSED"]);
}

#[test]
fn higher_target_treats_gate_and_goal_as_lower_bounds() {
    let report = report(&[(0, 0, &[8.5, 8.5, 9.9]), (0, 1, &[10.0, 10.0, 10.0])]);
    let (row, peer) = (Row::case("one", "ours"), Against::Row(Row::case("one", "peer")));
    let rows =
        judge(&report, &[Target::higher("planted", row, peer, Metric::Cpu, 0.8, 0.95)], &Settings::full());
    assert_eq!((rows[0].verdict, rows[1].verdict), (Verdict::Met, Verdict::Missed));
}

#[test]
fn target_without_thresholds_is_shown_and_never_fails() {
    let shown = || Target::shown("planted", Row::case("one", "ours"), Row::case("one", "peer"), Metric::Cpu);
    let measured = report(&[(0, 0, &[5.0]), (0, 1, &[10.0])]);
    let [row] = &judge(&measured, &[shown()], &Settings::full())[..] else { panic!("expected one row") };
    assert_eq!((row.verdict, row.value), (Verdict::Shown, None));
    assert_eq!(row.spread.map(|spread| spread.median), Some(0.5));
    let [row] = &judge(&measured, &[shown()], &Settings::smoke())[..] else { panic!("expected one row") };
    assert_eq!(row.spread, None, "the times of a smoke run are not shown");
    let missing = judge(&report(&[]), &[shown()], &Settings::full());
    assert_eq!(missing[0].verdict, Verdict::NotMeasured);
    assert!(!any_gate_missed(&missing, true));
}
