//! The metadata that makes a `PRODUCER` command a replication stream between Folio servers.

use folio_wire::message;
use folio_wire::protocol::command::{self, KeyValue};

use super::validate_cluster_name;
use crate::refusal::Refusal;

const STREAM: &str = "folio.replication.stream";
const CLUSTER: &str = "folio.replication.cluster";
const PARTITIONS: &str = "folio.replication.partitions";
const SHADOW_OF: &str = "folio.replication.shadow-of";

/// What both sides add to the size of an entry when they count the bytes in flight.
pub const ENTRY_OVERHEAD_BYTES: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamHeader {
    pub id: u64,
    pub source_cluster: String,
    /// The number of partitions of the source's topic, if the stream copies one of them.
    pub partitions: Option<u32>,
    /// The source topic of a shadow, which only a program that embeds the server can add.
    pub shadow_of: Option<String>,
}

impl StreamHeader {
    pub(super) fn encode(&self) -> Vec<KeyValue> {
        let fields = [
            (STREAM, Some(format!("{:016x}", self.id))),
            (CLUSTER, Some(self.source_cluster.clone())),
            (PARTITIONS, self.partitions.map(|count| count.to_string())),
            (SHADOW_OF, self.shadow_of.clone()),
        ];
        let pair = |(key, value): (&str, Option<String>)| {
            let value = value?.into_bytes();
            Some(message!(KeyValue { key: key.into(), value }))
        };
        fields.into_iter().filter_map(pair).collect()
    }

    /// Returns the header of `request`, or `None` if it is for an ordinary producer.
    pub fn decode(request: &command::Producer) -> Result<Option<Self>, Refusal> {
        let get = |key: &str| {
            let pair = request.metadata.iter().find(|pair| pair.key == key.as_bytes())?;
            Some(String::from_utf8_lossy(&pair.value).into_owned())
        };
        let invalid =
            |key: &str| Refusal::permanent(format!("the producer's metadata has an invalid `{key}`"));
        let Some(id) = get(STREAM) else { return Ok(None) };
        let shadow_of = get(SHADOW_OF);
        if shadow_of.as_ref().is_some_and(|topic| topic.len() > 500) {
            return Err(invalid(SHADOW_OF));
        }
        Ok(Some(Self {
            id: u64::from_str_radix(&id, 16).map_err(|_| invalid(STREAM))?,
            source_cluster: get(CLUSTER)
                .filter(|name| validate_cluster_name(name).is_ok())
                .ok_or_else(|| invalid(CLUSTER))?,
            partitions: get(PARTITIONS)
                .map(|count| count.parse())
                .transpose()
                .map_err(|_| invalid(PARTITIONS))?,
            shadow_of,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wire_form_is_stable() {
        let header =
            StreamHeader { id: 0xab, source_cluster: "us".into(), partitions: Some(3), shadow_of: None };
        let metadata = header.encode();
        let text = |bytes| std::str::from_utf8(bytes).unwrap();
        let pairs: Vec<_> = metadata.iter().map(|pair| (text(&pair.key), text(&pair.value))).collect();
        let expected = [
            ("folio.replication.stream", "00000000000000ab"),
            ("folio.replication.cluster", "us"),
            ("folio.replication.partitions", "3"),
        ];
        assert_eq!(pairs, expected);
        assert_eq!(StreamHeader::decode(&message!(command::Producer { metadata })), Ok(Some(header)));
    }
}
