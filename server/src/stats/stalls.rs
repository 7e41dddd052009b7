//! Explains why a subscription, a topic's producers or its replication are not advancing.

/// One reason why something is not advancing.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub(crate) struct Stall {
    /// Identifies the kind of reason to programs, such as `noPermits`.
    pub(crate) code: &'static str,
    /// The reason in a sentence or two, with the names and numbers that it concerns.
    pub(crate) message: String,
}
