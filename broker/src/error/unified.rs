//! The error type of the async API.

use std::fmt;
use std::sync::Arc;

use folio_ledger::{
    AppendError, CursorError, LedgerError, LedgerOpenError, MAX_NAME_BYTES, ParsePositionError, ReadError,
    ScanError, Unanswered,
};

use super::{
    AckError, CloseReason, OptionsError, ProducerError, PublishError, RemoteError, ReplicationError,
    SubscribeError, TopicError,
};

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The topic or subscription does not exist.
    NotFound,
    /// The directory, topic, subscription or producer name is in use.
    InUse,
    /// A name, setting or message is invalid or too large.
    InvalidInput,
    /// The backlog quota, the memory budget, or a limit on producers or transactions is reached.
    LimitExceeded,
    /// The topic is terminated, or a reader has reached the end at which it stops.
    Terminated,
    /// The broker, producer or consumer is closed, or the topic or subscription was deleted.
    Closed,
    /// The store failed, is full or is damaged.
    Storage,
    /// The request was interrupted, for example by a seek, an unload or a timeout.
    Interrupted,
    /// The topic belongs to another broker that shares the stores, or is moving to one.
    NotOwned,
    /// The transaction never existed, or ended more than two minutes ago.
    TransactionNotFound,
    /// The transaction has been committed or aborted, or has timed out.
    TransactionEnded,
    /// A transaction cannot acknowledge a message, because it is acknowledged or another transaction holds it.
    TransactionConflict,
}

/// An error that names the topic and subscription where it occurred.
///
/// The message includes the cause, which [`downcast_ref`](Self::downcast_ref) returns with its own type. The
/// errors of the broker's other operations convert into this one with `?`.
///
/// ```
/// use folio_broker::{Broker, ErrorKind, wait};
///
/// let broker = Broker::in_memory()?;
/// let error = wait(broker.delete_topic("orders")).unwrap_err();
/// assert_eq!((error.kind(), error.topic()), (ErrorKind::NotFound, Some("orders")));
/// assert_eq!(error.to_string(), r#"topic "orders": it does not exist"#);
/// # Ok::<(), folio_broker::Error>(())
/// ```
#[derive(Clone)]
pub struct Error(Box<Details>);

#[derive(Clone)]
struct Details {
    kind: ErrorKind,
    is_retryable: bool,
    topic: Option<String>,
    subscription: Option<String>,
    cause: Arc<dyn Cause>,
}

/// An error that can be wrapped in an [`Error`].
pub(crate) trait Cause: std::error::Error + Send + Sync + 'static {
    /// Returns the error's kind, and whether it is retryable.
    fn classify(&self) -> (ErrorKind, bool);

    /// Returns the public error that this one wraps, if its own type is private.
    fn public_cause(&self) -> Option<&(dyn std::error::Error + 'static)> {
        None
    }
}

impl Error {
    pub(crate) fn new(cause: impl Cause) -> Self {
        let (kind, is_retryable) = cause.classify();
        Self(Box::new(Details {
            kind,
            is_retryable,
            topic: None,
            subscription: None,
            cause: Arc::new(cause),
        }))
    }

    /// Returns a function that wraps an error of `topic`.
    pub(crate) fn of_topic<C: Cause>(topic: &str) -> impl FnOnce(C) -> Self {
        move |cause| {
            let mut error = Self::new(cause);
            error.0.topic = Some(topic.to_owned());
            error
        }
    }

    /// Returns a function that wraps an error of a subscription, or of a reader if `subscription` is empty.
    pub(crate) fn of_subscription<C: Cause>(topic: &str, subscription: &str) -> impl FnOnce(C) -> Self {
        move |cause| {
            let mut error = Self::of_topic(topic)(cause);
            error.0.subscription = (!subscription.is_empty()).then(|| subscription.to_owned());
            error
        }
    }

    /// Returns the category of the error.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns the topic that the error concerns, if any.
    pub fn topic(&self) -> Option<&str> {
        self.0.topic.as_deref()
    }

    /// Returns the subscription that the error concerns, if any.
    pub fn subscription(&self) -> Option<&str> {
        self.0.subscription.as_deref()
    }

    /// Returns `true` if the operation may succeed later, possibly on a new producer or consumer.
    pub fn is_retryable(&self) -> bool {
        self.0.is_retryable
    }

