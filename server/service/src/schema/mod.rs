//! The schema registry, and the rules for producers and consumers. See docs/server/schemas.md.

mod avro;
mod check;
mod decode;
mod definition;
mod error;
mod history;
pub(crate) mod import;
mod json;
mod key_value;
pub mod lost;
mod protobuf;
pub mod purges;
mod shared;
mod store;
mod topic;
mod upgrade;
mod workers;

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use folio_broker::ledger::storage::MetadataStore;
use folio_broker::ledger::{HELD_PROPERTY, LedgerFactory, Position};
use folio_broker::{Broker, Topic};
use folio_cluster::Cluster;
use folio_wire::protocol::command;
use futures_util::future::BoxFuture;

pub(crate) use self::decode::{Decoder, Format};
pub use self::definition::Definition;
use self::definition::Type;
pub use self::error::Error;
use self::history::History;
pub use self::history::Version;
pub use self::json::compact as compact_json;
use self::purges::Doomed;
use self::shared::SharedStore;
use self::store::Append;
pub(crate) use self::topic::Schemas;
pub use self::topic::owner_of;
use self::workers::Workers;
use crate::catalog::Catalog;
use crate::names::{Prefix, TopicName, is_stream};
use crate::policy::table::{SCHEMA_AUTO_UPDATE, SCHEMA_STRATEGY, SCHEMA_VALIDATION};
use crate::policy::{Policies, Strategy};
use crate::refusal::Refusal;
use crate::security::warnings::WarningLimit;
use crate::util::concurrently;

/// The schema policies that apply to a topic.
#[derive(Clone, Copy)]
pub struct Rules {
    pub strategy: Strategy,
    pub allows_updates: bool,
    pub(crate) requires_schema: bool,
}

impl Rules {
    pub fn of(policies: &Policies, name: &TopicName) -> Self {
        Self {
            strategy: policies.get(&SCHEMA_STRATEGY, name).expect("the policy has a setting"),
            allows_updates: policies.get(&SCHEMA_AUTO_UPDATE, name) == Some(true),
            requires_schema: policies.get(&SCHEMA_VALIDATION, name) == Some(true),
        }
    }
}

/// The sender of a schema that is to be registered.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Client,
    /// Another Folio cluster, which has stored the schema and has messages that need it.
    Replicator,
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis().try_into().unwrap_or(0))
}

/// Converts a client's schema, unless it stands for no schema or for any schema.
fn definition(schema: Option<&command::Schema>) -> Option<Definition> {
    let is_typed = |kind: Type| kind.0 >= Type::NONE.0 && kind != Type::AUTO_CONSUME;
    schema.filter(|schema| is_typed(Type(schema.schema_type))).map(Definition::from_command)
}

/// Returns the version of a client's schema, which is registered if `rules` allow it.
fn register(
    history: &mut History,
    store: &dyn Append,
    definition: Definition,
    rules: Rules,
    origin: Origin,
) -> Result<u64, Error> {
    if history.head.is_next_reserved() {
        return history.find_equivalent(&definition).ok_or_else(held_by_repair);
    }
    if rules.allows_updates {
        return history.register(store, definition, rules.strategy, origin);
    }
    let unknown = || {
        Error::incompatible(
            "Schema not found and schema auto updating is disabled: it is not registered, and schema auto-update is \
             disabled",
        )
    };
    history.find_equivalent(&definition).ok_or_else(unknown)
}

fn held_by_repair() -> Error {
    Error::incompatible(
        "it is new, and its number may be that of a version that a repair has lost; upload the lost versions in \
         their original order, and run `folio release`",
    )
}

/// The version in a copy whose schema the source does not have. Without any, consumers would decode it with their own.
pub const UNKNOWN_VERSION: [u8; 8] = i64::MAX.to_be_bytes();

/// Parses the version in a message or a request. Returns `None` if no schema can have it.
pub fn parse_version(bytes: &[u8]) -> Option<u64> {
    i64::from_be_bytes(bytes.try_into().ok()?).try_into().ok()
}

/// Where the schemas are stored.
enum Storage {
    /// In a single server's log, so that a repair recovers them with the messages.
    Log(LedgerFactory),
    Shared(Arc<dyn MetadataStore>),
}

