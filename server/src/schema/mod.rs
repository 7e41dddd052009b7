//! The schema registry.

use folio_broker::Topic;
use folio_wire::protocol::command;

use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::service::Service;

#[derive(Default)]
pub(crate) struct Registry; // SKELETON

/// Checks or registers the schema of a new producer. Returns its version, which is empty without a schema.
pub(crate) async fn admit_producer(
    _service: &Service,
    _name: &TopicName,
    _schema: Option<&command::Schema>,
) -> Result<Vec<u8>, Refusal> {
    Ok(Vec::new()) // SKELETON
}

/// Checks or registers the schema of a new consumer of `topic`.
pub(crate) async fn admit_consumer(
    _service: &Service,
    _name: &TopicName,
    _topic: &Topic,
    _schema: Option<&command::Schema>,
) -> Result<(), Refusal> {
    Ok(()) // SKELETON
}

/// Deletes all schemas of the topic `name`, which has been deleted.
pub(crate) async fn delete_all(_service: &Service, _name: &TopicName) -> Result<(), Refusal> {
    Ok(()) // SKELETON
}

/// Returns the schema that has `version`, for the replicator to register at its destination.
pub(crate) async fn find(
    _service: &Service,
    _name: &TopicName,
    _version: &[u8],
) -> Result<Option<command::Schema>, Refusal> {
    Ok(None) // SKELETON
}
