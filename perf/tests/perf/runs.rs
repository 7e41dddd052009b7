//! Tests whole runs: delivery under each setting, detection of injected faults, stalls and timeouts.

use std::sync::atomic::{AtomicBool, Ordering};

use folio_perf::{Changes, Report, RunError, Scenario, Verdict, run};

const KEY_SHARED: &str = "key-shared-500x20";
const EXCLUSIVE: &str = "read-completion-isolation";
const BOTH: [&str; 2] = [KEY_SHARED, EXCLUSIVE];

/// Runs the small variant of a scenario in memory, with `settings` as overrides.
fn play(name: &str, settings: &[&str]) -> Result<Report, RunError> {
    let mut changes = Changes::default().small();
    changes.set =
        ["broker.storage=memory"].iter().chain(settings).map(|setting| (*setting).to_owned()).collect();
    let scenario = Scenario::find(name, &changes).unwrap();
    run(&scenario, &AtomicBool::new(false), &mut |_| ())
}

#[track_caller]
fn correct(name: &str, settings: &[&str]) -> Report {
    let report = play(name, settings).unwrap();
    let verdict = &report.verdict;
    assert!(verdict.is_good() && verdict.duplicates() == 0, "{settings:?}: {report}");
    let sent = verdict.sent;
    assert!(verdict.deliveries.iter().all(|delivery| delivery.unique == sent), "{report}");
    assert_eq!(report.publish.total().len(), report.messages, "each latency is recorded");
    report
}

/// Repeats a correct run with twice the messages until it lasts long enough for `is_seen`.
#[track_caller]
fn correct_until(name: &str, settings: &[&str], messages: u64, is_seen: fn(&Report) -> bool) -> Report {
    (0..6)
        .map(|doublings| {
            correct(name, &[settings, &[&format!("messages={}", messages << doublings)]].concat())
        })
        .find(is_seen)
        .unwrap_or_else(|| panic!("{settings:?}: the expected event never happened"))
}

#[test]
#[ignore = "slow"]
fn run_passes_verification_with_each_setting() {
    for name in BOTH {
        let report = correct(name, &[]);
        assert_eq!(report.verdict.sent, 20_000);
        assert!(
            report.verdict.to_string().starts_with("PASSED: all 20,000 messages arrived once"),
            "{report}"
        );
        assert_eq!(report.reads.0 + report.reads.1, 20_000, "each message is read once");
        correct(name, &["broker.completion=affine"]);
        correct(name, &["broker.format=raw"]);
        let batch = correct(name, &["broker.handover=single"]).batch;
        assert!((0.9..=1.0).contains(&batch), "{batch} messages per job");
        assert_eq!(correct(name, &["broker.cache=0"]).reads, (0, 20_000));
        correct(name, &["broker.deduplication=true", "consumers.acknowledge=each"]);
        correct(name, &["producers.batch=7", "payloadBytes=36", "consumers.durable=false"]);
        correct(name, &["producers.threads=3", "consumers.threads=2", "broker.threads=2", "messages=20001"]);
        correct(name, &["keys.are=devices", "keys.count=100", "producers.threads=2", "topics=3"]);
        correct(name, &["consumers.highWatermark=1000", "consumers.lowWatermark=500"]);
        correct(
            name,
            &["producers.count=1", "producers.outstanding=1", "consumers.receiveQueue=1", "messages=300"],
        );
        correct(name, &["rate=20000", "messages=0", "seconds=0.3", "producers.allOutstanding=10"]);
    }
    correct(EXCLUSIVE, &["consumers.acknowledge=cumulative"]);
}

/// Ledgers roll over under load, and fully acknowledged ledgers are trimmed.
#[test]
fn small_ledgers_roll_over_and_are_trimmed() {
    for storage in ["broker.storage=memory", "broker.storage=written", "broker.storage=synced"] {
        let settings = [storage, "broker.ledgerEntries=1000"];
        let (made, trimmed) =
            correct_until(KEY_SHARED, &settings, 20_000, |report| report.ledgers.1 > 0).ledgers;
        assert!(made >= 20 && trimmed < made, "{storage}: {trimmed} of {made} ledgers trimmed");
    }
}

#[test]
fn producers_pause_at_the_unread_limit() {
    let few = [
        "producers.count=10",
        "producers.outstanding=1",
        "consumers.receiveQueue=100",
        "producers.unread=50",
    ];
    let report = correct(EXCLUSIVE, &few);
    // The unread limit, plus one in-flight message per producer, plus the receive queue.
    assert!(report.most_backlog <= 50 + 10 + 100, "peak backlog was {}", report.most_backlog);
}

