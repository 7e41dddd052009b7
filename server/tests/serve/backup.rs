//! `folio backup`, and the backups of an embedded server and broker.

mod restoring;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;
use std::{fs, thread};

use folio::{BackupError, Server};
use folio_broker::{Broker, BrokerOptions, FileOptions, wait};
use folio_cluster::test_util::MemoryEngines;
use folio_ledger::storage::backup::back_up;
use folio_test_support::{TempDir, wait_until};

use crate::client::{Client, change, http, server};
use crate::compatibility::unpack;
use crate::process::Process;

/// Runs `folio backup`, and returns its exit code and its standard error.
fn run(server: &Server, directory: &Path, options: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
    command.env_remove("FOLIO_TOKEN").arg("backup").arg(directory).args(options);
    Process::spawn(command.arg(format!("--url=http://{}", server.http_address()))).finish()
}

#[track_caller]
fn assert_refused((code, error): (Option<i32>, String), cause: &str) {
    assert!(code == Some(2) && error.contains(cause), "{code:?}: {error}");
}

fn restore(backup: &Path) -> TempDir {
    let inspection = folio_ledger::inspect(backup.join("data")).unwrap();
    assert!(inspection.is_sound(), "{inspection}");

    let copy = TempDir::new("backup-restored");
    copy_files(&backup.join("data"), copy.path());
    copy
}

fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

#[test]
fn the_command_backs_up_messages_subscriptions_schemas_and_settings() {
    let root = TempDir::new("backup-command");
    let backup = root.path().join("backups/eu");
    let server = Server::builder().open(root.path().join("data")).unwrap();
    let _consumer = Client::consumer(&server, "orders", "billing");
    let mut producer = Client::producer(&server, "orders");
    producer.publish(0, b"skipped");
    server.backup(&backup).unwrap();

    let payload: Vec<_> = (0..=250).cycle().take(1_200_000).collect();
    let id = producer.publish(1, &payload);
    change(&server, "POST", "persistent/public/default/orders/subscription/billing/skip/1", "");
    change(&server, "PUT", "persistent/public/default/wide/partitions", "3");
    let schema = r#"{"type": "STRING", "schema": "", "properties": {}}"#;
    assert_eq!(http(&server, "POST", "schemas/public/default/wide/schema", schema).0, 200);

    let (code, progress) = run(&server, &backup, &[]);
    assert!(code == Some(0) && progress.contains("Verifying"), "{progress}");
    producer.publish(2, b"too late");

    let copy = restore(&backup);
    let restored = Server::builder().open(copy.path()).unwrap();
    for path in ["schemas/public/default/wide/schema", "persistent/public/default/wide/partitions"] {
        assert_eq!(http(&restored, "GET", path, ""), http(&server, "GET", path, ""));
    }
    let mut consumer = Client::consumer(&restored, "orders", "billing");
    let last = consumer.last_message_id();
    assert_eq!((last.ledger, last.entry), (id.ledger, id.entry));
    consumer.flow(1);
    assert!(consumer.message().2 == payload);

    let error = Server::builder().open(&backup).unwrap_err().to_string();
    assert!(error.contains("is a backup") && error.contains("copy that directory"), "{error}");

    #[cfg(unix)]
    for file in [backup.parent().unwrap(), &backup, &backup.join("data")]
        .map(fs::read_dir)
        .into_iter()
        .flat_map(Result::unwrap)
    {
        let path = file.unwrap().path();
        let mode = std::os::unix::fs::MetadataExt::mode(&path.metadata().unwrap());
        assert_eq!(mode & 0o077, 0, "{}", path.display());
    }
}

