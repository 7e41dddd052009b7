//! Counts the producers, or the consumers, of each topic.

use std::collections::BTreeMap;
use std::sync::Arc;

use folio_sync::Mutex;

use crate::names::TopicName;
use crate::refusal::Refusal;

pub(super) type Callback = Arc<dyn Fn() + Send + Sync>;

pub(super) struct Occupant {
    pub(super) name: String,
    pub(super) callback: Option<Callback>,
    /// Whether it is a producer that waits for exclusive access, and does not count yet.
    pub(super) is_waiting: bool,
}

/// The values are boxed, because a map allocates space for eleven with the first.
type Occupants = BTreeMap<u64, Box<Occupant>>;

#[derive(Default)]
struct State {
    last_id: u64,
    /// Has no topic without occupants.
    topics: BTreeMap<Arc<TopicName>, Occupants>,
}

/// Callbacks are never called or dropped under the lock.
#[derive(Default)]
pub(super) struct Seats(Arc<Mutex<State>>);

/// Counts a client towards the limits of its topic until it is dropped.
pub struct Seat {
    state: Arc<Mutex<State>>,
    topic: Arc<TopicName>,
    id: u64,
}

impl Seats {
    /// Adds `occupant` to `topic` if `check` accepts the others. Both happen in one step.
    pub(super) fn take(
        &self,
        topic: &TopicName,
        occupant: Occupant,
        check: impl FnOnce(&Occupants) -> Result<(), Refusal>,
    ) -> Result<Seat, Refusal> {
        let mut state = self.0.lock();
        let topic = match state.topics.get_key_value(topic) {
            Some((topic, others)) => check(others).map(|()| Arc::clone(topic))?,
            None => Arc::new(topic.clone()),
        };
        state.last_id += 1;
        let id = state.last_id;
        state.topics.entry(Arc::clone(&topic)).or_default().insert(id, Box::new(occupant));
        Ok(Seat { state: Arc::clone(&self.0), topic, id })
    }

    /// Returns the sorted topics that have occupants.
    pub(super) fn topics(&self) -> Vec<Arc<TopicName>> {
        self.0.lock().topics.keys().cloned().collect()
    }

    /// Calls the callbacks of the selected occupants of `topic`.
    pub(super) fn notify(&self, topic: &TopicName, is_selected: impl Fn(&Occupant) -> bool) {
        let state = self.0.lock();
        let occupants = state.topics.get(topic).into_iter().flat_map(Occupants::values);
        let callbacks: Vec<_> =
            occupants.filter(|other| is_selected(other)).filter_map(|other| other.callback.clone()).collect();
        drop(state);
        for callback in callbacks {
            callback();
        }
    }
}

impl Seat {
    /// Records that the broker has admitted the producer under `name`, which it may have generated.
    pub fn confirm(&self, name: &str) {
        let mut state = self.state.lock();
        if let Some(occupant) = state.topics.get_mut(&self.topic).and_then(|all| all.get_mut(&self.id)) {
            name.clone_into(&mut occupant.name);
            occupant.is_waiting = false;
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        let Some(occupants) = state.topics.get_mut(&self.topic) else { return };
        let removed = occupants.remove(&self.id);
        if occupants.is_empty() {
            state.topics.remove(&self.topic);
        }
        drop(state);
        drop(removed);
    }
}
