//! Asks Pulsar what its entries are. Its statistics count markers like messages, so only the entries can tell.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use folio_broker::Position;
use folio_service::names::TopicName;
use folio_service::service::failback::MessageIdentity;
use rangemap::RangeSet;

use super::Run;
use crate::cli::migrate::api::{Error, Result};
use crate::cli::migrate::lookup::EntryInfo;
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

        let entry = match self.run.entries.find(&self.run.pulsar, self.part, position).await? {
            None => Entry::Undeliverable,
            Some(info) => classify(info, &self.run.folio.cluster).ok_or_else(|| {
                Error::new(format!("Pulsar's entry {position} lacks a sequence ID or a publish time"))
            })?,
        };
        self.known.insert(position, entry.clone());
        Ok(entry)
    }
}

fn classify(info: EntryInfo, folio: &str) -> Option<Entry> {
    if info.is_hidden {
        return Some(Entry::Undeliverable);
    }
    if info.replicated_from.as_deref() != Some(folio) {
        return Some(Entry::Other);
    }

    let publish_time = info.publish_time?.duration_since(UNIX_EPOCH).ok()?;
    Some(Entry::FromFolio(MessageIdentity {
        producer: info.producer,
        sequence_id: info.sequence_id?,
        publish_time_ms: publish_time.as_millis().try_into().ok()?,
        chunk: info.chunk,
    }))
}
