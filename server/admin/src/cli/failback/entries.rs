//! Asks Pulsar what its entries are. Its statistics count markers like messages, so only the entries can tell.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use folio_broker::Position;
use folio_service::names::TopicName;
use folio_service::service::failback::MessageIdentity;
use hyper::HeaderMap;
use rangemap::RangeSet;
use serde_json::Value;

use super::Run;
use crate::cli::migrate::api::{Error, Result, topic_path};
use crate::cli::migrate::gaps::parse_time;
use crate::cli::migrate::source;

/// The number of entries after which a search gives up, because each takes a request.
pub(super) const MAX_SEARCHED: usize = 2_000;

/// Positions in Pulsar. Each range lies within one ledger.
pub(super) type Positions = RangeSet<Position>;

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Entry {
    /// A marker, a message of an aborted transaction, or an entry that has been trimmed.
    Undeliverable,
    FromFolio(MessageIdentity),
    Other,
}

pub(super) enum Search {
    Found(Position, Entry),
    NotFound,
    /// None of the first [`MAX_SEARCHED`] entries matches.
    Abandoned,
}

/// Reads the entries of one topic or partition, each at most once.
pub(super) struct Entries<'a> {
    run: &'a Run<'a>,
    part: &'a TopicName,
    known: BTreeMap<Position, Entry>,
}

impl<'a> Entries<'a> {
    pub(super) fn new(run: &'a Run<'a>, part: &'a TopicName) -> Self {
        Self { run, part, known: BTreeMap::new() }
    }

    /// Finds the first of `positions` that a consumer would receive.
    pub(super) async fn first_message(&mut self, positions: &Positions) -> Result<Search> {
        self.find(positions, |entry| *entry != Entry::Undeliverable).await
    }

    pub(super) async fn find(
        &mut self,
        positions: &Positions,
        is_match: impl Fn(&Entry) -> bool,
    ) -> Result<Search> {
        self.search(source::positions(positions), is_match).await
    }

    pub(super) async fn find_last(
        &mut self,
        positions: &Positions,
        is_match: impl Fn(&Entry) -> bool,
    ) -> Result<Search> {
        self.search(source::positions(positions).rev(), is_match).await
    }

    async fn search(
        &mut self,
        mut positions: impl Iterator<Item = Position>,
        is_match: impl Fn(&Entry) -> bool,
    ) -> Result<Search> {
        for position in positions.by_ref().take(MAX_SEARCHED) {
            let entry = self.read(position).await?;
            if is_match(&entry) {
                return Ok(Search::Found(position, entry));
            }
        }
        Ok(if positions.next().is_some() { Search::Abandoned } else { Search::NotFound })
    }

    async fn read(&mut self, position: Position) -> Result<Entry> {
        if let Some(entry) = self.known.get(&position) {
            return Ok(entry.clone());
        }

        let path = format!("{}/ledger/{}/entry/{}", topic_path(self.part), position.ledger, position.entry);
        let entry = match self.run.pulsar.send("GET", &path, &Value::Null).await {
            Err(error) if error.status == Some(404) => Entry::Undeliverable,
            response => classify(&response?.headers, &self.run.folio.cluster).ok_or_else(|| {
                Error::new(format!("Pulsar's entry {position} lacks a sequence ID or a publish time"))
            })?,
        };
        self.known.insert(position, entry.clone());
        Ok(entry)
    }
}

fn classify(headers: &HeaderMap, folio: &str) -> Option<Entry> {
    let get = |name: &str| headers.get(name)?.to_str().ok();
    if get("x-pulsar-marker-type").is_some() || get("x-pulsar-txn-aborted") == Some("true") {
        return Some(Entry::Undeliverable);
    }
    if get("x-pulsar-replicated-from") != Some(folio) {
        return Some(Entry::Other);
    }

    Some(Entry::FromFolio(MessageIdentity {
        producer: get("x-pulsar-producer-name").unwrap_or_default().to_owned(),
        sequence_id: get("x-pulsar-sequence-id")?.parse::<i64>().ok()?.cast_unsigned(),
        publish_time_ms: parse_time_ms(get("x-pulsar-publish-time")?)?,
        chunk: get("x-pulsar-chunk-id").and_then(|id| id.parse().ok()).unwrap_or(0),
    }))
}

/// Parses a time such as `2026-01-02T03:04:05.678+01:00`. Pulsar uses the time zone of its machine.
fn parse_time_ms(text: &str) -> Option<u64> {
    parse_time(text)?.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::parse_time_ms;

    #[test]
    fn a_publish_time_is_the_same_in_each_time_zone() {
        for text in
            ["1970-01-02T00:00:00.25Z", "1970-01-02T05:30:00.25+05:30", "1970-01-01T20:30:00.250-03:30"]
        {
            assert_eq!(parse_time_ms(text), Some(86_400_250), "{text}");
        }
    }
}
