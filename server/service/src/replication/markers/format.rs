//! Encodes markers as entries: Pulsar's in protobuf, and those between Folio servers in JSON.

use std::time::UNIX_EPOCH;

use folio_broker::Position;
use folio_wire::{Entry, EntryError, Metadata};
use prost::Message;
use serde::{Deserialize, Serialize};

use super::{Coverage, Span, pair};

/// The sequence ID of a marker's `SEND` between Folio servers. No entry has this ledger ID.
pub const MARKER_SEQUENCE: u64 = u64::MAX;
/// The end of the producer name with which a Folio server shows that it accepts markers on a stream.
pub const MARKER_SUFFIX: &str = "+markers";
/// The property that holds a copy's position at its source, as `ledger:entry`. Pulsar deduplicates copies by it.
pub const SOURCE_POSITION: &str = "__MSG_PROP_REPL_SOURCE_POSITION";

const REQUEST: i32 = 10;
const RESPONSE: i32 = 11;
const PULSAR_UPDATE: i32 = 13;
const ANNOUNCEMENT: i32 = 1_000;
const FOLIO_UPDATE: i32 = 1_001;

/// A message from one cluster to another about the subscriptions of a topic.
#[derive(Debug)]
pub enum Marker {
    /// Asks for the receiver's place. `position` is where Pulsar has stored the request.
    Request {
        id: String,
        position: Option<Position>,
    },
    Response {
        id: String,
        place: Place,
        position: Option<Position>,
    },
    Update {
        subscription: String,
        update: Update,
    },
    /// The first marker of each connection between Folio servers.
    Announcement(Announcement),
}

/// What a subscription has acknowledged in the sender's cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    /// To or from Pulsar: the entries up to each cluster's place.
    Places(Vec<Place>),
    /// Between Folio servers. `start` changes when the sender discards entries that nobody has consumed.
    ///
    /// It is [`Position::EARLIEST`] if a subscription that the update creates must retain the earlier messages.
    Claims { start: Position, claims: Vec<Claim> },
}

/// The last entry of a topic in one cluster at some time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub(crate) cluster: String,
    #[serde(with = "pair")]
    pub(crate) position: Position,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// Identifies one opening of the source topic. Two streams agree on positions if they have the same session.
    pub(crate) session: u64,
    pub(crate) coverage: Coverage,
}

/// States that the sender has acknowledged those messages that it has of a span of positions at their origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub(crate) origin: String,
    pub(crate) span: Span,
    /// Describes the stream from the origin to the sender. `None` if the origin is the sender, or is Pulsar.
    pub(crate) via: Option<Announcement>,
}

#[derive(Serialize, Deserialize)]
struct ClaimsBody {
    subscription: String,
    #[serde(with = "pair")]
    start: Position,
    claims: Vec<Claim>,
}

#[derive(Message)]
struct RequestBody {
    #[prost(string, required, tag = 1)]
    id: String,
    #[prost(string, required, tag = 2)]
    cluster: String,
}

/// A response, with a snapshot's ID and one place, or an update, with a subscription's name.
#[derive(Message)]
struct PlacesBody {
    #[prost(string, required, tag = 1)]
    name: String,
    #[prost(message, repeated, tag = 2)]
    places: Vec<PlaceField>,
}

#[derive(Message)]
struct PlaceField {
    #[prost(string, required, tag = 1)]
    cluster: String,
    #[prost(message, required, tag = 2)]
    position: PositionField,
}

#[derive(Message)]
struct PositionField {
    #[prost(int64, required, tag = 1)]
    ledger: i64,
    #[prost(int64, required, tag = 2)]
    entry: i64,
}

fn encode_places(name: String, places: Vec<Place>) -> Vec<u8> {
    let field = |Place { cluster, position: Position { ledger, entry } }| PlaceField {
        cluster,
        position: PositionField { ledger, entry },
    };
    PlacesBody { name, places: places.into_iter().map(field).collect() }.encode_to_vec()
}

