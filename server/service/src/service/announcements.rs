//! Remembers which transactions may have messages in the unlabelled batches of a topic's producers.
//!
//! Some clients put a transaction's message into a batch that has no label. Its only trace is that the client
//! *announces* the topic to the coordinator beforehand, possibly on another connection or broker. The coordinator
//! passes the announcement to the topic's owner before it responds, so the owner has it when the batch arrives.
//!
//! The protocol does not identify a client. A transaction therefore belongs to the connections and the producers that
//! have announced it or sent in it. Until one of each is known, the announcement is *unexplained*, and concerns
//! every producer that could be its client's. A restart loses the connections, until a known producer returns.
//!
//! An announcement lasts until the client ends its transaction. If the transaction ends in another way, the client
//! does not know, and can add messages until the timeout. The topic stores such an *abandoned* transaction for its next
//! owner. A batch that is older than [`LINGER`] can have outlasted its announcement.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use folio_broker::Topic;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// How long an announcement outlasts the timeout of a transaction that its client has not ended.
pub const LINGER: Duration = Duration::from_secs(60);
/// The number of announcements that a topic keeps, which is twice its limit of open transactions.
const MAX_PER_TOPIC: usize = 2_000;
/// How long a batch waits for an announcement to be explained.
const PATIENCE: Duration = Duration::from_secs(2);

/// What is known of the client of a transaction.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Origin {
    /// The client's version, or `None` if the transaction has joined the topic before that was opened.
    pub version: Option<String>,
    pub connections: BTreeSet<SocketAddr>,
    /// The names of the client's producers on the topic.
    pub producers: BTreeSet<String>,
}

impl Origin {
    fn is_known(&self) -> bool {
        !self.producers.is_empty() && !self.connections.is_empty()
    }
}

/// A producer whose unlabelled batch is in question. See [`unique_id`](super::Service::unique_id) for tickets.
pub struct Sender<'a> {
    pub topic: &'a Topic,
    pub name: &'a str,
    pub version: &'a str,
    pub connection: SocketAddr,
    /// The ticket of the producer's creation, or 0 if it has reconnected.
    pub created: u64,
    /// Whether the client can have transactions at all.
    pub may_transact: bool,
    /// Whether the client is known to have transactions.
    pub does_transact: bool,
}

/// The transactions that may have messages in a batch.
#[derive(Default)]
pub struct Suspects {
    /// The transactions that the batch must be refused for.
    pub confirmed: Vec<u64>,
    /// The transactions whose announcements may yet be [explained](Announcements::await_explanation).
    pub unexplained: Vec<u64>,
}

struct Announcement {
    origin: Origin,
    /// The ticket of the client's request, or 0 if this broker has not seen it.
    announced: u64,
    /// The ticket at which the transaction was found to have ended.
    ended: Option<u64>,
    /// Whether a batch has waited in vain for an explanation.
    is_overdue: bool,
    /// The producers that have [failed their messages](Announcements::excuse) since the announcement.
    excused: BTreeSet<String>,
    expiry: Instant,
}

#[derive(Default)]
struct State {
    /// By the stored name of the topic, and the transaction's ID.
    topics: BTreeMap<String, BTreeMap<u64, Announcement>>,
    /// The number of topics at which the expired announcements of all topics are next removed.
    sweep_at: usize,
}

impl State {
    fn get(&self, topic: &str, id: u64) -> Option<&Announcement> {
        self.topics.get(topic)?.get(&id)
    }

    fn get_mut(&mut self, topic: &str, id: u64) -> Option<&mut Announcement> {
        self.topics.get_mut(topic)?.get_mut(&id)
    }

    fn sweep(&mut self, now: Instant) {
        self.topics.retain(|_, announcements| {
            announcements.retain(|_, announcement| announcement.expiry > now);
            !announcements.is_empty()
        });
        self.sweep_at = 2 * self.topics.len();
    }
}

/// The announcements for the topics that this broker owns.
#[derive(Default)]
pub struct Announcements(watch::Sender<State>);

impl Announcements {
    /// Adds `origin` to what is known of the transaction `id`, which stays open for at most `time_left`.
    pub fn record(&self, topic: &Topic, id: u64, origin: Origin, announced: u64, time_left: Duration) {
        let now = Instant::now();
        let expiry = now.checked_add(time_left.saturating_add(LINGER)).unwrap_or(now + LINGER);

        self.0.send_modify(|state| {
            if state.topics.len() >= state.sweep_at {
                state.sweep(now);
            }

            let announcements = state.topics.entry(topic.name().to_owned()).or_default();
            let known = announcements.entry(id).or_insert_with(|| Announcement {
                origin: Origin { version: origin.version, ..Origin::default() },
                announced,
                ended: None,
                is_overdue: false,
                excused: BTreeSet::new(),
                expiry,
            });
            known.origin.connections.extend(origin.connections);
            known.origin.producers.extend(origin.producers);
        });
    }

