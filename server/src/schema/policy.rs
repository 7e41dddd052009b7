//! The compatibility strategies, and the policies that apply to a topic's schemas.

use std::fmt;

use crate::catalog::Key;
use crate::names::TopicName;
use crate::service::Service;

/// The field of a namespace's or topic's record that holds the [name](Strategy::name) of its strategy.
pub(crate) const STRATEGY: &str = "schemaCompatibilityStrategy";
/// The field of a namespace's record that holds a [deprecated name](Strategy::from_deprecated).
pub(crate) const DEPRECATED_STRATEGY: &str = "schemaAutoUpdateCompatibilityStrategy";
/// The field of a namespace's record that says whether clients may register schemas.
pub(crate) const AUTO_UPDATE: &str = "isAllowAutoUpdateSchema";
/// The field of a namespace's or topic's record that says whether producers need a schema.
pub(crate) const VALIDATION_ENFORCED: &str = "schemaValidationEnforced";
/// The name that selects the inherited strategy.
pub(crate) const UNDEFINED: &str = "UNDEFINED";

/// The rule that a new version must satisfy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Strategy {
    AlwaysIncompatible,
    AlwaysCompatible,
    Backward,
    Forward,
    Full,
    BackwardTransitive,
    ForwardTransitive,
    FullTransitive,
}

/// Each strategy with its name and its deprecated name, in the order of the variants.
const NAMES: [(Strategy, &str, &str); 8] = [
    (Strategy::AlwaysIncompatible, "ALWAYS_INCOMPATIBLE", "AutoUpdateDisabled"),
    (Strategy::AlwaysCompatible, "ALWAYS_COMPATIBLE", "AlwaysCompatible"),
    (Strategy::Backward, "BACKWARD", "Backward"),
    (Strategy::Forward, "FORWARD", "Forward"),
    (Strategy::Full, "FULL", "Full"),
    (Strategy::BackwardTransitive, "BACKWARD_TRANSITIVE", "BackwardTransitive"),
    (Strategy::ForwardTransitive, "FORWARD_TRANSITIVE", "ForwardTransitive"),
    (Strategy::FullTransitive, "FULL_TRANSITIVE", "FullTransitive"),
];

impl Strategy {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        NAMES.iter().find(|row| row.1 == name).map(|row| row.0)
    }

    /// Parses a name of Pulsar's deprecated auto-update strategy, such as `FullTransitive`.
    pub(crate) fn from_deprecated(name: &str) -> Result<Self, String> {
        let strategy = NAMES.iter().find(|row| row.2 == name).map(|row| row.0);
        strategy.ok_or_else(|| format!("the strategy must be one of {}", NAMES.map(|row| row.2).join(", ")))
    }

    pub(crate) fn name(self) -> &'static str {
        NAMES[self as usize].1
    }

    /// Returns `true` if all versions are checked, and not only the latest.
    pub(super) fn is_transitive(self) -> bool {
        matches!(self, Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive)
    }

    /// Returns `true` if the new schema must be able to read old messages.
    pub(super) fn is_backward(self) -> bool {
        matches!(self, Self::Backward | Self::BackwardTransitive | Self::Full | Self::FullTransitive)
    }

    /// Returns `true` if old schemas must be able to read new messages.
    pub(super) fn is_forward(self) -> bool {
        matches!(self, Self::Forward | Self::ForwardTransitive | Self::Full | Self::FullTransitive)
    }

    /// Returns the strategy by which a consumer's schema is checked.
    pub(super) fn for_consumers(self) -> Self {
        match self {
            Self::Forward | Self::ForwardTransitive | Self::Full => Self::Backward,
            other => other,
        }
    }
}

impl fmt::Display for Strategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Checks that `name` is a compatibility strategy or `UNDEFINED`.
pub(crate) fn validate_strategy(name: &str) -> Result<(), String> {
    if name == UNDEFINED || Strategy::from_name(name).is_some() {
        return Ok(());
    }
    Err(format!("the strategy must be one of {}, {UNDEFINED}", NAMES.map(|row| row.1).join(", ")))
}

/// The policies that apply to a topic: its own, or else its namespace's, or else the server's.
#[derive(Clone, Copy)]
pub(crate) struct Policy {
    pub(crate) strategy: Strategy,
    /// Whether producers and consumers may register schemas.
    pub(crate) allows_updates: bool,
    /// Whether producers without a schema are refused if the topic has one.
    pub(crate) requires_schema: bool,
}

impl Policy {
    pub(crate) fn of(service: &Service, name: &TopicName) -> Self {
        let (catalog, settings) = (&service.catalog, &service.settings);
        let topic = name.parent().map_or_else(|| Key::topic(name), |(parent, _)| Key::topic(&parent));
        let namespace = Key::namespace(&name.namespace);
        let named = |key| Strategy::from_name(&catalog.get::<String>(key, STRATEGY)?);
        let deprecated =
            || Strategy::from_deprecated(&catalog.get::<String>(&namespace, DEPRECATED_STRATEGY)?).ok();
        let strategy = named(&topic).or_else(|| named(&namespace)).or_else(deprecated);
        let enforced = |key| catalog.get(key, VALIDATION_ENFORCED);
        Self {
            strategy: strategy
                .or_else(|| Strategy::from_name(&settings.schema_strategy))
                .unwrap_or(Strategy::Full),
            allows_updates: catalog.get(&namespace, AUTO_UPDATE).unwrap_or(settings.allows_schema_updates),
            // As in Pulsar, no policy can switch off the server's setting.
            requires_schema: settings.requires_schemas
                || enforced(&topic).or_else(|| enforced(&namespace)).unwrap_or(false),
        }
    }
}
