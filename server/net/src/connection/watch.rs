//! Creates and closes the topic watchers of a connection.

use std::sync::Arc;

use folio_broker::ledger::detach;
use folio_service::limits;
use folio_service::memory::Holder;
use folio_service::refusal::Refusal;
use folio_service::service::watchers::{Change, Report, Watcher};
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};

use super::Connection;
use super::authorize::Request;
use super::mailbox::{Event, Key};

/// The maximum number of watchers on a connection.
const MAX_WATCHERS: usize = 1_000;
/// An upper bound on the encoded size of a topic's name.
const MAX_ENCODED_NAME_BYTES: usize = 512;
/// The unwritten responses at which a further update closes the connection.
const MAX_UNWRITTEN_BYTES: usize = 16 << 20;

pub(super) struct WatcherSlot {
    key: Key,
    namespace: String,
    watcher: Arc<Watcher>,
}

impl Connection {
    pub(super) fn on_watch_topics(&mut self, request: command::WatchTopics) {
        let (request_id, key) = (request.request_id, self.next_key(request.watcher_id));
        self.watchers.remove(&key.id);
        if self.watchers.len() >= MAX_WATCHERS {
            let message = format!("the connection has reached its limit of {MAX_WATCHERS} watchers");
            return self.refuse(request_id, Refusal::permanent(message));
        }
        if let Err(refusal) = self.start_listing() {
            return self.refuse(request_id, refusal);
        }
        let mailbox = Arc::clone(&self.mailbox);
        let report = move |report| mailbox.post(Event::Watcher(key, Box::new((request_id, Ok(report)))));
        let added = self.service.reserve_memory(Holder::Watcher).and_then(|memory| {
            self.service.watchers.add(&request.namespace, &request.pattern, memory, report)
        });
        let watcher = match added {
            Ok(watcher) => watcher,
            Err(refusal) => {
                tracing::info!(client = %self.client.address, error = refusal.message, "topic watcher refused");
                self.listings -= 1;
                return self.refuse(request_id, refusal);
            }
        };
        let slot = WatcherSlot { key, namespace: request.namespace, watcher: Arc::clone(&watcher) };
        self.watchers.insert(key.id, slot);
        self.requests += 1;
        let (service, mailbox) = (Arc::clone(&self.service), Arc::clone(&self.mailbox));
        let known = request.topics_hash.unwrap_or_default();
        detach(async move {
            if let Err(refusal) = service.start_watcher(&watcher, &known).await {
                mailbox.post(Event::Watcher(key, Box::new((request_id, Err(refusal)))));
            }
        });
    }

    pub(super) fn on_watcher_event(&mut self, key: Key, request_id: u64, report: Result<Report, Refusal>) {
        match report {
            Ok(Report::Initial { topics, hash: topics_hash }) => {
                let watcher_id = key.id;
                let success =
                    message!(command::WatchTopicsSuccess { request_id, watcher_id, topics, topics_hash });
                self.reply(&Command::WatchTopicsSuccess(success));
            }
            Ok(Report::Changed(changes)) => self.send_updates(key, &changes),
            Err(refusal) => {
                self.watchers.retain(|_, slot| slot.key != key);
                self.reply(&refusal.into_command(request_id));
            }
        }
    }

    /// Sends the matching `changes`, or closes the connection if too much is unwritten.
    ///
    /// The client then reconnects, and gets a full listing.
    fn send_updates(&mut self, key: Key, changes: &[Change]) {
        let Some(slot) = self.watchers.get(&key.id).filter(|slot| slot.key == key) else { return };
        let (mut deleted, mut created) = (Vec::new(), Vec::new());
        for change in changes.iter().filter(|change| slot.watcher.matches(change)) {
            deleted.extend(&change.deleted);
            created.extend(&change.created);
        }
        for (names, are_deleted) in [(deleted, true), (created, false)] {
            for names in names.chunks(limits::max_frame_bytes(&self.service.limits) / MAX_ENCODED_NAME_BYTES)
            {
                if self.output.response_bytes() >= MAX_UNWRITTEN_BYTES {
                    tracing::warn!(client = %self.client.address, "too many unwritten topic updates; closing the connection");
                    return self.abort();
                }
                // The hash stays empty, because it would cost time for each topic that has not changed.
                let mut update = message!(command::WatchTopicsUpdate { watcher_id: key.id });
                *(if are_deleted { &mut update.deleted } else { &mut update.created }) =
                    names.iter().copied().cloned().collect();
                self.output.push(&Command::WatchTopicsUpdate(update));
            }
        }
    }

    pub(super) fn on_close_watcher(&mut self, request: &command::CloseWatcher) {
        self.watchers.remove(&request.watcher_id);
        self.succeed(request.request_id);
    }

    /// Closes the connection if its client may no longer list a namespace that it watches.
    pub(super) fn check_watcher_permissions(&mut self) {
        let namespaces: Vec<_> = self.watchers.values().map(|slot| slot.namespace.clone()).collect();
        for namespace in namespaces {
            let listing = Request::Command(Command::GetTopics(message!(command::GetTopics { namespace })));
            if self.authorize_request(&listing).is_err_and(|refusal| refusal.code == ErrorCode::Authorization)
            {
                return self.drain();
            }
        }
    }
}
