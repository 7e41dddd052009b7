//! `folio admin`: a client of the admin API, with the commands of `pulsar-admin`.
//!
//! It is in the library because it reads the policy table. It is not part of the public API.

mod backlog;
pub mod backup;
mod call;
mod clusters;
mod escape;
pub mod failback;
mod http;
mod messages;
pub mod migrate;
mod namespaces;
mod parser;
mod policies;
mod print;
mod profile;
mod schemas;
mod spec;
#[cfg(test)]
mod tests;
mod topics;

use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;

use self::call::{Call, Failure};
use self::http::Client;
use self::policies::Level;
use self::spec::Group;

pub use self::escape::Escaped;
pub use self::profile::read_token;
pub use folio_service::util::text::decode_lossy;

fn groups() -> Vec<Group> {
    let group = |name, about, commands: Vec<_>, level: Option<Level>| Group {
        name,
        about,
        commands: commands.into_iter().chain(level.into_iter().flat_map(policies::commands)).collect(),
    };
    vec![
        group("brokers", "Check brokers, and change their settings", clusters::brokers(), None),
        group("broker-stats", "Print a broker's statistics", clusters::broker_stats(), None),
        group("clusters", "Manage clusters", clusters::clusters(), None),
        group("tenants", "Manage tenants", namespaces::tenants(), None),
        group(
            "namespaces",
            "Manage namespaces and their policies",
            namespaces::commands(),
            Some(Level::Namespaces),
        ),
        group("topics", "Manage topics and subscriptions", topics::commands(), Some(Level::Topics)),
        group(
            "topicPolicies",
            "Manage the policies of topics",
            topics::replication(),
            Some(Level::TopicPolicies),
        ),
        group("schemas", "Manage schemas", schemas::commands(), None),
    ]
}

/// Returns the description of `folio admin`, for the help and the completions.
pub fn command() -> clap::Command {
    parser::root().defer(|root| parser::with_groups(root, &groups()))
}

/// Runs `folio admin` with the arguments that follow those two words.
pub fn run(arguments: &[OsString], version: &'static str) -> ExitCode {
    let groups = groups();
    let result = parser::parse(&groups, arguments, version).and_then(|parsed| {
        let client = Client::new(profile::Profile::load(&parsed.global)?)?;
        parsed.spec.run(&Call { client, arguments: parsed.arguments })
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(Failure::Usage(help)) if !help.use_stderr() => ExitCode::from(u8::from(help.print().is_err())),
        Err(failure) => {
            let _written = writeln!(Escaped(io::stderr()), "{}", failure.to_string().trim_end());
            ExitCode::FAILURE
        }
    }
}
