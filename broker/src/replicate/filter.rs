//! Selects the entries that are sent to a remote.

use folio_wire::{Entry, Metadata};

use crate::consumer::Message;
use crate::options::RemoteOptions;
use crate::util::stamp::SHADOW_PROPERTY;

/// The rule that decides which entries a remote receives.
pub(super) enum EntryFilter {
    /// Passes entries that were published locally and may go to `cluster`.
    Geo { cluster: String },
    /// Passes all entries, except those that have come from the destination or through the source before.
    Shadow {
        /// The source and the destination as `cluster/topic`. Checking the source ends a cycle even if the
        /// clusters disagree about each other's names.
        endpoints: [String; 2],
        /// The destination's cluster, if geo-replication can bring its entries to the source.
        geo_origin: Option<String>,
    },
}

impl EntryFilter {
    pub(super) fn new(options: &RemoteOptions, source_topic: &str) -> Self {
        match &options.shadow_topic {
            None => Self::Geo { cluster: options.cluster.clone() },
            Some(topic) => Self::Shadow {
                endpoints: [format!("{}/{source_topic}", options.local_cluster), options.name()],
                geo_origin: (topic == source_topic).then(|| options.cluster.clone()),
            },
        }
    }

    /// Returns `true` if the remote receives the entry with `metadata`.
    #[inline]
    pub(super) fn passes(&self, metadata: &Metadata<'_>) -> bool {
        match self {
            Self::Geo { cluster } => {
                let mut allowed = metadata.replicate_to().peekable();
                // Pulsar would take a producer's marker of these types for ours, and move its subscriptions.
                metadata.replicated_from.is_none()
                    && !matches!(metadata.marker_type, Some(10..=13))
                    && (allowed.peek().is_none() || allowed.any(|allowed| allowed == cluster))
            }
            Self::Shadow { endpoints, geo_origin } => {
                let Some(origin) = metadata.replicated_from else { return true };
                let shadows =
                    metadata.properties.iter().filter(|(name, _)| *name == SHADOW_PROPERTY.as_bytes());
                let mut sources = shadows.map(|(_, source)| source).peekable();
                if sources.peek().is_none() {
                    return geo_origin.as_deref() != Some(origin);
                }
                !sources.any(|source| endpoints.iter().any(|endpoint| endpoint.as_bytes() == source))
            }
        }
    }
}

/// Returns a committed entry without its transaction ID, for whose end a remote would otherwise wait.
#[cold]
pub(super) fn without_transaction(message: &Message) -> Message {
    let stripped = Entry::parse_trusted(&message.payload).and_then(|mut entry| {
        (entry.metadata.txn_least_bits, entry.metadata.txn_most_bits) = (None, None);
        entry.encode()
    });
    stripped.map_or_else(|_| message.clone().detach(), |entry| Message::new(message.position, entry.into()))
}
