//! `folio migrate`: copies namespaces from a running Pulsar, through the admin APIs of both sides.
//!
//! Pulsar's own replicator copies the messages. Each copy states its position in Pulsar, so the command can acknowledge
//! exactly those copies that a subscription has acknowledged there.
//!
//! Every step reads both sides and changes only what differs. The plan is the same code without the changes, and a
//! repetition resumes a run. A value that must be restored later is first saved in a namespace property on Folio.

pub(super) mod address;
pub(super) mod api;
mod backlog;
mod binary;
mod catalog;
mod change;
mod checks;
mod clusters;
mod compacted;
pub(super) mod connection;
mod cutover;
mod exclusion;
mod gaps;
pub(super) mod lookup;
mod markers;
mod namespace;
pub(super) mod options;
pub(super) mod output;
pub(super) mod parallel;
mod permissions;
mod policies;
mod policy_cache;
pub(super) mod probe;
mod reader;
mod registration;
mod replication;
pub(super) mod replicator_options;
mod report;
mod rounds;
pub(super) mod rules;
pub(super) mod source;
pub(super) mod subscriptions;
mod surplus;
mod topic;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use serde_json::Value;

use self::api::{Api, Error, Result, encode};
use self::lookup::EntryLookup;
use self::options::Loss;
pub use self::options::{EXIT_CODES, Migrate};
use self::policy_cache::PolicyCache;
use self::registration::Registration;
use self::report::Report;

/// The pause before asking a server again for something that it does in the background.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

struct Migration<'a> {
    options: &'a Migrate,
    pulsar: Api<'a>,
    folio: Api<'a>,
    entries: EntryLookup,
    report: Report,
    registration: RefCell<Registration>,
    policies: RefCell<PolicyCache>,
}

impl Migrate {
    /// Prints the plan or applies it. Clears `good` if something was refused, has failed or differs.
    ///
    /// Fails if the command cannot start, or cannot write its output.
    pub fn run(&self, good: &mut bool) -> std::result::Result<(), String> {
        let pulsar = self.connection.pulsar_client()?;
        let folio = self.connection.folio_client()?;

        let run = async {
            let pulsar = Api::connect("Pulsar", &pulsar).await?;
            let service_url = self.connection.pulsar_service_url(&pulsar);
            let migration = Migration {
                options: self,
                pulsar,
                folio: Api::connect("Folio", &folio).await?,
                entries: EntryLookup::new(service_url, "--from-service-url"),
                report: Report::default(),
                registration: RefCell::default(),
                policies: RefCell::default(),
            };
            tokio::select! {
                result = migration.run() => result?,
                () = migration.report.show_progress() => {}
            }
            migration.report.finish(self.apply, self.is_final)
        };
        *good = folio.block_on(Box::pin(run)).map_err(|error| error.to_string())?;
        Ok(())
    }
}

impl Migration<'_> {
    async fn run(&self) -> Result<()> {
        self.report.begin_step("checking both servers");
        self.check_servers().await?;
        let namespaces = self.select_namespaces().await?;
        self.check_exclusions(&namespaces).await?;
        Box::pin(self.plan_registration()).await?;

        let tenants: BTreeSet<_> = if self.options.namespaces.is_empty() {
            self.list_tenants().await?
        } else {
            namespaces.iter().map(|namespace| tenant_of(namespace).to_owned()).collect()
        };
        for tenant in &tenants {
            if let Err(error) = self.copy_tenant(tenant).await {
                self.report.fail(tenant, error);
                continue;
            }

            for namespace in namespaces.iter().filter(|namespace| tenant_of(namespace) == tenant) {
                if let Err(error) = Box::pin(self.migrate_namespace(namespace)).await {
                    self.report.fail(namespace, error);
                }
            }
        }

        if self.report.problems() == 0 {
            // No namespace has needed it if all are empty.
            self.register_cluster().await?;
            if self.options.is_final {
                self.remove_checkpoints().await?;
            }
        }
        Ok(())
    }

    /// Reports a difference that running the migration again cannot fix, or a warning if the user has accepted it.
    fn report_loss(&self, loss: Loss, subject: impl Display, text: impl Display) {
        if self.options.accepted.contains(&loss) {
            self.report.warn(subject, text);
        } else {
            self.report.differ(subject, format!("{text}. To proceed, pass --accept {}", loss.name()));
        }
    }

    /// Returns Pulsar's tenants, except for its own.
    async fn list_tenants(&self) -> Result<BTreeSet<String>> {
        let mut tenants: BTreeSet<String> = self.pulsar.get("tenants").await?;
        tenants.remove("pulsar");
        Ok(tenants)
    }

    async fn select_namespaces(&self) -> Result<BTreeSet<String>> {
        let mut namespaces: BTreeSet<_> = self.options.namespaces.iter().cloned().collect();
        for namespace in &namespaces {
            if self.pulsar.find::<Value>(&format!("namespaces/{namespace}")).await?.is_null() {
                return Err(Error::new(format!("Pulsar has no namespace {namespace}")));
            }
        }
        if !namespaces.is_empty() {
            return Ok(namespaces);
        }

        for tenant in self.list_tenants().await? {
            namespaces
                .extend(self.pulsar.get::<Vec<String>>(&format!("namespaces/{}", encode(&tenant))).await?);
        }
        if namespaces.remove("public/functions") {
            self.report.warn("public/functions", "is left out, because Folio has no function worker");
        }
        Ok(namespaces)
    }

    /// Runs `step` for each of `topics`, and reports its failures.
    ///
    /// Returns the topics for which it has succeeded, with their results.
    async fn for_each<'t, T: Display, R>(
        &self,
        stage: String,
        topics: &'t [T],
        step: impl AsyncFn(&T) -> Result<R>,
    ) -> Result<Vec<(&'t T, R)>> {
        self.report.begin_stage(stage, topics.len());
        parallel::for_each(
            topics,
            async |topic: &&T| step(topic).await,
            |topic, error| self.report.finish_topic(topic, error),
        )
        .await
    }
}

fn tenant_of(namespace: &str) -> &str {
    namespace.split_once('/').map_or(namespace, |(tenant, _)| tenant)
}