/// Injects `fault` under several configurations, checks that each verdict contains `says`, and returns the
/// verdict of the default configuration.
fn planted(name: &str, fault: &str, says: &str) -> Verdict {
    let fault = format!("fault={fault}");
    let check = |more: &[&str]| {
        let verdict = play(name, &[&[fault.as_str(), "messages=4000"], more].concat()).unwrap().verdict;
        let text = verdict.to_string();
        assert!(
            !verdict.is_good() && text.starts_with("FAILED: sent 4,000 messages, "),
            "{name}, {more:?}: {text}"
        );
        assert!(text.contains(says), "{name}, {more:?}: {text}");
        verdict
    };

    check(&["producers.threads=2", "producers.batch=4"]);
    check(&["keys.are=devices", "topics=2"]);
    check(&[])
}

fn found(verdict: &Verdict) -> (u64, u64, u64, u64) {
    let found = &verdict.deliveries[0].violations;
    (verdict.deliveries[0].lost.messages, found.duplicates, found.disorders, found.invalid)
}

/// A duplicate is reported with its position, consumer and thread.
#[test]
fn a_planted_duplicate_is_found() {
    for name in BOTH {
        let verdict = planted(name, "duplicate", " 1 duplicated");
        assert_eq!(found(&verdict), (0, 1, 0, 0), "{verdict}");
        let text = verdict.to_string();
        assert!(text.contains("Duplicate: entry ") && text.contains(" of topic 0 at consumer "), "{text}");
        assert!(text.contains(", on thread consumer-"), "{text}");
    }
}

/// Two swapped messages of one key are reported as out of order.
#[test]
fn a_planted_swap_is_found() {
    for name in BOTH {
        let verdict = planted(name, "swap", " 1 out of order");
        assert_eq!(found(&verdict), (0, 0, 1, 0), "{verdict}");
    }
}

/// Loss of the last message is detected, although it leaves no sequence gap.
#[test]
fn a_planted_loss_of_the_last_message_is_found() {
    for name in BOTH {
        let verdict = planted(name, "loss", " 1 lost");
        assert_eq!(found(&verdict), (1, 0, 0, 0), "{verdict}");
        let key = verdict.deliveries[0].lost.keys[0];
        assert!(verdict.to_string().contains(&format!("keys with losses: {key}.")), "{verdict}");
    }
}

/// A corrupt message is reported as both invalid and lost.
#[test]
fn a_planted_corruption_is_found() {
    for name in BOTH {
        let verdict = planted(name, "corruption", " 1 invalid");
        assert_eq!(found(&verdict), (1, 0, 0, 1), "{verdict}");
    }
}

#[test]
fn faults_are_found_in_the_smallest_runs_that_can_have_them() {
    for (fault, needs) in [("duplicate", 1), ("swap", 2), ("loss", 1), ("corruption", 1)] {
        let settings =
            [format!("fault={fault}"), format!("messages={needs}"), format!("producers.outstanding={needs}")];
        let settings: Vec<_> = settings.iter().map(String::as_str).collect();
        for more in [&[][..], &["keys.are=devices"], &["producers.count=1", "keys.count=1"]] {
            let verdict = play(KEY_SHARED, &[&settings[..], more].concat()).unwrap().verdict;
            assert!(!verdict.is_good() && !verdict.ending.stalled, "{fault}, {more:?}: {verdict}");
        }
    }
}

/// A stalled consumer aborts the run, and the verdict reports the stall.
#[test]
fn a_planted_stall_is_found() {
    for name in BOTH {
        let verdict = play(name, &["fault=stall", "patienceSeconds=0.7"]).unwrap().verdict;
        let text = verdict.to_string();
        assert!(
            verdict.ending.stalled && text.starts_with("FAILED: no progress for `patienceSeconds`;"),
            "{text}"
        );
        assert!(verdict.deliveries[0].lost.messages > 0, "{text}");
    }
}

/// A run that exceeds its timeout fails.
#[test]
fn run_fails_after_its_timeout() {
    let verdict = play(KEY_SHARED, &["messages=0", "seconds=100", "timeoutSeconds=0.5"]).unwrap().verdict;
    assert!(
        verdict.ending.timed_out && verdict.to_string().contains("the run exceeded `timeoutSeconds`"),
        "{verdict}"
    );
}

