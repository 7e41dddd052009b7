//! Stops a server that is replicating.

use std::net::TcpListener;
use std::process::{Command, Stdio};

use folio_test_support::{TempDir, wait_until};

use super::{REPLICATION, cluster_data, start};
use crate::client::http_at;
use crate::process::Process;

#[test]
fn a_clean_stop_logs_no_failure_of_an_open_or_opening_stream() {
    let eu = start("eu");
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let directory = TempDir::new("replication-shutdown");
    let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
    command.args(["serve", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--set", "clusterName=us"]);
    let mut us = Process::serve(command.arg("--data").arg(directory.path()), Stdio::piped()).unwrap();

    let request = |method, path: &str, body: &str| {
        let (status, text) = http_at(us.http_address(), method, path, "", body);
        assert!(status < 300, "{path}: {text}");
        text
    };
    request("PUT", "clusters/eu", &cluster_data(eu.address()));
    request("PUT", "clusters/silent", &cluster_data(silent.local_addr().unwrap()));
    request("POST", REPLICATION, r#"["us","eu","silent"]"#);
    for index in 0..4 {
        let topic = format!("persistent/public/default/orders-{index}");
        request("PUT", &format!("{topic}/subscription/s"), "");
        wait_until("the stream is open", || {
            request("GET", &format!("{topic}/stats"), "").contains(r#""connected":true"#)
        });
    }

    let log = us.stop();
    assert!(!log.contains("replication"), "{log}");
}
