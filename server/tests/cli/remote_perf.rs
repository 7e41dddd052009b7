//! Tests `folio perf run --url` against a server in the test process.

use std::process::Command;

use folio::Server;
use folio_perf::{Changes, Outcome, RunError, Runner, Scenario};
use folio_test_support::TempDir;

/// Overrides that keep a run small enough for a debug build and a low limit on open files.
const FEW: [&str; 2] = ["producers.count=10", "messages=3000"];

fn server() -> Server {
    Server::builder().in_memory().unwrap()
}

fn scenario(name: &str, settings: &[&str]) -> Scenario {
    let mut changes = Changes::set(FEW).small();
    changes.set.extend(settings.iter().map(|setting| (*setting).to_owned()));
    Scenario::find(name, &changes).unwrap()
}

fn run(name: &str, settings: &[&str]) -> Outcome {
    let server = server();
    Runner::new(&scenario(name, settings)).url(server.url()).run().unwrap()
}

/// Runs the command with the `FEW` settings, and returns its exit code, standard output and standard error.
fn folio(url: &str, arguments: &[&str]) -> (Option<i32>, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
    command
        .args(["perf", "run", "--small", "--quiet", "--url", url])
        .args(FEW.map(|one| format!("--set={one}")));
    let output = command.args(arguments).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn every_kind_of_workload_passes() {
    for (name, settings) in [
        ("key-shared-500x20", &["producers.threads=2", "consumers.threads=2"][..]),
        ("key-shared-500x20", &["warmUp.rounds=2", "warmUp.messages=500", "consumers.acknowledge=each"]),
        ("read-completion-isolation", &["consumers.acknowledge=cumulative", "consumers.durable=false"]),
        ("read-completion-isolation-shared", &[]),
        ("read-completion-isolation-failover", &[]),
        ("deduplicated-batches", &["consumers.receiveQueue=4"]),
        ("many-topics-10", &[]),
        ("slow-consumer", &[]),
        ("catch-up", &["consumers.after=2000"]),
        ("iot-telemetry", &["messages=500"]),
    ] {
        let outcome = run(name, settings);
        assert!(outcome.report.verdict.is_good() && outcome.report.messages >= 500, "{outcome}");
    }
}

#[test]
fn restarted_consumers_reconnect_and_lose_nothing() {
    for name in ["key-shared-500x20", "read-completion-isolation"] {
        let outcome = run(name, &["rate=2000", "restarts.everySeconds=0.05"]);
        assert!(outcome.report.verdict.is_good() && outcome.report.restarts > 0, "{outcome}");
    }
}

#[test]
fn injected_faults_are_found() {
    for (fault, patience, found) in [
        ("duplicate", 20, "1 duplicated"),
        ("swap", 20, "1 out of order"),
        ("corruption", 2, "1 invalid"),
        ("loss", 20, "1 lost"),
        ("stall", 2, "no progress"),
    ] {
        let settings = [format!("fault={fault}"), format!("patienceSeconds={patience}")];
        let outcome = run("read-completion-isolation", &[&settings[0], &settings[1]]);
        assert!(
            !outcome.report.verdict.is_good() && outcome.to_string().contains(found),
            "{fault}: {outcome}"
        );
    }
}

#[test]
fn server_that_stops_ends_the_run_with_the_cause() {
    let mut server = Some(server());
    let scenario = scenario("key-shared-500x20", &["messages=0", "seconds=60"]);
    let runner = Runner::new(&scenario).url(server.as_ref().unwrap().url());
    let error = runner.on_progress(|_| drop(server.take())).run().unwrap_err();
    assert!(matches!(&error, RunError::Wrong(why) if why.contains("failed during the run: ")), "{error}");
}

#[test]
fn runs_use_fresh_topics_and_delete_their_subscriptions() {
    let server = server();
    for _ in 0..2 {
        let (code, out, err) = folio(&server.url(), &[]);
        assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    }
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let mut names = server.broker().topics().await.unwrap();
        names.retain(|name| name.starts_with("folio-perf-"));
        assert_eq!(names.len(), 2, "{names:?}");
        for name in names {
            assert!(server.broker().existing_topic(&name).await.unwrap().subscriptions().is_empty());
        }
    });
}

#[test]
fn report_does_not_present_the_load_generator_as_the_broker() {
    let (server, temporary) = (server(), TempDir::new("remote-report"));
    let folder = temporary.path().join("report");
    let settings =
        ["--set=broker.storage=written", "--set=syncProbe=true", "--out", folder.to_str().unwrap()];
    let (code, out, err) = folio(&server.url(), &settings);
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
    assert!(out.contains(&format!("over TCP to {}\n", server.url())), "{out}");
    assert!(out.contains("syncProbe, and all broker settings (such as broker.storage, "), "{out}");
    assert!(out.contains("PASSED: all 3,000 messages arrived once, intact and in order."), "{out}");
    let files = ["README.md", "report.html", "run-info.json"].map(|name| folder.join(name));
    for text in files.iter().map(|file| std::fs::read_to_string(file).unwrap()).chain([out]) {
        assert!(text.contains("load generator"), "{text}");
        for local in
            ["to disk", "broker CPU", "processor time", "server CPU", "peak memory", "from the cache"]
        {
            assert!(!text.contains(local), "{local:?} in:\n{text}");
        }
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: reads /proc")]
fn server_pid_adds_the_servers_cpu_time_and_memory() {
    let server = server();
    let (code, out, err) =
        folio(&server.url(), &["--set=rate=5000", "--server-pid", &std::process::id().to_string()]);
    assert_eq!(code, Some(0), "{out}{err}");
    assert!(out.contains("\n  server CPU time ") && out.contains("\n  server peak memory "), "{out}");
}

#[test]
fn impossible_settings_are_refused() {
    let server = server();
    for (argument, cause) in [
        ("--set=broker.format=raw", "`broker.format` must be entries"),
        ("--set=broker.replicate=true", "`broker.replicate` must be false"),
        ("--set=producers.unread=10", "`producers.unread` must be 0"),
        ("--set=consumers.highWatermark=10", "`consumers.highWatermark` must be 0"),
        ("--server-pid=0", "cannot measure the server"),
    ] {
        let (code, _, err) = folio(&server.url(), &[argument]);
        assert!(code == Some(2) && err.contains(cause), "{argument}: {err}");
    }
    let (code, _, err) = folio(&server.address().to_string(), &[]);
    assert!(code == Some(2) && err.contains("expected pulsar://host:port"), "{err}");
}
