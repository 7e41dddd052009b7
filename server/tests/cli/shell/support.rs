//! Runs the commands against a server with the topic `t`.

use std::io::Write;
use std::process::{Child, Command, Stdio};

use folio::{Server, ServerBuilder};
use folio_client::Client;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::http::Request;

/// The exit code, standard output and standard error of a command.
pub(crate) type Ended = (i32, Vec<u8>, String);

pub(crate) struct Shell {
    pub(crate) server: Server,
    pub(crate) runtime: Runtime,
}

impl Shell {
    pub(crate) fn new() -> Self {
        Self::with(Server::builder())
    }

    /// Starts a server on which the subscription `keep` retains the messages of `t`.
    pub(crate) fn with(builder: ServerBuilder) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let shell = Self { server: builder.in_memory().unwrap(), runtime };
        assert_eq!(shell.run("consume t -s keep -n 0", b""), (0, Vec::new(), String::new()));
        shell
    }

    pub(crate) fn client(&self) -> Client {
        Client::new(&self.server.url()).unwrap()
    }

    /// Returns a `folio` command for this server, with the space-separated `arguments`.
    pub(crate) fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
        command.args(arguments.split(' ')).args(["--url", &self.server.url()]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    pub(crate) fn run(&self, arguments: &str, input: &[u8]) -> Ended {
        let mut child = self.command(arguments).stdin(Stdio::piped()).spawn().unwrap();
        // A command that fails may exit without reading all its input.
        let _written = child.stdin.as_mut().unwrap().write_all(input);
        finish(child)
    }

    /// Consumes `t` from the start, and returns the output. The timeout only detects hangs.
    pub(crate) fn consume(&self, arguments: &str) -> Vec<u8> {
        let (code, output, error) =
            self.run(&format!("consume t --from earliest --idle-timeout 60 {arguments}"), b"");
        assert_eq!((code, error.as_str()), (0, ""));
        output
    }

    pub(crate) fn consume_json(&self, arguments: &str) -> Vec<Value> {
        records(&self.consume(&format!("--json {arguments}")))
    }

    /// Publishes encoded entries to `t`.
    pub(crate) fn publish(&self, entries: &[Vec<u8>]) {
        self.runtime.block_on(async {
            let mut producer = self.client().producer("t").create().await.unwrap();
            for (number, entry) in (0..).zip(entries) {
                producer.send(number * 1_000, entry).unwrap();
                producer.receipts(&mut Vec::new()).await.unwrap();
            }
        });
    }

    /// Returns the sorted names of the durable subscriptions of `t`.
    pub(crate) fn subscriptions(&self) -> Vec<String> {
        let topic = self.runtime.block_on(self.server.broker().existing_topic("t")).unwrap();
        let mut names: Vec<_> = topic.subscriptions().into_iter().map(|info| info.name).collect();
        names.sort();
        names
    }

    /// Creates a partitioned topic through the admin route.
    pub(crate) fn create_partitions(&self, topic: &str, count: u8) {
        let path = format!("/admin/v2/persistent/public/default/{topic}/partitions");
        let request = Request::new("PUT", &path).header("Content-Type", "application/json");
        let response = request.body(&count.to_string()).send(self.server.http_address());
        assert_eq!(response.status, 204, "{}", response.body);
    }
}

/// Closes the standard input of `child` and waits for it to exit.
pub(crate) fn finish(child: Child) -> Ended {
    let output = child.wait_with_output().unwrap();
    (output.status.code().unwrap(), output.stdout, String::from_utf8(output.stderr).unwrap())
}

/// Parses one JSON value from each line.
pub(crate) fn records(output: &[u8]) -> Vec<Value> {
    str::from_utf8(output).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}