pub struct Registry {
    storage: Storage,
    /// The factory of the topics.
    factory: LedgerFactory,
    workers: Workers,
    catalog: Arc<Catalog>,
    policies: Arc<Policies>,
    refusal_warnings: WarningLimit,
}

impl Registry {
    /// Creates the registry of `cluster`, or else of the single server that has `broker`.
    ///
    /// Its waiting requests may take about `share` bytes, and so may its caches.
    pub(crate) fn new(
        cluster: Option<&Cluster>,
        broker: &Broker,
        catalog: Arc<Catalog>,
        policies: Arc<Policies>,
        share: usize,
    ) -> Self {
        let storage = match cluster {
            Some(cluster) => Storage::Shared(Arc::new(cluster.metadata())),
            None => Storage::Log(broker.ledger_factory().clone()),
        };
        Self {
            storage,
            factory: broker.ledger_factory().clone(),
            workers: Workers::new(share),
            catalog,
            policies,
            refusal_warnings: WarningLimit::new(),
        }
    }

    pub fn of(&self, name: &TopicName) -> Schemas<'_> {
        Schemas::new(self, name)
    }

    /// Checks or registers the schema of a new producer. Returns its version, which is empty without a schema.
    pub fn admit_producer<'a>(
        &'a self,
        name: &'a TopicName,
        schema: Option<&'a command::Schema>,
    ) -> BoxFuture<'a, Result<Vec<u8>, Refusal>> {
        Box::pin(async move { self.admit(name, definition(schema), Origin::Client).await })
    }

    /// Like [`admit_producer`](Self::admit_producer), for a schema that an open producer adds.
    pub fn get_or_create<'a>(
        &'a self,
        name: &'a TopicName,
        schema: &'a command::Schema,
        origin: Origin,
    ) -> BoxFuture<'a, Result<Vec<u8>, Refusal>> {
        Box::pin(async move {
            let (definition, is_none) = (definition(Some(schema)), Type(schema.schema_type) == Type::NONE);
            if is_none && origin == Origin::Client {
                // The request must have a schema, so clients send `NONE` for a message without one.
                return self.admit(name, None, origin).await;
            }
            match self.admit(name, definition, origin).await {
                // Bytes can be copied without a version, so they need not stall the stream.
                Err(refusal) if is_none && refusal.code == command::ErrorCode::IncompatibleSchema => {
                    self.admit(name, None, origin).await
                }
                admitted => admitted,
            }
        })
    }

    async fn admit(
        &self,
        name: &TopicName,
        definition: Option<Definition>,
        origin: Origin,
    ) -> Result<Vec<u8>, Refusal> {
        if name.is_persistent {
            self.record_first_producer().await;
        }
        let rules = Rules::of(&self.policies, name);
        let Some(definition) = definition else {
            if rules.requires_schema && !self.of(name).is_empty().await? {
                let cause =
                    "the topic has a schema and schemaValidationEnforced is set, but the producer has none";
                let phrase =
                    "Producers cannot connect or send message without a schema to topics with a schema";
                return Err(Refusal::from(Error::incompatible(cause)).with_phrase(phrase));
            }
            return Ok(Vec::new());
        };
        let schemas = self.of(name);
        let version = async {
            if matches!(self.storage, Storage::Shared(_)) && name.is_persistent {
                // Most producers have a registered schema, and need not wait for the topic's record.
                let known = schemas.run_with(definition.clone(), move |history, _, new| {
                    if rules.allows_updates {
                        Ok(history.find_registered(&new, rules.strategy))
                    } else {
                        Ok(history.find_equivalent(&new))
                    }
                });
                if let Some(number) = known.await? {
                    return Ok(number);
                }
                self.check_released(name).await?;
            }
            let add = move |history: &mut History, store: &dyn Append, new| {
                register(history, store, new, rules, origin)
            };
            schemas.run_with(definition, add).await
        };
        let version = version.await.inspect_err(|error| {
            // Pulsar's replicator retries forever, and its statistics do not show the cause.
            if self.refusal_warnings.try_acquire() {
                let error = error.to_string();
                tracing::warn!(topic = %name, error, "refused the schema of a producer");
            }
        });
        Ok(version?.to_be_bytes().to_vec())
    }

    /// Fails while a repair of the cluster holds the topic, whose messages may then be newer than its schemas.
    async fn check_released(&self, name: &TopicName) -> Result<(), Error> {
        let stored = self.factory.find(&name.stored()).await.map_err(store::unavailable)?;
        if stored.is_some_and(|stored| stored.properties.contains_key(HELD_PROPERTY)) {
            return Err(held_by_repair());
        }
        Ok(())
    }

    /// Checks the schema of a new consumer of `topic`, or registers it if the topic is unused and has none.
    pub fn admit_consumer<'a>(
        &'a self,
        name: &'a TopicName,
        topic: &'a Topic,
        schema: Option<&'a command::Schema>,
    ) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            let Some(definition) = definition(schema) else { return Ok(()) };
            let (rules, statistics) = (Rules::of(&self.policies, name), topic.statistics());
            let has_messages = if name.is_persistent {
                topic.ledger().entries_between(Position::EARLIEST, Position::LATEST) > 0
            } else {
                statistics.messages > 0
            };
            // A replication stream does not count, because it registers a schema only when it has an entry to send.
            let is_unused = !has_messages && statistics.producers.iter().all(|(name, _)| is_stream(name));
            let (schemas, is_raw) = (self.of(name), definition.kind == Type::NONE);
            let is_checked = schemas.run_with(definition, move |history, store, definition| {
                if history.is_empty() && is_unused {
                    register(history, store, definition, rules, Origin::Client)?;
                } else {
                    history.check(&definition, rules.strategy.for_consumers())?;
                }
                Ok(!history.is_empty())
            });
            if is_checked.await?
                || is_raw
                || rules.strategy == Strategy::AlwaysCompatible
                || name.is_persistent && self.has_older_messages(topic).await?
            {
                return Ok(());
            }
            Err(Error::incompatible("the topic has messages or producers, but no schema to compare with")
                .into())
        })
    }

    /// Returns the selected topics that have stored schemas, including topics that were never created.
    pub(crate) async fn topics(&self, prefix: &Prefix) -> Result<Vec<TopicName>, Refusal> {
        let factory = match &self.storage {
            Storage::Log(factory) => factory,
            Storage::Shared(metadata) => {
                let names = shared::topics(&**metadata, &prefix.full(true)).await?;
                return Ok(names.iter().filter_map(|name| TopicName::parse(name).ok()).collect());
            }
        };
        let names = factory.names(&format!("{}{}", store::PREFIX, prefix.full(true))).await?;
        let ledgers =
            concurrently(names.iter().map(|name| factory.find(name)).collect()).await?.into_iter().flatten();
        Ok(ledgers
            .filter_map(|ledger| TopicName::parse(ledger.name.strip_prefix(store::PREFIX)?).ok())
            .collect())
    }

    /// Begins the [purge](purges) of the schemas that `names` use. Returns its number, if it needs one.
    pub(crate) async fn record_purge(&self, names: &[TopicName]) -> Result<Option<u64>, Error> {
        let Storage::Shared(metadata) = &self.storage else { return Ok(None) };
        let reads = names.iter().map(|name| async move {
            let store = SharedStore { metadata: Arc::clone(metadata), topic: owner_of(name) };
            Ok::<_, Error>(store.id().await?.map(|id| Doomed { topic: store.topic, id }))
        });

        let histories: Vec<_> = concurrently(reads.collect()).await?.into_iter().flatten().collect();
        if histories.is_empty() {
            return Ok(None);
        }
        purges::record(&self.factory, histories).await.map(Some)
    }

    /// Removes the schemas that `names` use, and settles the purge that has been [recorded](Self::record_purge).
    pub(crate) async fn purge(&self, names: &[TopicName], recorded: Option<u64>) -> Result<(), Refusal> {
        let removals = names.iter().map(|name| async move { self.of(name).purge().await });
        concurrently(removals.collect()).await?;

        if let Some(number) = recorded {
            self.catalog.check_change_lock()?;
            purges::settle(&self.factory, number).await?;
        }
        Ok(())
    }
}