/// The stored backup has three messages, and a replicated subscription that has skipped the first.
#[test]
fn a_backup_in_format_1_is_restored_and_repeated() {
    let backup = unpack("backup-format-1");

    for _repetition in 0..2 {
        let copy = restore(backup.path());
        let server = Server::builder().open(copy.path()).unwrap();
        let (_, stats) = http(&server, "GET", "persistent/public/default/orders/stats", "");
        let stats: serde_json::Value = serde_json::from_str(&stats).unwrap();
        assert_eq!(stats["subscriptions"]["billing"]["isReplicated"], true);

        let mut consumer = Client::consumer(&server, "orders", "billing");
        consumer.flow(2);
        assert!(consumer.message().2.ends_with(b"first"));
        assert!(consumer.message().2.ends_with(b"second"));

        assert_eq!(server.backup(backup.path()).unwrap().kept_backup, None);
    }
}

/// SMB refuses such a rename.
#[test]
// Only Linux has inotify.
#[cfg(target_os = "linux")]
fn no_file_of_the_last_backup_is_open_when_its_directory_is_renamed() {
    use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

    let root = TempDir::new("backup-renames");
    let backup = root.path().join("backup");
    let server = Server::builder().open(root.path().join("data")).unwrap();
    assert_eq!(run(&server, &backup, &[]).0, Some(0));

    let watcher = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
    let flags = WatchFlags::OPEN | WatchFlags::CLOSE | WatchFlags::MOVE_SELF;
    inotify::add_watch(&watcher, backup.join("data"), flags).unwrap();
    assert_eq!(run(&server, &backup, &[]).0, Some(0));

    let mut buffer = [std::mem::MaybeUninit::uninit(); 4096];
    let mut events = inotify::Reader::new(&watcher, &mut buffer);
    let mut open = BTreeSet::new();
    loop {
        let event = events.next().expect("the directory is renamed");
        let name = event.file_name().map(ToOwned::to_owned);
        if event.events().contains(ReadFlags::MOVE_SELF) {
            break;
        } else if event.events().contains(ReadFlags::OPEN) {
            open.insert(name);
        } else {
            open.remove(&name);
        }
    }
    assert_eq!(open, BTreeSet::new());
}

#[test]
fn only_a_superuser_can_back_up() {
    let root = TempDir::new("backup-superuser");
    let backup = root.path().join("backup");
    let mut builder = Server::builder();
    for (name, value) in [
        ("authenticationEnabled", "true"),
        ("authorizationEnabled", "true"),
        ("tokenSecretKey", "data:;base64,MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="),
        ("superUserRoles", "root"),
    ] {
        builder = builder.set(name, value).unwrap();
    }
    let server = builder.open(root.path().join("data")).unwrap();

    let key = jsonwebtoken::EncodingKey::from_secret(b"0123456789abcdef0123456789abcdef").unwrap();
    let run_as = |role: &str| {
        let claims = serde_json::json!({ "sub": role });
        let token = jsonwebtoken::encode(&jsonwebtoken::Header::default(), &claims, &key).unwrap();
        run(&server, &backup, &["--auth-params", &format!("token:{token}")])
    };
    assert_refused(run(&server, &backup, &[]), "superuser");
    assert_refused(run_as("guest"), "superuser");
    assert!(!backup.exists());
    assert_eq!(run_as("root").0, Some(0));
}

#[test]
fn a_server_without_a_data_directory_refuses() {
    let root = TempDir::new("backup-unsupported");
    let backup = root.path().join("backup");
    let engines = MemoryEngines::new();
    let member = Server::builder().with_cluster(engines.link().connect().unwrap()).unwrap();

    for (server, cause) in [(server(), "data directory"), (member, "copying its bucket")] {
        assert_refused(run(&server, &backup, &[]), cause);
        assert_refused(run(&server, Path::new("s3://bucket"), &[]), "not a URL");
        assert!(matches!(server.backup(&backup), Err(BackupError::Unsupported)));
    }
    assert!(!backup.exists());
}

#[test]
fn a_running_backup_excludes_others_but_does_not_delay_a_restart() {
    let root = TempDir::new("backup-restart");
    let data = root.path().join("data");
    let backup = root.path().join("backup");
    let server = Server::builder().open(&data).unwrap();
    let factory = server.broker().ledger_factory().clone();

    let mut running = Some(server);
    let mut restart = |_| {
        let server = running.take().unwrap();
        assert_refused(run(&server, &root.path().join("other"), &[]), "another backup of this store");
        server.shutdown().unwrap();
        running = Some(Server::builder().open(&data).unwrap());
    };
    let result = back_up(&backup, &mut |request| factory.backup_source()?.answer(request), &mut restart);
    assert_eq!(result.unwrap_err().to_string(), "the store is shut down");
    assert!(!backup.join("data").exists());

    assert_eq!(run(&running.unwrap(), &backup, &[]).0, Some(0));
}

