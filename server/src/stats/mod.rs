//! Statistics of topics and their clients.

use std::sync::Arc;

use crate::service::Service;

#[derive(Default)]
pub(crate) struct Stats; // SKELETON

/// Lists a producer in the statistics until it is dropped.
pub(crate) struct ProducerStats; // SKELETON

impl Stats {
    /// Lists an open producer of `topic`, which is the stored name.
    pub(crate) fn add_producer(
        &self,
        _topic: &str,
        _name: &str,
        _client: &Arc<crate::connection::Client>,
        _request: &folio_wire::protocol::command::Producer,
    ) -> ProducerStats {
        ProducerStats // SKELETON
    }
}

impl ProducerStats {
    /// Counts the messages of one publish call.
    pub(crate) fn record(&self, _messages: u64, _bytes: u64) {} // SKELETON
}

/// Runs in the background until the server stops.
pub(crate) async fn run(_service: Arc<Service>) {} // SKELETON