    /// Returns the cause if it is an `E`. Match on that to get the errors that it wraps in turn.
    ///
    /// A send to a producer that has stopped has the error that stopped it as its cause.
    ///
    /// ```
    /// use folio_broker::ledger::LedgerOpenError;
    /// use folio_broker::{Broker, TopicError, wait};
    ///
    /// let error = wait(Broker::in_memory()?.existing_topic("orders")).unwrap_err();
    /// assert_eq!(error.downcast_ref(), Some(&TopicError::Open(LedgerOpenError::NotFound)));
    /// # Ok::<(), folio_broker::Error>(())
    /// ```
    pub fn downcast_ref<E: std::error::Error + 'static>(&self) -> Option<&E> {
        self.0.cause.public_cause().unwrap_or(self.cause()).downcast_ref()
    }

    pub(crate) fn cause(&self) -> &(dyn std::error::Error + 'static) {
        &*self.0.cause
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A name that was rejected for its length can be arbitrarily long.
        let shortened = |name: &str| name.chars().take(MAX_NAME_BYTES).collect::<String>();
        match (self.topic().map(shortened), self.subscription().map(shortened)) {
            (Some(topic), Some(subscription)) => {
                write!(f, "topic {topic:?}, subscription {subscription:?}: ")?;
            }
            (Some(topic), None) => write!(f, "topic {topic:?}: ")?,
            (None, _) => {}
        }
        // The causes speak of ledgers and cursors.
        if self.kind() == ErrorKind::NotFound && self.topic().is_some() {
            f.write_str("it does not exist")
        } else {
            fmt::Display::fmt(self.cause(), f)
        }
    }
}

impl Unanswered for Error {
    fn unanswered() -> Self {
        TopicError::unanswered().into()
    }
}

impl fmt::Debug for Error {
    /// Includes the message, because this is what `main` and `unwrap` print.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}({self})", self.kind())
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.cause.source()
    }
}

macro_rules! convert {
    ($($cause:ty),*) => {$(
        impl From<$cause> for Error {
            fn from(cause: $cause) -> Self {
                Self::new(cause)
            }
        }
    )*};
}

convert!(
    AckError,
    AppendError,
    CursorError,
    LedgerError,
    LedgerOpenError,
    OptionsError,
    ParsePositionError,
    ProducerError,
    PublishError,
    ReadError,
    RemoteError,
    ReplicationError,
    ScanError,
    SubscribeError,
    TopicError
);

impl CloseReason {
    pub(crate) fn kind(self) -> ErrorKind {
        match self {
            Self::ByOwner | Self::Replaced | Self::Fenced | Self::Deleted => ErrorKind::Closed,
            Self::NotStored => ErrorKind::Storage,
            Self::Unloaded | Self::Moved => ErrorKind::Interrupted,
            Self::Terminated => ErrorKind::Terminated,
            Self::Quota => ErrorKind::LimitExceeded,
        }
    }
}

fn cursor_kind(error: &CursorError) -> ErrorKind {
    match error {
        CursorError::NotFound => ErrorKind::NotFound,
        CursorError::AlreadyOpen => ErrorKind::InUse,
        CursorError::Name { .. } | CursorError::NoSuchEntry(_) | CursorError::TooLarge { .. } => {
            ErrorKind::InvalidInput
        }
        CursorError::Resetting => ErrorKind::Interrupted,
        CursorError::Deleted => ErrorKind::Closed,
        CursorError::Ledger(error) => error.classify().0,
        _ => ErrorKind::Storage,
    }
}

impl Cause for CursorError {
    fn classify(&self) -> (ErrorKind, bool) {
        (cursor_kind(self), self.is_retryable())
    }
}

impl Cause for AppendError {
    fn classify(&self) -> (ErrorKind, bool) {
        let kind = match self {
            Self::Closed | Self::Fenced => ErrorKind::Closed,
            Self::Terminated => ErrorKind::Terminated,
            Self::TooLarge { .. } => ErrorKind::InvalidInput,
            Self::Rejected(_) => ErrorKind::Interrupted,
            _ => ErrorKind::Storage,
        };
        (kind, self.is_retryable())
    }
}

impl Cause for ReadError {
    fn classify(&self) -> (ErrorKind, bool) {
        let kind = match self {
            Self::Closed | Self::Fenced => ErrorKind::Closed,
            Self::Rejected(_) | Self::TimedOut => ErrorKind::Interrupted,
            Self::Busy(_) => ErrorKind::LimitExceeded,
            Self::AlreadyWaiting => ErrorKind::InUse,
            _ => ErrorKind::Storage,
        };
        (kind, self.is_retryable())
    }
}

impl Cause for ScanError {
    fn classify(&self) -> (ErrorKind, bool) {
        self.error.as_ref().map_or((ErrorKind::Interrupted, false), Cause::classify)
    }
}

impl Cause for RemoteError {
    fn classify(&self) -> (ErrorKind, bool) {
        (ErrorKind::Interrupted, self.is_retryable())
    }
}

impl Cause for ReplicationError {
    fn classify(&self) -> (ErrorKind, bool) {
        let kind = match self {
            Self::RawTopic | Self::InvalidOption { .. } | Self::UnknownCluster(_) => ErrorKind::InvalidInput,
            Self::NotFound(_) => ErrorKind::NotFound,
            Self::Closed(reason) => reason.kind(),
            Self::Cursor(error) => cursor_kind(error),
            Self::Read(error) => error.classify().0,
            Self::Remote(_) | Self::Diverged | Self::Interrupted(_) | Self::Unanswered => {
                ErrorKind::Interrupted
            }
        };
        (kind, self.is_retryable())
    }
}

impl Cause for LedgerError {
    fn classify(&self) -> (ErrorKind, bool) {
        let kind = match self {
            Self::Closed | Self::Fenced | Self::Unanswered => ErrorKind::Closed,
            Self::Terminated => ErrorKind::Terminated,
            _ => ErrorKind::Storage,
        };
        (kind, self.is_retryable())
    }
}