#[test]
fn stopped_run_reports_its_partial_results() {
    let changes = Changes::set(["broker.storage=memory", "messages=1000000000", "keys.count=10000"]);
    let scenario = Scenario::find(KEY_SHARED, &changes).unwrap();
    let (stop, mut told) = (AtomicBool::new(false), Vec::new());
    let report = run(&scenario, &stop, &mut |progress| {
        told.push(*progress);
        stop.store(progress.received > 1_000, Ordering::Relaxed);
    });
    let report = report.unwrap();
    let verdict = &report.verdict;
    assert!(verdict.ending.stopped && verdict.is_good(), "{verdict}");
    assert!(
        verdict.to_string().starts_with("INCOMPLETE: the run was interrupted. PASSED: all "),
        "{verdict}"
    );
    assert!(verdict.sent > 1_000 && verdict.sent < 1_000_000_000);
    assert!(told.iter().all(|progress| progress.warm_up.is_none() && progress.done <= 1.0));
    assert_eq!(told.last().unwrap().received, verdict.sent);
}

/// Warm-up rounds are delivered in full and excluded from the measurement.
#[test]
fn warm_up_rounds_are_verified_and_not_measured() {
    let rounds = ["warmUp.rounds=3", "warmUp.messages=1000", "warmUp.delaySeconds=0.05", "messages=2000"];
    let report = correct(KEY_SHARED, &rounds);
    assert_eq!((report.messages, report.verdict.sent), (2_000, 5_000));
    assert_eq!(report.applications[0].total().len(), 2_000);
}

/// Consumers reconnect under load with the same names, and acknowledged messages are not redelivered.
#[test]
#[ignore = "slow"]
fn consumers_that_restart_lose_nothing() {
    let often = ["restarts.everySeconds=0.03", "restarts.fraction=0.3"];
    let shared = ["consumers.kind=shared", "consumers.count=20", "consumers.receiveQueue=1000"];
    let failover = ["consumers.kind=failover", "consumers.count=3"];
    for (name, more) in
        [(KEY_SHARED, &[][..]), (KEY_SHARED, &shared), (EXCLUSIVE, &failover), (EXCLUSIVE, &[])]
    {
        correct_until(name, &[&often[..], more].concat(), 100_000, |report| report.restarts > 0);
    }
}

#[test]
fn invalid_settings_are_rejected_before_the_run() {
    for folder in ["/dev/null", "/no such disk"] {
        let folder = format!("broker.folder={folder}");
        let error = play(EXCLUSIVE, &["broker.storage=synced", &folder]).unwrap_err();
        assert!(
            matches!(&error, RunError::Storage(why) if why.contains("cannot create a data directory")),
            "{error}"
        );
    }
}

/// A report contains the HTML, Markdown, chart and data files.
#[test]
fn a_report_has_all_its_files() {
    let temporary = tempfile::TempDir::with_prefix("folio-perf-report-").unwrap();
    let folder = temporary.path().join("report");
    let changes = Changes::set(["broker.storage=memory", "consumers.applications=2"]).small();
    let scenario = Scenario::find(KEY_SHARED, &changes).unwrap();
    let report = run(&scenario, &AtomicBool::new(false), &mut |_| ()).unwrap();
    folio_perf::report::claim(&folder).unwrap();
    folio_perf::report::write(&report, &scenario, &folder).unwrap();
    assert!(folio_perf::report::claim(&folder).is_err(), "a non-empty directory must be rejected");
    let read =
        |name: &str| std::fs::read_to_string(folder.join(name)).unwrap_or_else(|_| panic!("no {name}"));
    let page = read("report.html");
    assert!(page.contains("PASSED: all 20,000") && !page.contains("NaN") && !page.contains("http"), "{page}");
    for chart in ["throughput.svg", "backlog.svg", "latency-by-percentile.svg", "latency-over-time.svg"] {
        assert!(read(chart).contains("<path class=\"line"), "{chart} has no line");
        assert!(read("README.md").contains(chart));
    }
    assert!(read("samples.csv").lines().last().unwrap().contains(",20000,20000,0"));
    assert!(read("latency.csv").contains("\nend-to-end-1,0.0,"));
    assert!(read("latency.hlog").contains("Tag=end-to-end-0,"));
    let again =
        Scenario::find(folder.join("resolved-config.yaml").to_str().unwrap(), &Changes::default()).unwrap();
    assert_eq!(again.to_yaml(), scenario.to_yaml());
    assert!(read("scenario/02-key-shared-500x20.yaml").starts_with("extends: read-completion-isolation"));
    let info = folio_perf::report::RunInfo::read(&folder).unwrap();
    assert_eq!(info, folio_perf::report::RunInfo::of(&report));
}
