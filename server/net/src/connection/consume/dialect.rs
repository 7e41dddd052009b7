//! Recognizes the client libraries whose consumers need different treatment.

use folio_broker::BatchAcks;
use folio_service::transport::Client;

/// The version prefixes of the clients for C++ and Go. The Python and Node.js clients are built on the former.
///
/// They close their connection on `REACHED_END_OF_TOPIC`, and grant a permit for each batch index that they skip.
const NATIVE_CLIENTS: [&str; 3] = ["Pulsar-CPP", "Pulsar-Go", "Pulsar Go"];
/// The first major and minor version of the Java client that sends ack sets by default.
const JAVA_WITH_ACK_SETS: (u32, u32) = (4, 1);

pub(in crate::connection) fn is_native(client: &Client) -> bool {
    NATIVE_CLIENTS.iter().any(|name| client.version.starts_with(name))
}

pub(in crate::connection) fn is_cpp(client: &Client) -> bool {
    client.version.starts_with("Pulsar-CPP")
}

pub(in crate::connection) fn is_go(client: &Client) -> bool {
    is_native(client) && !is_cpp(client)
}

/// Returns `true` for the `pulsar` crate.
pub(in crate::connection) fn is_pulsar_rs(client: &Client) -> bool {
    client.version.starts_with("pulsar-rs")
}

/// Returns `true` for Folio's own clients, which rely on the broker to combine the ack sets of a batch.
pub(super) fn needs_ack_sets(client: &Client) -> bool {
    client.version.get(..5).is_some_and(|name| name.eq_ignore_ascii_case("Folio"))
}

fn java_version(client: &Client) -> Option<(u32, u32)> {
    let mut numbers = client.version.strip_prefix("Pulsar-Java-v")?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

pub(in crate::connection) fn batch_acks(client: &Client) -> BatchAcks {
    if is_native(client) {
        BatchAcks::AwaitOmitted
    } else if is_pulsar_rs(client) {
        BatchAcks::IgnoreAckSets
    } else if java_version(client) >= Some(JAVA_WITH_ACK_SETS) {
        BatchAcks::SkipPlaceholders
    } else {
        BatchAcks::IncludeOmitted
    }
}
