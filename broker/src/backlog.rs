//! Classifies the durable cursors of a topic and defines the limits on their backlog.

use std::time::Duration;

use folio_ledger::{CursorError, CursorInfo, ManagedLedger, Properties};

use crate::options::BacklogQuota;

/// Number of unread entries above which a dispatcher or replicator may pause writes.
pub(crate) const PAUSE_ABOVE: u64 = 8_192;
/// Maximum number of unread entries that counts as being at the tail.
pub(crate) const TAIL_ENTRIES: u64 = PAUSE_ABOVE / 4;
/// Time away from the tail after which a reader counts as catching up.
pub(crate) const TAILING_PERIOD: Duration = Duration::from_secs(1);

/// Name of the cursor that stores the deduplication snapshot. It is not a subscription.
pub(crate) const DEDUP_CURSOR: &str = folio_ledger::DEDUPLICATION_CURSOR;

/// The cursor property that holds a [`CursorKind`]. Such a cursor must not release rescued entries.
const KIND_PROPERTY: &str = folio_ledger::INTERNAL_CURSOR_PROPERTY;
/// The start of the name of every cursor that has a [`CursorKind`]. A subscription's name may start so too.
const NAME_PREFIX: &str = "folio.";
/// Maximum length of the descriptive part of a generated cursor name.
const MAX_LABEL_BYTES: usize = 300;

/// The purpose of a cursor that is not a subscription.
///
/// It is stored as a property, because a stored subscription can have any name.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CursorKind {
    /// Tracks what has been copied to one remote.
    Remote,
    /// Stores the source positions of the entries that were copied to this topic.
    Sources,
    /// Stores the part of the deduplication snapshot that does not fit in [`DEDUP_CURSOR`].
    Sequences,
    /// Retains the entries that are not compacted yet.
    Compaction,
    /// Stores the open transactions that publish to the topic, or aborted ones.
    Transactions,
}

impl CursorKind {
    const ALL: [Self; 5] =
        [Self::Remote, Self::Sources, Self::Sequences, Self::Compaction, Self::Transactions];

    /// The kinds that pass the entries on, so that they count as consumers for a server's default retention.
    pub(crate) const CONSUMING: &[&str] = &[Self::Remote.as_str(), Self::Compaction.as_str()];

    const fn as_str(self) -> &'static str {
        match self {
            Self::Remote => "remote",
            Self::Sources => "sources",
            Self::Sequences => "sequences",
            Self::Compaction => "compaction",
            Self::Transactions => "transactions",
        }
    }

    /// Returns the properties that mark a cursor as being of this kind.
    pub(crate) fn properties(self) -> Properties {
        Properties::from([(KIND_PROPERTY.to_owned(), self.as_str().to_owned())])
    }

    /// Returns `true` if `name` has the form that [`unused_name`](Self::unused_name) generates for this kind.
    fn matches_name(self, name: &str) -> bool {
        let label = name.strip_prefix(NAME_PREFIX).and_then(|name| name.strip_prefix(self.as_str()));
        label.is_some_and(|label| label.starts_with('.'))
    }

    /// Returns `true` if a cursor that is named for this kind, and has `properties`, is of this kind.
    ///
    /// A subscription has no kind at all, so an unknown kind under such a name is damage.
    pub(crate) fn matches(self, properties: &Properties) -> bool {
        let is_known = |stored: &str| Self::ALL.iter().any(|kind| kind.as_str() == stored);
        properties.get(KIND_PROPERTY).is_some_and(|stored| stored == self.as_str() || !is_known(stored))
    }

    /// Returns `true` if `cursor` is of this kind. If its stored kind is damaged, its name decides.
    pub(crate) fn is_kind_of(self, cursor: &CursorInfo) -> bool {
        cursor.properties.get(KIND_PROPERTY).is_some_and(|stored| stored == self.as_str())
            || self.matches_name(&cursor.name) && self.matches(&cursor.properties)
    }

    /// Returns `true` if `cursor` is of this kind, or is unreadable and has the name of one.
    pub(crate) fn may_be(self, cursor: &CursorInfo) -> bool {
        self.is_kind_of(cursor) || is_unreadable(cursor) && self.matches_name(&cursor.name)
    }

    /// Returns the durable cursors of this kind.
    pub(crate) fn cursors<T: Send + 'static>(self, ledger: &ManagedLedger<T>) -> Vec<CursorInfo> {
        ledger.cursors().into_iter().filter(|cursor| self.is_kind_of(cursor)).collect()
    }

    /// Returns an unused name for a new cursor of this kind, derived from `label`.
    ///
    /// Fails if an unreadable cursor has that name. It may be the cursor that the caller is looking for, and
    /// replacing it would skip or repeat entries.
    pub(crate) fn unused_name<T: Send + 'static>(
        self,
        ledger: &ManagedLedger<T>,
        label: &str,
    ) -> Result<String, CursorError> {
        let label: String =
            label.char_indices().take_while(|(index, _)| *index < MAX_LABEL_BYTES).map(|(_, c)| c).collect();
        let (base, cursors) = (format!("{NAME_PREFIX}{}.{label}", self.as_str()), ledger.cursors());
        let (mut name, mut suffix) = (base.clone(), 1);
        while let Some(cursor) = cursors.iter().find(|cursor| cursor.name == name) {
            if let Some(error) = cursor.error.as_ref().filter(|_| is_unreadable(cursor)) {
                return Err(error.clone());
            }
            suffix += 1;
            name = format!("{base}#{suffix}");
        }
        Ok(name)
    }
}

