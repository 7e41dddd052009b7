//! The additions to holds that their subscriptions' cursors may not have stored yet.
//!
//! A cursor is written whole, so flushing it for each acknowledgement would cost the size of all its holds. The topic
//! instead stores the text of each *addition* with its writers, and the cursor is flushed when those texts have
//! grown. An addition counts only while the cursor has a hold of its transaction, so a seek voids it.

use std::collections::BTreeMap;

use super::{Participants, State};

/// The size of a cursor's properties up to which flushing the cursor is about as cheap as storing an addition.
const MIN_CURSOR_BYTES: usize = 256;
/// The size of all additions of a topic, which must fit into one cursor together with its writers.
const MAX_BYTES: usize = 2 << 10;
/// The size of one stored property, besides the subscription's name and the text.
const PROPERTY_BYTES: usize = 32;
/// The size of a typical addition.
const ADDITION_BYTES: usize = 12;

/// The additions of one transaction, by subscription.
#[derive(Default)]
pub(super) struct Additions {
    /// Each text with its number. A subscription is listed once its cursor has stored a hold of the transaction.
    recent: BTreeMap<String, Vec<(u64, String)>>,
    /// The texts that an earlier owner of the topic has stored. They stay until the transaction is resolved.
    restored: BTreeMap<String, String>,
}

impl State {
    /// Returns the text of all additions, by transaction and subscription.
    fn additions(&self) -> BTreeMap<(u64, &str), String> {
        let mut all = BTreeMap::<_, String>::new();
        for (id, participant) in &self.by_id {
            let Additions { recent, restored } = &participant.additions;
            for (subscription, text) in restored {
                all.insert((*id, subscription.as_str()), text.clone());
            }
            for (subscription, texts) in recent {
                for (_, text) in texts {
                    all.entry((*id, subscription.as_str())).or_default().push_str(text);
                }
            }
        }
        all
    }
}

impl Additions {
    pub(super) fn remove_subscription(&mut self, subscription: &str) {
        self.recent.remove(subscription);
        self.restored.remove(subscription);
    }
}

impl Participants {
    /// Adds `text` to what the topic stores for the hold of `id`. Returns `false` if the cursor must be flushed instead.
    ///
    /// `cursor_bytes` is the size of the cursor's properties, which must already include the addition.
    pub(crate) fn try_add(&self, id: u64, subscription: &str, text: String, cursor_bytes: usize) -> bool {
        if cursor_bytes <= MIN_CURSOR_BYTES {
            return false;
        }

        let mut state = self.state.lock();
        let additions = state.additions();
        let text_bytes = text.len() + additions.values().map(String::len).sum::<usize>();
        let names = additions.keys().map(|(_, name)| *name).chain([subscription]);
        let name_bytes: usize = names.map(|name| name.len() + PROPERTY_BYTES).sum();

        // From this size on, the writes of the additions have cost as much as one of the cursor.
        let is_flush_cheaper = text_bytes > (2 * ADDITION_BYTES * cursor_bytes).isqrt();
        if is_flush_cheaper || text_bytes + name_bytes > MAX_BYTES {
            return false;
        }

        state.last_addition += 1;
        let number = state.last_addition;
        let participant = state.by_id.get_mut(&id);
        let texts = participant.and_then(|participant| participant.additions.recent.get_mut(subscription));
        texts.map(|texts| texts.push((number, text))).is_some()
    }

    /// Returns the number of the latest addition. A flush that starts later includes it.
    pub(crate) fn last_addition(&self) -> u64 {
        self.state.lock().last_addition
    }

    /// Notes that the cursor of `subscription` was stored whole, with a hold of `id` and the additions up to `last`.
    pub(crate) fn on_flushed(&self, id: u64, subscription: &str, last: u64) {
        for (other, participant) in &mut self.state.lock().by_id {
            let recent = &mut participant.additions.recent;
            if let Some(texts) = recent.get_mut(subscription) {
                texts.retain(|(number, _)| *number > last);
            } else if *other == id {
                recent.insert(subscription.to_owned(), Vec::new());
            }
        }
    }

    /// Returns `true` if the cursor of `subscription` has been stored whole with a hold of `id`.
    pub(crate) fn has_flushed_whole(&self, id: u64, subscription: &str) -> bool {
        let state = self.state.lock();
        state
            .by_id
            .get(&id)
            .is_some_and(|participant| participant.additions.recent.contains_key(subscription))
    }

    /// Calls `visit` with the transaction, the subscription and the text of the additions to each hold.
    pub(crate) fn visit_additions(&self, mut visit: impl FnMut(u64, &str, String)) {
        for ((id, subscription), text) in self.state.lock().additions() {
            visit(id, subscription, text);
        }
    }

    /// Restores the stored additions to a hold, when the topic is opened.
    pub(crate) fn restore_additions(&self, id: u64, subscription: &str, text: String) {
        let mut state = self.state.lock();
        state.by_id.entry(id).or_default().additions.restored.insert(subscription.to_owned(), text);
    }

    /// Returns the restored additions to the hold of `id` in `subscription`.
    pub(crate) fn restored_additions(&self, id: u64, subscription: &str) -> Option<String> {
        self.state.lock().by_id.get(&id)?.additions.restored.get(subscription).cloned()
    }
}
