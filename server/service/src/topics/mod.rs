//! The server's two brokers: one for the persistent topics, and one in memory for the others.

mod membership;
pub(crate) mod non_persistent;
pub mod partitions;
mod settings;
pub mod stored;

use std::collections::BTreeSet;
use std::sync::Arc;

use folio_broker::ledger::storage::{MemoryStorage, MetadataStore};
use folio_broker::{Broker, BrokerBuilder, BrokerOptions, CacheOptions, ErrorKind, Topic, TopicPolicies};
use folio_sync::Mutex;

use self::settings::{changed_rates, delay_policy};
use crate::catalog::Catalog;
use crate::cluster::Member;
use crate::config::{LiveSettings, Settings};
use crate::limits::{self, Limits};
use crate::names::TopicName;
use crate::policy::{AnyPolicy, Policies};
use crate::refusal::Refusal;

pub struct Topics {
    /// The broker of the persistent topics.
    pub broker: Broker,
    /// Started on first use.
    non_persistent: Mutex<Option<Broker>>,
    non_persistent_store: Arc<MemoryStorage>,
    /// The stored names of the topics with a failed append since the store was last seen to accept writes.
    failed_appends: Mutex<BTreeSet<String>>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) live: Arc<LiveSettings>,
    pub catalog: Arc<Catalog>,
    pub(crate) policies: Arc<Policies>,
    pub(crate) member: Arc<Member>,
}

fn broker_options(mut options: BrokerOptions, limits: &Limits) -> BrokerOptions {
    options.max_publish_bytes = Some(limits.max_buffered_bytes as u64);
    // The connections refuse what consumers cannot receive, but a copy from another cluster need only fit its frame.
    options.topic.max_message_bytes = limits::max_frame_bytes(limits);
    options
}

/// Returns the function that tells a broker which policies a stored topic inherits.
fn inherit(
    policies: &Arc<Policies>,
    select: fn(&Policies, &TopicName) -> TopicPolicies,
) -> impl Fn(&str) -> TopicPolicies + use<> {
    let policies = Arc::clone(policies);
    move |stored| TopicName::from_stored(stored).map_or_default(|name| select(&policies, &name))
}

impl Topics {
    /// Starts the broker on the stores that `open` selects. It deletes nothing until `catalog` is loaded.
    pub(crate) fn start(
        settings: Arc<Settings>,
        catalog: Arc<Catalog>,
        member: Arc<Member>,
        open: impl FnOnce(BrokerBuilder) -> Result<Broker, folio_broker::Error>,
    ) -> Result<Self, folio_broker::Error> {
        let live = Arc::new(LiveSettings::new(Arc::clone(&settings), Arc::clone(&catalog)));
        let policies = {
            let live = Arc::clone(&live);
            let server_value = move |policy: &dyn AnyPolicy| live.current().policy_defaults.get(policy);
            Arc::new(Policies::new(Arc::clone(&catalog), Box::new(server_value)))
        };
        let inherited = {
            let live = Arc::clone(&live);
            let configured = Arc::clone(&settings);
            let of_records = inherit(&policies, Policies::inherited);
            move |stored: &str| of_records(stored).or(changed_rates(&configured, &live.current()))
        };

        let mut cache = CacheOptions { budget: settings.cache_bytes, ..CacheOptions::default() };
        let mut builder = Broker::builder();
        if let Some(bytes) = settings.memory_budget {
            // The budget is then the only limit on reads.
            cache.reads.budget = 0;
            builder = builder.memory_budget(bytes);
        }

        let builder = member
            .restrict(&catalog, builder)
            .allow_inline(true)
            .allow_entry_bytes(limits::max_entry_bytes(&settings.limits))
            .split_hash_ranges(!settings.uses_consistent_hashing)
            .hash_failover_partitions(settings.hashes_failover_partitions)
            .options(broker_options(settings.broker.clone(), &settings.limits))
            .cache(cache)
            .default_policies(
                settings.policies.or(settings.policy_defaults.for_broker()).or(delay_policy(&settings)),
            )
            .deduplication_settings(settings.deduplication)
            .compaction(settings.compaction)
            .transactions(settings.transactions)
            .inherited_policies(inherited);
        Ok(Self {
            broker: open(builder)?,
            non_persistent: Mutex::new(None),
            non_persistent_store: non_persistent::new_store(&settings),
            failed_appends: Mutex::default(),
            settings,
            live,
            catalog,
            policies,
            member,
        })
    }

    pub(crate) fn metadata(&self) -> &dyn MetadataStore {
        &*self.broker.ledger_factory().parts().metadata
    }

    /// Returns the brokers that have been started.
    pub(crate) fn brokers(&self) -> impl Iterator<Item = Broker> {
        [self.broker.clone()].into_iter().chain(self.non_persistent_broker())
    }

    /// Returns the broker of the non-persistent topics, if it has been started.
    pub(crate) fn non_persistent_broker(&self) -> Option<Broker> {
        self.non_persistent.lock().clone()
    }

    /// Returns the broker that serves `name`.
    pub(crate) fn broker_of(&self, name: &TopicName) -> Result<Broker, Refusal> {
        if name.is_persistent {
            return Ok(self.broker.clone());
        }
        let mut slot = self.non_persistent.lock();
        if let Some(broker) = &*slot {
            return Ok(broker.clone());
        }
        let broker = self.start_non_persistent()?;
        self.tune(&broker, &self.live.current());
        Ok(slot.insert(broker).clone())
    }

    /// Opens the topic or partition `name` if it is stored.
    pub async fn stored(&self, name: &TopicName) -> Result<Option<Topic>, Refusal> {
        self.member.check_owner(name).await?;
        match self.broker_of(name)?.existing_topic(&name.stored()).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            opened => Ok(Some(opened?)),
        }
    }
}