    /// Adds `connection` to the announcements that name its producer `name`.
    pub fn record_return(&self, topic: &Topic, name: &str, connection: SocketAddr) {
        self.0.send_if_modified(|state| {
            let announcements = state.topics.get_mut(topic.name()).into_iter().flat_map(BTreeMap::values_mut);

            let mut has_changed = false;
            for announcement in announcements.filter(|known| known.origin.producers.contains(name)) {
                has_changed |= announcement.origin.connections.insert(connection);
            }
            has_changed
        });
    }

    /// Notes that the pending messages of the producer `name` are failing.
    ///
    /// If one of the transactions `ids` was announced for one of them, its client can add no further message.
    pub fn excuse(&self, topic: &Topic, ids: &[u64], name: &str) {
        self.0.send_modify(|state| {
            for id in ids {
                if let Some(announcement) = state.get_mut(topic.name(), *id) {
                    announcement.excused.insert(name.to_owned());
                }
            }
        });
    }

    /// Forgets the transaction `id`, because its client has ended it.
    pub fn withdraw(&self, topic: &str, id: u64) {
        self.0.send_if_modified(|state| {
            let Some(announcements) = state.topics.get_mut(topic) else { return false };
            announcements.remove(&id);
            if announcements.is_empty() {
                state.topics.remove(topic);
            }
            true
        });
    }

    /// Marks the transactions of `topic` that have ended by `ticket`, and removes its expired announcements.
    ///
    /// If too many are left, the oldest ended ones go too.
    pub fn refresh(&self, topic: &Topic, ticket: u64) {
        self.0.send_if_modified(|state| {
            let Some(announcements) = state.topics.get_mut(topic.name()) else { return false };
            let now = Instant::now();

            // Under the lock, because a transaction is recorded after it has joined the topic.
            let open = topic.transactions().open;
            let mut excess = announcements.len().saturating_sub(MAX_PER_TOPIC);
            announcements.retain(|id, announcement| {
                if announcement.ended.is_none() && !open.contains_key(id) {
                    announcement.ended = Some(ticket);
                }

                let is_kept = announcement.expiry > now && (excess == 0 || announcement.ended.is_none());
                excess = excess.saturating_sub(usize::from(!is_kept));
                is_kept
            });

            if announcements.is_empty() {
                state.topics.remove(topic.name());
            }
            true
        });
    }

    /// Returns the ticket of the announcement of `id`, which is 0 if only its messages or its join are known.
    pub fn announced(&self, topic: &Topic, id: u64) -> Option<u64> {
        self.0.borrow().get(topic.name(), id).map(|announcement| announcement.announced)
    }

    /// Returns a view for one producer, which takes no lock while nothing is announced or changes.
    pub fn watch(&self) -> Watch {
        Watch { changes: self.0.subscribe(), has_announcements: true }
    }

    /// Waits until the announcements of the transactions `ids` are explained, or else marks them as overdue.
    pub async fn await_explanation(&self, topic: &str, ids: &[u64]) {
        let is_settled =
            |announcement: &Announcement| announcement.is_overdue || announcement.origin.is_known();
        let mut changes = self.0.subscribe();
        let settled =
            changes.wait_for(|state| ids.iter().all(|id| state.get(topic, *id).is_none_or(is_settled)));
        if timeout(PATIENCE, settled).await.is_ok() {
            return;
        }

        self.0.send_modify(|state| {
            for id in ids {
                if let Some(announcement) = state.get_mut(topic, *id) {
                    announcement.is_overdue = true;
                }
            }
        });
    }
}

/// One producer's view of the [`Announcements`].
pub struct Watch {
    changes: watch::Receiver<State>,
    /// Whether the producer's topic had announcements at the last look.
    has_announcements: bool,
}

impl Watch {
    /// Returns the transactions that may have messages in a batch of `sender` that arrived at the ticket `arrival`.
    pub fn suspects(&mut self, sender: &Sender<'_>, arrival: u64) -> Suspects {
        let mut suspects = Suspects::default();
        if !self.has_announcements && !self.changes.has_changed().unwrap_or(false) {
            return suspects;
        }

        let state = self.changes.borrow_and_update();
        let announcements = state.topics.get(sender.topic.name());
        self.has_announcements = announcements.is_some();

        for (id, announcement) in announcements.into_iter().flatten() {
            let Announcement { origin, announced, ended, is_overdue, excused, expiry } = announcement;
            if *announced > arrival || ended.is_some_and(|ended| ended < sender.created) {
                continue;
            }

            let is_own =
                origin.connections.contains(&sender.connection) || origin.producers.contains(sender.name);
            // A client announces a topic for a message of an existing producer.
            let may_be_own = !origin.is_known()
                && sender.may_transact
                && sender.created <= *announced
                && !excused.contains(sender.name)
                && origin.version.as_deref().is_none_or(|version| version == sender.version);
            if !(is_own || may_be_own) || *expiry <= Instant::now() {
                continue;
            }

            // A known producer that has not returned is no reason to refuse a client that may have no transactions.
            if is_own || *is_overdue && (origin.producers.is_empty() || sender.does_transact) {
                suspects.confirmed.push(*id);
            } else if !is_overdue {
                suspects.unexplained.push(*id);
            }
        }
        suspects
    }
}