/// Returns `true` if the cursor's properties could not be decoded.
fn is_unreadable(cursor: &CursorInfo) -> bool {
    matches!(cursor.error, Some(CursorError::Damaged { .. } | CursorError::Version { .. }))
        && cursor.properties.is_empty()
}

/// Returns `true` if a cursor with `properties` has a [`CursorKind`].
pub(crate) fn has_kind(properties: &Properties) -> bool {
    properties.contains_key(KIND_PROPERTY)
}

/// Returns `true` if the broker uses the cursor `name` for something other than a subscription.
pub(crate) fn is_reserved<T: Send + 'static>(ledger: &ManagedLedger<T>, name: &str) -> bool {
    let is_taken = |cursor: &CursorInfo| cursor.name == name && has_kind(&cursor.properties);
    name == DEDUP_CURSOR || name.starts_with(NAME_PREFIX) && ledger.cursors().iter().any(is_taken)
}

/// Returns `true` if `cursor` belongs to a subscription.
pub(crate) fn is_subscription(cursor: &CursorInfo) -> bool {
    cursor.name != DEDUP_CURSOR && !has_kind(&cursor.properties)
}

/// Returns the durable cursors that belong to subscriptions.
pub(crate) fn subscription_cursors<T: Send + 'static>(
    ledger: &ManagedLedger<T>,
) -> impl Iterator<Item = CursorInfo> {
    ledger.cursors().into_iter().filter(is_subscription)
}

/// Returns `true` if the payload bytes from the cursor's first unacknowledged entry on exceed `quota`.
pub(crate) fn exceeds<T: Send + 'static>(
    ledger: &ManagedLedger<T>,
    cursor: &CursorInfo,
    quota: BacklogQuota,
) -> bool {
    ledger.bytes_from(cursor.mark_deleted) > quota.bytes
}

/// Returns the payload bytes from the oldest unacknowledged entry of any subscription on.
pub(crate) fn largest_backlog<T: Send + 'static>(ledger: &ManagedLedger<T>) -> u64 {
    let oldest = subscription_cursors(ledger).map(|cursor| cursor.mark_deleted).min();
    oldest.map_or(0, |oldest| ledger.bytes_from(oldest))
}

/// Logs a warning for each subscription that exceeds `quota`.
pub(crate) fn log_over_quota<T: Send + 'static>(ledger: &ManagedLedger<T>, quota: BacklogQuota) {
    for cursor in subscription_cursors(ledger).filter(|cursor| exceeds(ledger, cursor, quota)) {
        tracing::warn!(
            topic = ledger.name(),
            subscription = cursor.name,
            backlog_bytes = ledger.bytes_from(cursor.mark_deleted),
            quota_bytes = quota.bytes,
            policy = ?quota.then,
            "backlog quota exceeded"
        );
    }
}