impl Cause for LedgerOpenError {
    fn classify(&self) -> (ErrorKind, bool) {
        let kind = match self {
            Self::NotFound => ErrorKind::NotFound,
            Self::Name { .. } | Self::Config(_) => ErrorKind::InvalidInput,
            Self::AlreadyOpen | Self::Contended => ErrorKind::InUse,
            Self::Shut | Self::Unanswered => ErrorKind::Closed,
            _ => ErrorKind::Storage,
        };
        (kind, self.is_retryable())
    }
}

impl Cause for TopicError {
    fn classify(&self) -> (ErrorKind, bool) {
        let kind = match self {
            Self::Open(error) => error.classify().0,
            Self::Ledger(error) => error.classify().0,
            Self::Deduplication(_) | Self::Cursor(_) | Self::Transactions => ErrorKind::Storage,
            Self::InUse => ErrorKind::InUse,
            Self::NotOwned => ErrorKind::NotOwned,
            Self::Shut => ErrorKind::Closed,
            Self::Unanswered => ErrorKind::Interrupted,
        };
        (kind, self.is_retryable())
    }
}

impl Cause for SubscribeError {
    fn classify(&self) -> (ErrorKind, bool) {
        let kind = match self {
            Self::Hashes | Self::RetryDelays | Self::RawTopic | Self::NotCompactable => {
                ErrorKind::InvalidInput
            }
            Self::Busy | Self::OtherKind => ErrorKind::InUse,
            Self::MemoryBudget { .. } => ErrorKind::LimitExceeded,
            Self::Moving | Self::Unanswered => ErrorKind::Interrupted,
            Self::Closed(reason) => reason.kind(),
            Self::Cursor(error) => cursor_kind(error),
        };
        (kind, self.is_retryable())
    }
}

impl Cause for ProducerError {
    fn classify(&self) -> (ErrorKind, bool) {
        let kind = match self {
            Self::Busy => ErrorKind::InUse,
            Self::Fenced => ErrorKind::Closed,
            Self::Name { .. } => ErrorKind::InvalidInput,
            Self::TooMany | Self::MemoryBudget { .. } => ErrorKind::LimitExceeded,
            Self::Closed(reason) => reason.kind(),
            Self::Storage(_) => ErrorKind::Storage,
            Self::Unanswered => ErrorKind::Interrupted,
        };
        (kind, self.is_retryable())
    }
}

impl Cause for PublishError {
    fn classify(&self) -> (ErrorKind, bool) {
        let kind = match self {
            Self::Closed(reason) => reason.kind(),
            Self::TooLarge { .. } | Self::DelayedTooLong { .. } | Self::LastNumber => ErrorKind::InvalidInput,
            Self::Unknown => ErrorKind::Interrupted,
            Self::NotStored(_) => ErrorKind::Storage,
        };
        (kind, self.is_retryable())
    }
}

impl Cause for AckError {
    fn classify(&self) -> (ErrorKind, bool) {
        let kind = match self {
            Self::Closed => ErrorKind::Closed,
            Self::Moved | Self::AmbiguousIndexes => ErrorKind::Interrupted,
            Self::Shared | Self::OtherSubscription => ErrorKind::InvalidInput,
            Self::Cursor(error) => cursor_kind(error),
        };
        (kind, self.is_retryable())
    }
}

impl Cause for OptionsError {
    fn classify(&self) -> (ErrorKind, bool) {
        (ErrorKind::InvalidInput, false)
    }
}

impl Cause for ParsePositionError {
    fn classify(&self) -> (ErrorKind, bool) {
        (ErrorKind::InvalidInput, false)
    }
}

#[cfg(not(any(loom, shuttle)))]
convert!(folio_ledger::BackupError, folio_ledger::StartError);

#[cfg(not(any(loom, shuttle)))]
impl Cause for folio_ledger::BackupError {
    fn classify(&self) -> (ErrorKind, bool) {
        match self {
            Self::Unsupported | Self::Destination { .. } => (ErrorKind::InvalidInput, false),
            Self::InProgress => (ErrorKind::InUse, true),
            _ => (ErrorKind::Storage, false),
        }
    }
}

#[cfg(not(any(loom, shuttle)))]
impl Cause for folio_ledger::StartError {
    fn classify(&self) -> (ErrorKind, bool) {
        use folio_ledger::storage::OpenError;

        match self {
            Self::Store(OpenError::Locked { .. }) => (ErrorKind::InUse, true),
            Self::Store(OpenError::Options(_) | OpenError::NotAStore { .. } | OpenError::Backup { .. }) => {
                (ErrorKind::InvalidInput, false)
            }
            Self::Store(_) => (ErrorKind::Storage, false),
            Self::Threads(error) if error.kind() != std::io::ErrorKind::InvalidInput => {
                (ErrorKind::LimitExceeded, true)
            }
            _ => (ErrorKind::InvalidInput, false),
        }
    }
}
