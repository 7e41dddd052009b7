//! The compatibility strategies of schemas.

use std::fmt;

/// The name that selects the inherited strategy.
pub const UNDEFINED: &str = "UNDEFINED";

/// The rule that a new version must satisfy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strategy {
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
    /// Parses a name such as `FULL_TRANSITIVE`.
    pub(super) fn from_name(name: &str) -> Result<Self, String> {
        let unknown =
            || format!("the strategy must be one of {}, {UNDEFINED}", NAMES.map(|row| row.1).join(", "));
        NAMES.iter().find(|row| row.1 == name).map(|row| row.0).ok_or_else(unknown)
    }

    /// Parses a name of Pulsar's deprecated auto-update strategy, such as `FullTransitive`.
    pub(super) fn from_deprecated(name: &str) -> Result<Self, String> {
        let unknown = || format!("the strategy must be one of {}", NAMES.map(|row| row.2).join(", "));
        NAMES.iter().find(|row| row.2 == name).map(|row| row.0).ok_or_else(unknown)
    }

    pub(super) fn deprecated_name(self) -> &'static str {
        NAMES[self as usize].2
    }

    pub fn name(self) -> &'static str {
        NAMES[self as usize].1
    }

    /// Returns `true` if all versions are checked, and not only the latest.
    pub(crate) fn is_transitive(self) -> bool {
        matches!(self, Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive)
    }

    /// Returns `true` if the new schema must be able to read old messages.
    pub(crate) fn is_backward(self) -> bool {
        matches!(self, Self::Backward | Self::BackwardTransitive | Self::Full | Self::FullTransitive)
    }

    /// Returns `true` if old schemas must be able to read new messages.
    pub(crate) fn is_forward(self) -> bool {
        matches!(self, Self::Forward | Self::ForwardTransitive | Self::Full | Self::FullTransitive)
    }

    /// Returns the strategy by which a consumer's schema is checked.
    pub(crate) fn for_consumers(self) -> Self {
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