fn decode_places(payload: &[u8]) -> Result<(String, Vec<Place>), prost::DecodeError> {
    let place = |PlaceField { cluster, position: PositionField { ledger, entry } }| Place {
        cluster,
        position: Position { ledger, entry },
    };
    let body = PlacesBody::decode(payload)?;
    Ok((body.name, body.places.into_iter().map(place).collect()))
}

impl Marker {
    /// Returns the entry that carries this marker from the cluster `sender`.
    pub(crate) fn encode(self, sender: &str) -> Result<Vec<u8>, EntryError> {
        let json = |value: serde_json::Value| value.to_string().into_bytes();
        let (kind, payload) = match self {
            Self::Request { id, .. } => {
                (REQUEST, RequestBody { id, cluster: sender.to_owned() }.encode_to_vec())
            }
            Self::Response { id, place, .. } => (RESPONSE, encode_places(id, vec![place])),
            Self::Update { subscription, update: Update::Places(places) } => {
                (PULSAR_UPDATE, encode_places(subscription, places))
            }
            Self::Update { subscription, update: Update::Claims { start, claims } } => {
                (FOLIO_UPDATE, json(serde_json::json!(ClaimsBody { subscription, start, claims })))
            }
            Self::Announcement(announcement) => (ANNOUNCEMENT, json(serde_json::json!(announcement))),
        };

        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX);
        let mut metadata = Metadata::new("pulsar.marker", 0, now_ms);
        metadata.marker_type = Some(kind);
        metadata.replicated_from = Some(sender);
        Entry::new(metadata, &payload).encode()
    }

    /// Returns the marker in `entry`, or `None` if it is of a type that Folio does not act on.
    pub(super) fn decode(
        entry: &Entry<'_>,
        is_from_folio: bool,
    ) -> Result<Option<Self>, Box<dyn std::error::Error>> {
        let position = pulsar_position(&entry.metadata);
        Ok(Some(match entry.metadata.marker_type {
            Some(REQUEST) => Self::Request { id: RequestBody::decode(entry.payload)?.id, position },
            Some(RESPONSE) => {
                let (id, mut places) = decode_places(entry.payload)?;
                Self::Response { id, place: places.pop().ok_or("the response has no position")?, position }
            }
            Some(PULSAR_UPDATE) => {
                let (subscription, places) = decode_places(entry.payload)?;
                Self::Update { subscription, update: Update::Places(places) }
            }
            // Pulsar forwards any marker that a producer publishes.
            Some(FOLIO_UPDATE) if is_from_folio => {
                let ClaimsBody { subscription, start, claims } = serde_json::from_slice(entry.payload)?;
                Self::Update { subscription, update: Update::Claims { start, claims } }
            }
            Some(ANNOUNCEMENT) if is_from_folio => Self::Announcement(serde_json::from_slice(entry.payload)?),
            _ => return Ok(None),
        }))
    }
}

/// Returns the last value of a property. A copy that an application has republished also has earlier ones.
fn last_property<'a>(metadata: &Metadata<'a>, name: &str) -> Option<&'a str> {
    let (_, value) = metadata.properties.iter().filter(|(key, _)| *key == name.as_bytes()).last()?;
    str::from_utf8(value).ok()
}

/// Returns the stream that a copy has arrived on, and its position in that stream.
pub(crate) fn stamp(metadata: &Metadata<'_>) -> Option<(u64, Position)> {
    metadata.replicated_from?;
    let (stream, position) = last_property(metadata, "folio.source")?.split_once(':')?;
    Some((u64::from_str_radix(stream, 16).ok()?, position.parse().ok()?))
}

/// Returns `true` if a topic would take the entry for a copy that a replication stream has stored.
#[inline]
pub fn is_stamped(metadata: &Metadata<'_>) -> bool {
    metadata.replicated_from.is_some() && stamp(metadata).is_some()
}

/// Returns the position that an entry from Pulsar has there.
pub(crate) fn pulsar_position(metadata: &Metadata<'_>) -> Option<Position> {
    last_property(metadata, SOURCE_POSITION)?.parse().ok()
}
