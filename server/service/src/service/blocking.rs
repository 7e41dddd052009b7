//! Keeps clients from opening a topic while it is being created or deleted, alone or with its namespace.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;

use crate::names::TopicName;
use crate::refusal::Refusal;

/// The operations in progress on a topic and its partitions.
#[derive(Default, PartialEq, Eq)]
struct Operations {
    opens: usize,
    blocks: usize,
}

#[derive(Default)]
pub struct Blocks(watch::Sender<BTreeMap<TopicName, Operations>>);

/// Counts one operation until it is dropped.
pub struct Guard<'a> {
    blocks: &'a Blocks,
    topic: TopicName,
    counter: fn(&mut Operations) -> &mut usize,
}

/// Returns the key that counts the blocks of a whole namespace. No topic has an empty name.
fn namespace_key(namespace: &str) -> TopicName {
    TopicName { is_persistent: true, namespace: namespace.to_owned(), local: String::new() }
}

impl Blocks {
    fn count(&self, name: &TopicName, counter: fn(&mut Operations) -> &mut usize) -> Guard<'_> {
        let topic = name.parent().map_or_else(|| name.clone(), |(parent, _)| parent);
        self.0.send_modify(|topics| *counter(topics.entry(topic.clone()).or_default()) += 1);
        Guard { blocks: self, topic, counter }
    }

    /// Registers an attempt to open `name`. Fails with an error that clients retry if it is blocked.
    pub(super) fn start_open(&self, name: &TopicName) -> Result<Guard<'_>, Refusal> {
        let guard = self.count(name, |operations| &mut operations.opens);
        let is_blocked = self.0.borrow()[&guard.topic].blocks > 0;
        if is_blocked {
            return Err(Refusal::temporary(format!("{} is being created or deleted", guard.topic)));
        }
        let is_blocked =
            self.0.borrow().get(&namespace_key(&name.namespace)).is_some_and(|all| all.blocks > 0);
        if is_blocked {
            return Err(Refusal::temporary(format!("the namespace {} is being deleted", name.namespace)));
        }
        Ok(guard)
    }

    /// Blocks `name` and its partitions, and waits for the opens that have already started.
    pub async fn block(&self, name: &TopicName) -> Guard<'_> {
        let guard = self.count(name, |operations| &mut operations.blocks);
        // This fails only if the sender is dropped.
        drop(self.0.subscribe().wait_for(|topics| topics[&guard.topic].opens == 0).await);
        guard
    }

    /// Blocks all topics of `namespace`, and waits for the opens that have already started.
    pub(super) async fn block_namespace(&self, namespace: &str) -> Guard<'_> {
        let guard = self.count(&namespace_key(namespace), |operations| &mut operations.blocks);
        let is_idle = |topics: &BTreeMap<TopicName, Operations>| {
            topics.iter().all(|(name, operations)| name.namespace != namespace || operations.opens == 0)
        };
        drop(self.0.subscribe().wait_for(is_idle).await);
        guard
    }
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        self.blocks.0.send_modify(|topics| {
            let Some(operations) = topics.get_mut(&self.topic) else { return };
            *(self.counter)(operations) -= 1;
            if *operations == Operations::default() {
                topics.remove(&self.topic);
            }
        });
    }
}

/// The topics that admin requests to this broker are creating.
#[derive(Default)]
pub struct Creations(watch::Sender<BTreeSet<TopicName>>);

/// Keeps other requests from creating the same topic until it is dropped.
pub struct Creating<'a> {
    creations: &'a Creations,
    name: &'a TopicName,
}

impl Creations {
    /// Waits until no other request is creating `name`, so that only one of them finds it missing.
    pub async fn begin<'a>(&'a self, name: &'a TopicName) -> Creating<'a> {
        while !self.0.send_if_modified(|names| names.insert(name.clone())) {
            // This fails only if the sender is dropped.
            drop(self.0.subscribe().wait_for(|names| !names.contains(name)).await);
        }
        Creating { creations: self, name }
    }
}

impl Drop for Creating<'_> {
    fn drop(&mut self) {
        self.creations.0.send_if_modified(|names| names.remove(self.name));
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn a_block_waits_for_earlier_opens_and_refuses_later_ones() {
        let blocks = Blocks::default();
        let [orders, other] = ["orders", "other"].map(|name| TopicName::parse(name).unwrap());
        let mut context = Context::from_waker(Waker::noop());
        let earlier = blocks.start_open(&orders.partition(1)).unwrap();
        let mut block = pin!(blocks.block(&orders));
        assert!(block.as_mut().poll(&mut context).is_pending());
        assert!(blocks.start_open(&orders.partition(0)).is_err());
        assert!(blocks.start_open(&other).is_ok());

        drop(earlier);
        let Poll::Ready(blocked) = block.poll(&mut context) else { panic!("no open is in progress") };
        assert!(blocks.start_open(&orders).is_err());
        drop(blocked);
        assert!(blocks.start_open(&orders).is_ok());
        assert!(blocks.0.borrow().is_empty());
    }

    #[test]
    fn a_namespace_block_covers_exactly_its_topics() {
        let blocks = Blocks::default();
        let [first, second, other] = ["a/b/first", "non-persistent://a/b/second", "a/c/other"]
            .map(|name| TopicName::parse(name).unwrap());
        let mut context = Context::from_waker(Waker::noop());
        let earlier = blocks.start_open(&first).unwrap();
        let mut block = pin!(blocks.block_namespace("a/b"));
        assert!(block.as_mut().poll(&mut context).is_pending());
        assert!(blocks.start_open(&second).is_err());
        let _unrelated = blocks.start_open(&other).unwrap();

        drop(earlier);
        let Poll::Ready(blocked) = block.poll(&mut context) else { panic!("no open is in progress") };
        drop(blocked);
        assert!(blocks.start_open(&second).is_ok());
    }
}
