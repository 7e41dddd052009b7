//! The data in every fixture store. Existing archives depend on these values: do not change them.

use folio_broker::client::Outgoing;
use folio_broker::{KeyShared, SubscriptionType};
use folio_ledger::Properties;

/// A topic that spans several ledgers and segments, with one subscription of each type.
pub(crate) const ORDERS: &str = "orders";
pub(crate) const PRODUCER: &str = "shop";
pub(crate) const ORDER_COUNT: u64 = 200;
/// Sends the first orders. They are trimmed, so only the deduplication snapshot has its sequence ID.
pub(crate) const EARLY_PRODUCER: &str = "import";
pub(crate) const EARLY_ORDER_COUNT: u64 = 10;
pub(crate) const ENTRIES_PER_LEDGER: u64 = 30;
/// The number of ledgers of [`ORDERS`] that every subscription has acknowledged in full.
pub(crate) const TRIMMED_LEDGERS: u64 = 2;

/// A terminated topic with one partly acknowledged batch from an exclusive producer.
pub(crate) const BATCHES: &str = "batches";
pub(crate) const BATCH_SIZE: u32 = 70;
/// A cursor of [`BATCHES`] whose state does not fit into one metadata value.
pub(crate) const LARGE_CURSOR: &str = "large";

/// A subscription and the messages it has acknowledged.
pub(crate) struct Acks {
    pub(crate) subscription: &'static str,
    pub(crate) kind: SubscriptionType,
    /// All sequence IDs below this one are acknowledged.
    prefix: u64,
    /// So are all multiples of this number, which leaves holes.
    stride: u64,
}

impl Acks {
    pub(crate) fn contains(&self, sequence: u64) -> bool {
        sequence < self.prefix || sequence.is_multiple_of(self.stride)
    }

    /// Returns the unacknowledged sequence IDs below `end`.
    pub(crate) fn unacked(&self, end: u64) -> Vec<u64> {
        (0..end).filter(|sequence| !self.contains(*sequence)).collect()
    }
}

pub(crate) const BATCH_ACKS: Acks =
    Acks { subscription: "partial", kind: SubscriptionType::Shared, prefix: 5, stride: 3 };

pub(crate) fn order_acks() -> [Acks; 4] {
    [
        Acks { subscription: "exclusive", kind: SubscriptionType::Exclusive, prefix: 70, stride: 2 },
        Acks { subscription: "failover", kind: SubscriptionType::Failover, prefix: 90, stride: 7 },
        Acks {
            subscription: "key-shared",
            kind: SubscriptionType::KeyShared(KeyShared::default()),
            prefix: 65,
            stride: 3,
        },
        Acks { subscription: "shared", kind: SubscriptionType::Shared, prefix: 130, stride: 5 },
    ]
}

pub(crate) fn order(sequence: u64) -> Outgoing {
    let payload = format!("order {sequence};").repeat(usize::try_from(sequence % 80).unwrap());
    Outgoing { number: Some(sequence), ..Outgoing::new(payload).keyed(format!("customer {}", sequence % 9)) }
}

pub(crate) fn properties() -> Properties {
    [("region".to_owned(), "Zürich".to_owned())].into()
}

/// Returns the ack set of [`LARGE_CURSOR`].
pub(crate) fn large_ack_set() -> Vec<u64> {
    (0..10_000).map(|word| u64::MAX - word % 7).collect()
}
