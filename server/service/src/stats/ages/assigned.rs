//! The closed topics with a backlog that are assigned to one broker of a cluster.
//!
//! A backlog that nobody consumes is the one to alert on, but its topic is soon closed for idleness. Reading all closed
//! topics for each report would load etcd, so those with a backlog stay in memory. Only its owner changes a topic, so a
//! topic is read again when this broker has closed it. A scan, of one page for each report, finds the others after a
//! start, after the assignment has changed, and when too many topics have been closed.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use folio_broker::{Broker, Error, StoredTopic, TopicChanges, wait};
use folio_sync::Mutex;

use super::background::Background;
use super::queue::ReadQueue;
use crate::cluster::Member;
use crate::names::TopicName;
use crate::stats::snapshot::{ServerSnapshot, TopicSnapshot, closed_topics_limit};
use crate::topics::Topics;

/// The number of topics that are read from etcd in one round. Without a scan, a report starts only one.
const READS_PER_ROUND: usize = 2_000;
/// The number of names that a scan has in memory. It is large, because etcd lists all names for each page.
const PAGE_NAMES: usize = 100_000;

#[derive(Default)]
pub(super) struct AssignedBacklogs {
    shared: Arc<Shared>,
    reader: Background,
}

#[derive(Default)]
struct Shared {
    /// Never held during a read.
    found: Mutex<Found>,
    /// Held by the reader while it runs.
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Found {
    /// By stored name.
    topics: BTreeMap<String, StoredTopic>,
    /// How often a topic did not fit since the last scan began.
    omitted: u64,
}

#[derive(Default)]
struct Progress {
    changes: Option<TopicChanges>,
    /// The generation of the assignment at the last refresh.
    generation: u64,
    /// The first name of the scan's next page, if there is one.
    scan_from: Option<String>,
    queue: ReadQueue,
}

impl AssignedBacklogs {
    /// Adds the topics that are not `open` to `server`.
    pub(super) fn add_to(&self, server: &mut ServerSnapshot, source: &Topics, open: &HashSet<String>) {
        let reader = Reader {
            shared: Arc::clone(&self.shared),
            broker: source.broker.clone(),
            member: Arc::clone(&source.member),
            capacity: closed_topics_limit(source.settings.memory_budget).otherwise,
        };
        self.reader.run(move || {
            if let Err(error) = reader.refresh() {
                tracing::debug!(%error, "cannot read the closed topics; the next report tries again");
            }
        });

        let found = self.shared.found.lock();
        server.omitted.topics += found.omitted;
        for (stored_name, stored) in &found.topics {
            if !open.contains(stored_name)
                && source.member.is_assigned(stored_name)
                && let Some(name) = TopicName::from_stored(stored_name)
            {
                server.topics.push(TopicSnapshot::stored(name, stored.clone()));
            }
        }
    }
}

struct Reader {
    shared: Arc<Shared>,
    broker: Broker,
    member: Arc<Member>,
    /// The maximum number of topics in memory.
    capacity: u64,
}

impl Reader {
    /// Reads the topics that have changed, and the scan's next page.
    fn refresh(&self) -> Result<(), Error> {
        let mut progress = self.shared.progress.lock();

        // Without a lease, no topic is assigned, so the scan would pass over all of them.
        while self.member.has_lease() {
            self.read_round(&mut progress)?;
            if progress.queue.unscanned.is_empty() {
                progress.queue.unscanned.shrink_to_fit();
                break;
            }
        }
        Ok(())
    }

    fn read_round(&self, progress: &mut Progress) -> Result<(), Error> {
        self.collect_changes(progress);
        if progress.queue.unscanned.is_empty() {
            self.list_next_page(progress)?;
        }

        // An open topic is among the changes once it has been closed.
        let open: HashSet<_> = self.broker.open_topics().into_iter().collect();
        for _ in 0..READS_PER_ROUND {
            let next = std::iter::from_fn(|| progress.queue.pop()).find(|name| !open.contains(name));
            let Some(name) = next else { break };

            if let Err(error) = self.read(&name) {
                let is_reported = self.shared.found.lock().topics.contains_key(&name);
                progress.queue.mark_stale(name, is_reported);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Marks the changed topics as stale, and requests a scan if some may be unknown.
    fn collect_changes(&self, progress: &mut Progress) {
        let changed = progress.changes.get_or_insert_with(|| self.broker.track_topics()).take();
        let generation = self.member.ownership_generation();
        let is_reassigned = std::mem::replace(&mut progress.generation, generation) != generation;

        let found = self.shared.found.lock();
        let has_regained_space = found.omitted > 0 && (found.topics.len() as u64) < self.capacity / 2;
        progress.queue.must_scan |= has_regained_space;
        if changed.is_none() || is_reassigned {
            progress.queue.must_scan = true;
            // Another broker may have owned these in the meantime.
            for name in found.topics.keys() {
                progress.queue.mark_stale(name.clone(), true);
            }
        }

        for name in changed.into_iter().flatten() {
            let is_reported = found.topics.contains_key(&name);
            progress.queue.mark_stale(name, is_reported);
        }
    }

    /// Queues the next page of the current scan, or the first page of a requested one.
    fn list_next_page(&self, progress: &mut Progress) -> Result<(), Error> {
        if progress.scan_from.is_none() && std::mem::take(&mut progress.queue.must_scan) {
            progress.scan_from = Some(String::new());
            self.shared.found.lock().omitted = 0;
        }
        let Some(from) = &progress.scan_from else { return Ok(()) };

        let mut names = wait(self.broker.ledger_factory().names_from(from, PAGE_NAMES))?;
        progress.scan_from = if names.len() == PAGE_NAMES { names.pop() } else { None };
        names.retain(|name| self.member.is_assigned(name));
        progress.queue.unscanned = names;
        Ok(())
    }

    /// Updates the topic `name`. Fails only if a later attempt can succeed.
    fn read(&self, name: &str) -> Result<(), Error> {
        let mut stored = None;
        if self.member.is_assigned(name) && TopicName::from_stored(name).is_some() {
            match wait(self.broker.stored_topic(name)) {
                Ok(topic) => stored = topic.filter(has_backlog),
                Err(error) if error.is_retryable() => return Err(error),
                Err(error) => {
                    tracing::warn!(topic = name, %error, "cannot read the backlog of a closed topic");
                }
            }
        }

        let mut found = self.shared.found.lock();
        found.topics.remove(name);
        let Some(mut stored) = stored else { return Ok(()) };
        if found.topics.len() as u64 >= self.capacity {
            found.omitted += 1;
            return Ok(());
        }

        // Reports do not show the properties, which can be large.
        for (cursor, _) in &mut stored.subscriptions {
            cursor.properties.clear();
        }
        found.topics.insert(name.to_owned(), stored);
        Ok(())
    }
}

fn has_backlog(topic: &StoredTopic) -> bool {
    topic.subscriptions.iter().any(|(cursor, _)| cursor.backlog > 0)
}
