//! Connections do not take the file descriptors that the store and the probes need.

use std::io::Write;
use std::process::{Command as Shell, Stdio};

use folio_broker::FileOptions;
use folio_service::limits::Descriptors;
use folio_test_support::TempDir;
use folio_wire::protocol::Command;

use crate::client::{Client, ID, connect, frame, http_at, producer};
use crate::http::Request;
use crate::process::Process;

#[test]
fn connections_of_all_kinds_stay_within_a_small_limit_on_open_files() {
    const MAX_FILES: usize = 256;

    let directory = TempDir::new("serve-files");
    let script = format!(
        "ulimit -n {MAX_FILES}; exec \"$0\" serve --listen 127.0.0.1:0 --http 127.0.0.1:0 --data \"$1\""
    );
    let mut command = Shell::new("sh");
    command.args(["-c", &script, env!("CARGO_BIN_EXE_folio")]).arg(directory.path());
    let mut server = Process::serve(&mut command, Stdio::piped()).unwrap();

    let try_connect = |_| {
        let mut client = Client::open(server.address());
        client.0.write_all(&frame(&connect(), &[])).ok()?;
        matches!(client.read(), Some((Command::Connected(_), _))).then_some(client)
    };
    let mut clients: Vec<_> = (0..MAX_FILES).map_while(try_connect).collect();
    assert!(clients.len() >= MAX_FILES / 2, "only {} clients were accepted", clients.len());
    let silent: Vec<_> = (0..MAX_FILES / 2).map(|_| Client::open(server.http_address())).collect();

    assert_eq!(Request::get("/ready").send(server.http_address()).status, 200);
    assert_eq!(http_at(server.http_address(), "GET", "brokers/health", "", "").0, 200);
    assert!(matches!(clients[0].request(&producer("orders", ID)), Command::ProducerSuccess(_)));
    clients[0].publish(0, b"message");

    let log = server.stop_with(|| drop((clients, silent)));
    assert!(!log.contains("open files"), "{log}");
}

#[test]
#[cfg(target_os = "linux")]
fn the_store_keeps_no_more_files_open_than_its_share() {
    use std::fs;

    use folio_broker::{Broker, wait};

    const MAX_FILES: usize = 128;
    /// The lock file, the metadata, the handle for direct writes, and files that are open only briefly.
    const UNCOUNTED: usize = 6;

    // Small segments make many files out of little data, and the server opens each of them to recover.
    let directory = TempDir::new("serve-store-files");
    let files = FileOptions { segment_bytes: 64 << 10, ..FileOptions::default() };
    let broker = Broker::builder().files(files).open(directory.path()).unwrap();
    wait(async {
        let _consumer = broker.consumer("orders", "s").await.unwrap();
        let producer = broker.producer("orders").await.unwrap();
        for _ in 0..500 {
            producer.message(vec![0; 7_000]).send().await.unwrap();
        }
    });
    wait(broker.close()).unwrap();
    drop(broker);

    let allowed = Descriptors::within(MAX_FILES).store + UNCOUNTED;
    assert!(fs::read_dir(directory.path()).unwrap().count() > allowed);

    let loopback = ([127, 0, 0, 1], 0).into();
    let builder = folio::Server::builder().listen(loopback).http(loopback).max_open_files(MAX_FILES);
    let _server = builder.open(directory.path()).unwrap();

    let store = directory.path().canonicalize().unwrap();
    let descriptors = fs::read_dir("/proc/self/fd").unwrap();
    let targets = descriptors.filter_map(|descriptor| fs::read_link(descriptor.ok()?.path()).ok());
    let open = targets.filter(|target| target.starts_with(&store)).count();
    assert!(open <= allowed, "{open} files are open");
}

#[test]
fn the_shares_of_descriptors_fit_into_any_limit() {
    for max_files in 64..2_048 {
        let Descriptors { store, http, waiting_http, connections } = Descriptors::within(max_files);
        assert!(store + http + waiting_http + connections + 32 <= max_files, "{max_files}");
        assert!(max_files < 128 || connections >= max_files / 2, "{max_files}");
    }

    let usual = Descriptors {
        store: FileOptions::default().max_open_files,
        http: 128,
        waiting_http: 64,
        connections: 512,
    };
    assert_eq!(Descriptors::within(1_024), usual);
}