/// Publishes a last message to `topic`, and returns the numbers that its subscription receives before that.
async fn drain(broker: &Broker, topic: &str) -> BTreeSet<u64> {
    let consumer = broker.consumer(topic, "audit").await.unwrap();
    broker.producer(topic).await.unwrap().message("end").send().await.unwrap();

    let mut numbers = BTreeSet::new();
    loop {
        let message = consumer.receive_timeout(folio_test_support::HANG_TIMEOUT).await.unwrap().unwrap();
        let Ok(number) = str::from_utf8(&message.payload).unwrap().trim().parse() else { return numbers };
        assert!(numbers.insert(number));
    }
}

#[test]
#[ignore = "slow"]
fn transactions_in_progress_have_one_outcome_in_a_backup() {
    // The number of messages by which the consumer of `jobs` lags. Its earlier ledgers are trimmed.
    const LAG: u64 = 3;

    let root = TempDir::new("backup-transactions");
    let backup = root.path().join("backup");
    let open = |path: &Path| {
        let files = FileOptions { segment_bytes: 64 << 10, ..FileOptions::default() };
        let mut options = BrokerOptions::default();
        options.topic.ledger.max_entries_per_ledger = 4;
        options.topic.ledger.min_roll_age = Duration::ZERO;
        options.topic.ledger.cursor_interval = Duration::ZERO;
        Broker::builder().options(options).files(files).open(path).unwrap()
    };
    let broker = open(&root.path().join("data"));
    for topic in ["debits", "credits"] {
        wait(broker.consumer(topic, "audit")).unwrap();
    }
    let worker = wait(broker.consumer("jobs", "audit")).unwrap();
    let producers = ["debits", "credits", "jobs"].map(|topic| wait(broker.producer(topic)).unwrap());

    let committed = AtomicU64::new(0);
    let transfer = async || {
        let transaction = broker.transaction().await.unwrap();
        for producer in &producers {
            let payload = format!("{:1000}", committed.load(Ordering::Relaxed));
            producer.message(payload).transaction(&transaction).enqueue().await.unwrap();
        }
        transaction.commit().await.unwrap();

        if committed.fetch_add(1, Ordering::Relaxed) >= LAG {
            let message = worker.receive_timeout(folio_test_support::HANG_TIMEOUT).await.unwrap().unwrap();
            worker.acknowledge(&message).unwrap();
        }
    };

    let copies = thread::scope(|scope| {
        // The traffic also ends if this thread panics.
        let (_running, stop) = mpsc::channel::<()>();
        scope.spawn(move || {
            while stop.try_recv() == Err(TryRecvError::Empty) {
                wait(transfer());
            }
        });

        [10, 20, 30, 40].map(|count| {
            wait_until("more transactions commit", || committed.load(Ordering::Relaxed) >= count);
            let before = committed.load(Ordering::Relaxed);
            broker.backup(&backup).unwrap();
            (before, restore(&backup))
        })
    });
    wait(broker.close()).unwrap();

    for (before, copy) in copies {
        let restored = open(copy.path());
        let debits = wait(drain(&restored, "debits"));
        assert!((0..before).all(|number| debits.contains(&number)), "{before}: {debits:?}");
        assert_eq!(wait(drain(&restored, "credits")), debits);

        let jobs = wait(drain(&restored, "jobs"));
        assert!(jobs.len() as u64 >= LAG, "{jobs:?}");
        let first = *jobs.first().unwrap();
        assert!(jobs.iter().eq(debits.range(first..)), "{jobs:?} of {debits:?}");
        wait(restored.close()).unwrap();
    }
}
