//! Errors and close reasons.

use std::fmt;
use std::time::Duration;

use folio_ledger::{
    AppendError, CacheOptionsError, ConfigError, CursorError, LedgerError, LedgerOpenError, ScanError,
    Unanswered,
};

/// How long the name of a producer may be.
pub const MAX_PRODUCER_NAME_BYTES: usize = 200;

/// Why a producer or a topic takes nothing any more, or a consumer gets nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(u8)]
pub enum CloseReason {
    /// By whoever had it.
    ByOwner,
    /// A message of the topic was not stored. Make the producer again, and publish what was not told to be stored, in the same order.
    NotStored,
    /// Another one has taken its name, or the topic for itself.
    Replaced,
    /// The topic is closed. It can be opened again.
    Unloaded,
    /// The topic has another owner.
    Fenced,
    /// The topic has an end.
    Terminated,
    /// The topic, or the subscription, is deleted.
    Deleted,
    /// The subscription goes to another place: the consumer may come again.
    Moved,
    /// A subscription has [more to read](crate::BacklogQuota) than it may.
    Quota,
}

impl CloseReason {
    pub(crate) const ALL: [Self; 9] = [
        Self::ByOwner,
        Self::NotStored,
        Self::Replaced,
        Self::Unloaded,
        Self::Fenced,
        Self::Terminated,
        Self::Deleted,
        Self::Moved,
        Self::Quota,
    ];
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ByOwner => "closed by its owner",
            Self::NotStored => "closed, since a message of the topic was not stored",
            Self::Replaced => "closed, since another one has taken its place",
            Self::Unloaded => "the topic is closed",
            Self::Fenced => "the topic has another owner",
            Self::Terminated => "the topic has an end",
            Self::Deleted => "the topic or the subscription is deleted",
            Self::Quota => "a subscription has more to read than it may",
            Self::Moved => "closed, since the subscription goes to another place",
        })
    }
}

/// Why there is no producer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProducerError {
    /// There is one of this name already, or one that has the topic for itself, or others where this one wants it for itself.
    Busy,
    /// Somebody has had the topic for himself since this producer did.
    Fenced,
    /// A name has at most so many bytes.
    Name {
        /// How many this one has.
        bytes: usize,
    },
    /// The topic remembers as many producers for deduplication as it can. Others may come when some of them have been away for long.
    TooMany,
    /// The topic takes nothing any more.
    Closed(CloseReason),
    /// What the topic keeps of its producers could not be written, in words.
    Storage(String),
    /// The topic is gone, or its threads are.
    Unanswered,
}

impl fmt::Display for ProducerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy => f.write_str("the topic has a producer that this one cannot be beside"),
            Self::Fenced => f.write_str("another producer has had the topic for itself since"),
            Self::Name { bytes } => {
                write!(f, "a producer's name has at most {MAX_PRODUCER_NAME_BYTES} bytes, not {bytes}")
            }
            Self::TooMany => f.write_str("the topic remembers as many producers as it can"),
            Self::Closed(why) => why.fmt(f),
            Self::Storage(why) => write!(f, "the topic could not note its producer: {why}"),
            Self::Unanswered => f.write_str("the topic is gone"),
        }
    }
}

impl std::error::Error for ProducerError {}

impl Unanswered for ProducerError {
    fn unanswered() -> Self {
        Self::Unanswered
    }
}

/// Why a message is not in the topic, or not known to be.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PublishError {
    /// The producer takes nothing any more.
    Closed(CloseReason),
    /// It is larger than the topic takes. The producer goes on.
    TooLarge {
        /// How many bytes it has.
        bytes: usize,
        /// How many it may have.
        most: usize,
    },
    /// It is not to be delivered for [longer](crate::TopicOptions::max_delay) than the topic keeps it back. The producer goes on.
    DelayedTooLong {
        /// For how long it may be.
        most: Duration,
    },
    /// Its number is not below `u64::MAX - 1`, as it is to be where the topic looks for duplicates. The producer goes on.
    LastNumber,
    /// One of the same number is on its way: publish it again when that was told.
    Unknown,
    /// It was not stored, as far as is known. The producer is [closed](ProducerListener::closed), and so are the topic's others.
    NotStored(AppendError),
}

impl fmt::Display for PublishError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed(why) => write!(f, "not published: {why}"),
            Self::TooLarge { bytes, most } => {
                write!(f, "a message has at most {most} bytes here, not {bytes}")
            }
            Self::DelayedTooLong { most } => {
                write!(f, "a message is delayed for at most {} s here", most.as_secs_f64())
            }
            Self::LastNumber => f.write_str("a message's number is to be below 2^64 - 2 here"),
            Self::Unknown => f.write_str("a message of the same number is on its way"),
            Self::NotStored(error) => write!(f, "not published: {error}"),
        }
    }
}

impl std::error::Error for PublishError {}

