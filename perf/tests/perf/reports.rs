//! Tests what reports say about throttling, order, the payload format and the sync probe.

use folio_perf::compare::Comparison;
use folio_perf::report::RunInfo;
use folio_perf::{Changes, Outcome, Runner, Sample, Scenario, Window, scenario};
use tempfile::TempDir;

/// Runs a short scenario with one setting changed, and writes its report to a temporary directory.
fn run(setting: &str) -> (Outcome, TempDir) {
    let changes = Changes::set(["messages=500", "producers.count=5", setting]);
    let scenario = Scenario::find("key-shared-500x20", &changes).unwrap();
    let mut outcome = Runner::new(&scenario).run().unwrap();
    assert!(outcome.report.verdict.is_good(), "{outcome}");
    outcome.report.window = Some(Window { seconds: 1.0, ingress: 500.0, egress: 500.0 });
    let folder = TempDir::new().unwrap();
    outcome.write(&scenario, folder.path()).unwrap();
    (outcome, folder)
}

fn read(folder: &TempDir, name: &str) -> String {
    std::fs::read_to_string(folder.path().join(name)).unwrap()
}

fn all_forms(outcome: &Outcome, folder: &TempDir) -> [String; 4] {
    [
        outcome.to_string(),
        read(folder, "README.md"),
        read(folder, "report.html"),
        read(folder, "run-info.json"),
    ]
}

#[test]
fn built_in_scenarios_are_unthrottled() {
    for (name, _) in scenario::shipped() {
        assert_eq!(Scenario::find(name, &Changes::default()).unwrap().settings.producers.unread, 0, "{name}");
    }
}

#[test]
fn throttled_run_is_labelled_and_has_no_keep_up_verdict() {
    let (outcome, folder) = run("producers.unread=50");
    assert_eq!(outcome.report.kept_up(), None);
    let note = ", throttled at 50 unread entries";
    let forms = all_forms(&outcome, &folder);

    // Simulate a build whose summary omits the note.
    std::fs::write(folder.path().join("run-info.json"), forms[3].replace(note, "")).unwrap();
    let mut comparison = Comparison::new(["side".to_owned()]);
    comparison.add(0, RunInfo::read(folder.path()).unwrap());
    comparison.write(folder.path()).unwrap();
    for text in forms.into_iter().chain([comparison.to_string(), read(&folder, "report.html")]) {
        assert!(text.contains(note) && !text.contains("the publish rate"), "{text}");
    }
}

#[test]
fn every_report_format_states_the_workload_and_what_was_checked() {
    for (setting, present, absent) in [
        ("consumers.kind=shared", "arrived once and intact", "in order"),
        ("producers.threads=2", "5 producers on 2 threads", "throttled at"),
        ("broker.format=raw", "raw format", "entries format"),
        ("producers.count=1", "1 producer on 1 thread", "target rate"),
        ("rate=30k", "target rate 30,000/s", "throttled at"),
        ("seed=2", "entries format", "group commit"),
        ("syncProbe=true", "group commit p99", "sync-probe"),
    ] {
        let (outcome, folder) = run(setting);
        assert!(outcome.report.kept_up().is_some());
        assert_eq!(RunInfo::read(folder.path()).unwrap(), outcome.info());
        for text in all_forms(&outcome, &folder) {
            assert!(text.contains(present) && !text.contains(absent), "{setting}: {text}");
        }
    }
}

#[test]
fn broker_cpu_time_excludes_the_load_generator_and_the_run_loop() {
    let mut report = run("broker.storage=memory").0.report;
    let threads = ["ledger", "dispatch", "folio-store", "producer", "consumer", "folio"];
    report.threads = threads.map(|name| (name.to_owned(), 100.0)).into();
    assert!(report.to_string().contains("broker CPU time       300 ns per message"), "{report}");
}

#[test]
fn incompatible_settings_are_rejected_by_name() {
    for settings in [
        ["broker.format=raw", "producers.batch=2"],
        ["broker.format=raw", "broker.deduplication=true"],
        ["syncProbe=true", "broker.storage=memory"],
    ] {
        let error = Scenario::find("defaults", &Changes::set(settings)).unwrap_err().to_string();
        assert!(settings.iter().all(|setting| error.contains(setting.split_once('=').unwrap().0)), "{error}");
    }
}

#[test]
fn throughput_chart_omits_the_last_partial_sample() {
    let mut report = run("broker.storage=memory").0.report;
    let samples = [(1.0, 10), (2.0, 20), (2.01, 20)];
    report.samples = samples.map(|(at, stored)| Sample { at, stored, received: stored }).into();
    assert_eq!(RunInfo::of(&report).rates, [[1.0, 10.0, 10.0], [2.0, 10.0, 10.0]]);
}

#[test]
fn scenario_name_is_escaped_in_markdown() {
    let (mut outcome, _) = run("broker.storage=memory");
    outcome.report.name = "<img src=x>![](y)".to_owned();
    let folder = TempDir::new().unwrap();
    outcome.write(&Scenario::find("defaults", &Changes::default()).unwrap(), folder.path()).unwrap();
    assert!(read(&folder, "README.md").starts_with(r"# &lt;img src=x&gt;!\[\](y)"));
}

#[test]
fn comparison_warns_if_an_older_build_ran_another_format() {
    let (outcome, folder) = run("broker.storage=memory");
    let old = RunInfo { headline: "workload".to_owned(), ..outcome.info() };
    std::fs::write(folder.path().join("run-info.json"), old.to_json()).unwrap();
    for (settings, note, differs) in [
        ("rate: 5\nproducers: {batch: 1}", "raw format, target rate 5/s", true),
        ("producers: {batch: 2}", "entries format", false),
        ("broker: {deduplication: true}", "entries format", false),
    ] {
        std::fs::write(folder.path().join("resolved-config.yaml"), settings).unwrap();
        let mut comparison = Comparison::new(["new", "old"].map(str::to_owned));
        comparison.add(0, outcome.info());
        comparison.add(1, RunInfo::read(folder.path()).unwrap());
        comparison.write(folder.path()).unwrap();
        for text in [comparison.to_string(), read(&folder, "report.html")] {
            assert!(text.contains(&format!("old: workload, {note}")), "{text}");
            assert_eq!(text.contains("formats: entries (new) and raw (old)"), differs, "{text}");
        }
    }
}
