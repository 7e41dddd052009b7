//! Selects the entries that are sent to a remote.

use folio_wire::Metadata;

use crate::options::RemoteOptions;
use crate::util::stamp::SHADOW_PROPERTY;

/// The rule that decides which entries a remote receives.
pub(super) enum EntryFilter {
    /// Passes entries that were published locally and may go to `cluster`.
    Geo { cluster: String },
    /// Passes all entries, unless they are shadow copies of the source or the destination itself.
    ///
    /// Both are written as `cluster/topic`. Checking the source ends a cycle even if the clusters disagree
    /// about each other's names.
    Shadow { endpoints: [String; 2] },
}

impl EntryFilter {
    pub(super) fn new(options: &RemoteOptions, source_topic: &str) -> Self {
        match options.shadow_topic {
            None => Self::Geo { cluster: options.cluster.clone() },
            Some(_) => Self::Shadow {
                endpoints: [format!("{}/{source_topic}", options.local_cluster), options.name()],
            },
        }
    }

    /// Returns `true` if the remote receives the entry with `metadata`.
    #[inline]
    pub(super) fn passes(&self, metadata: &Metadata<'_>) -> bool {
        match self {
            Self::Geo { cluster } => {
                let mut allowed = metadata.replicate_to().peekable();
                metadata.replicated_from.is_none()
                    && (allowed.peek().is_none() || allowed.any(|allowed| allowed == cluster))
            }
            Self::Shadow { endpoints } => {
                let is_cycle = |(name, value): (&[u8], &[u8])| {
                    name == SHADOW_PROPERTY.as_bytes() && endpoints.iter().any(|end| end.as_bytes() == value)
                };
                metadata.replicated_from.is_none() || !metadata.properties.iter().any(is_cycle)
            }
        }
    }
}
