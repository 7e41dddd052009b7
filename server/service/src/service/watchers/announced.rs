//! Lets a pattern subscription start at the first message of a topic that its watcher has just reported.
//!
//! A client subscribes to a new topic at its usual position, by default the latest, and would miss what was
//! published in the meantime. Its request does not name the watcher, and can reach another broker. So a topic
//! is announced to every broker before it is reported. Until the announcement expires, every new pattern
//! subscription of the topic starts at the earliest message, including one that has no watcher.

use std::collections::BTreeMap;

use folio_sync::Mutex;

use crate::names::TopicName;

/// The number of calls of [`Announced::expire`] that an announcement survives.
const LIFETIME: u8 = 2;

/// The announced topics, each with its age.
#[derive(Default)]
pub struct Announced(Mutex<BTreeMap<TopicName, u8>>);

impl Announced {
    /// Records that a watcher is about to report the new topic `name`.
    pub(crate) fn add(&self, name: TopicName) {
        self.0.lock().insert(name, 0);
    }

    /// Returns `true` if `name` is an announced topic, or a partition of one.
    pub fn contains(&self, name: &TopicName) -> bool {
        let ages = self.0.lock();
        ages.contains_key(name) || name.parent().is_some_and(|(parent, _)| ages.contains_key(&parent))
    }

    pub(super) fn expire(&self) {
        self.0.lock().retain(|_, age| {
            *age += 1;
            *age <= LIFETIME
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcement_covers_partitions_until_it_expires() {
        let (announced, topic) = (Announced::default(), TopicName::parse("orders").unwrap());
        let names = [topic.clone(), topic.partition(1), TopicName::parse("other").unwrap()];
        let contained = || names.each_ref().map(|name| announced.contains(name));
        announced.add(topic);
        (0..LIFETIME).for_each(|_| announced.expire());
        assert_eq!(contained(), [true, true, false]);
        announced.expire();
        assert_eq!(contained(), [false; 3]);
    }
}