/// Why there is no subscription, or a consumer did not join it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SubscribeError {
    /// The consumer names no [hashes](crate::ConsumerOptions::hashes) where each has its own, or some that are another one's.
    Hashes,
    /// Reads that failed would be repeated at once, or sooner each time.
    RetryDelays,
    /// Others use it: it has as many consumers as it may have, or was to be deleted while it has some.
    Busy,
    /// It has consumers of another kind.
    OtherKind,
    /// It is being moved to another position. Try again.
    Moving,
    /// Nothing comes any more.
    Closed(CloseReason),
    /// What is kept of it could not be had.
    Cursor(CursorError),
    /// The topic is gone, or its threads are.
    Unanswered,
}

impl fmt::Display for SubscribeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hashes => f.write_str("each consumer names hashes that are no other one's"),
            Self::RetryDelays => {
                f.write_str("a read is repeated after some time, the longest not below the first")
            }
            Self::Busy => f.write_str("the subscription is in use by other consumers"),
            Self::OtherKind => f.write_str("the subscription has consumers of another kind"),
            Self::Moving => f.write_str("the subscription is being moved to another position: try again"),
            Self::Closed(why) => why.fmt(f),
            Self::Cursor(error) => write!(f, "the subscription's cursor failed: {error}"),
            Self::Unanswered => f.write_str("the topic is gone"),
        }
    }
}

impl std::error::Error for SubscribeError {}

impl Unanswered for SubscribeError {
    fn unanswered() -> Self {
        Self::Unanswered
    }
}

/// Why nothing was acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AckError {
    /// The consumer has left, or is closed: what it had not acknowledged comes again.
    Closed,
    /// The subscription has gone to another place since the message was received, which comes again if it is behind that.
    Moved,
    /// Messages are shared out: what comes before one is not this consumer's alone.
    Shared,
    /// The subscription's cursor did not take it.
    Cursor(CursorError),
}

impl fmt::Display for AckError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => f.write_str("the consumer is closed"),
            Self::Moved => f.write_str("the subscription has gone to another place since"),
            Self::Shared => f.write_str("messages that are shared out are acknowledged one by one"),
            Self::Cursor(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for AckError {}

/// Why a topic did not do what it was asked.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TopicError {
    /// Its ledger was not opened.
    Open(LedgerOpenError),
    /// It could not be read which messages are there. It is not open, since it might take one twice.
    Deduplication(ScanError),
    /// Its ledger did not do its part.
    Ledger(LedgerError),
    /// What is kept of a reader could not be had.
    Cursor(CursorError),
    /// Somebody publishes to it, or reads from it.
    InUse,
    /// The broker is shut.
    Shut,
    /// The topic is gone, or its threads are.
    Unanswered,
}

impl TopicError {
    /// Whether it would be the same again, however often it is tried.
    pub(crate) fn is_final(&self) -> bool {
        match self {
            Self::Shut => true,
            Self::Open(error) => matches!(
                error,
                LedgerOpenError::Name { .. }
                    | LedgerOpenError::Config(_)
                    | LedgerOpenError::NotFound
                    | LedgerOpenError::Shut
                    | LedgerOpenError::Damaged
                    | LedgerOpenError::Mismatch(_)
                    | LedgerOpenError::Version { .. }
            ),
            Self::Cursor(error) => matches!(error, CursorError::Damaged { .. }),
            _ => false,
        }
    }
}

impl fmt::Display for TopicError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open(error) => write!(f, "the topic could not be opened: {error}"),
            Self::Deduplication(error) => {
                write!(f, "it could not be read which messages the topic has: {error}")
            }
            Self::Ledger(error) => error.fmt(f),
            Self::Cursor(error) => error.fmt(f),
            Self::InUse => f.write_str("the topic is in use"),
            Self::Shut => f.write_str("the broker is shut"),
            Self::Unanswered => f.write_str("the topic is gone"),
        }
    }
}

impl std::error::Error for TopicError {}

impl Unanswered for TopicError {
    fn unanswered() -> Self {
        Self::Unanswered
    }
}

/// Which settings cannot be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OptionsError {
    /// One of the ledger's.
    Ledger(ConfigError),
    /// One of the cache's.
    Cache(CacheOptionsError),
    /// A limit that lets nothing through.
    Nothing,
    /// Something that has to know what the payloads are, where they are anything.
    RawContents,
    /// One that does not change as long as the broker is there, by its name.
    Fixed(&'static str),
}

impl fmt::Display for OptionsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ledger(error) => error.fmt(f),
            Self::Cache(error) => error.fmt(f),
            Self::Nothing => f.write_str("max_message_bytes, max_pending_messages, max_producers and max_names are not 0"),
            Self::RawContents => f.write_str(
                "deduplication, message_ttl and max_delay need entries: of raw contents it is not known who published them, and when",
            ),
            Self::Fixed(name) => write!(f, "{name} does not change while the broker is there"),
        }
    }
}

impl std::error::Error for OptionsError {}
