//! Unpacks the entries that a scan has read, and adds the selected messages to its page.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use folio_broker::ledger::Entry;
use folio_broker::{Position, TransactionState};
use folio_wire::{Batch, BatchMessage, Metadata};

use super::Scan;
use crate::schema::{Decoder, Format, Version, parse_version};
use crate::service::browse::Place;
use crate::service::browse::message::{Candidate, Verdict, display_field};

const MAX_UNCOMPRESSED_BYTES: u32 = 64 << 20;
/// How many scanned bytes each byte of a schema counts as, because parsing takes much longer than reading.
const SCHEMA_COST_FACTOR: u64 = 8;

/// A schema version that the scan has not parsed yet.
pub(super) struct NewSchema {
    pub(super) number: u64,
    /// `None` if the registry does not have it.
    pub(super) version: Option<Arc<Version>>,
}

pub(super) fn schema_version(entry: &Entry) -> Option<u64> {
    parse_version(folio_wire::Entry::parse_trusted(&entry.payload).ok()?.metadata.schema_version()?)
}

/// Returns an entry's payload without compression. The error is a note that says why it cannot be read.
fn plain_payload<'a>(metadata: &Metadata<'_>, payload: &'a [u8]) -> Result<Cow<'a, [u8]>, String> {
    if metadata.is_encrypted() {
        Err("encrypted".to_owned())
    } else if metadata.is_chunk() && metadata.compression != 0 {
        Err("part of a compressed payload".to_owned())
    } else {
        folio_wire::decompress(metadata, payload, MAX_UNCOMPRESSED_BYTES).map_err(|error| error.to_string())
    }
}

/// The contents of an entry, as far as they can be read.
struct Unpacked<'a> {
    metadata: Metadata<'a>,
    payload: Cow<'a, [u8]>,
    /// The size of the payload before decompression.
    stored_bytes: usize,
    /// A note that says why the payload cannot be read.
    problem: Option<String>,
}

impl<'a> Unpacked<'a> {
    fn new(entry: &'a Entry) -> Self {
        // An embedded broker can store entries that are not Pulsar's messages.
        let folio_wire::Entry { metadata, payload: stored, .. } =
            folio_wire::Entry::parse_trusted(&entry.payload)
                .unwrap_or_else(|_| folio_wire::Entry::new(Metadata::new("", 0, 0), &entry.payload));
        let mut unpacked =
            Self { metadata, payload: stored.into(), stored_bytes: stored.len(), problem: None };

        match plain_payload(&metadata, stored) {
            Ok(payload) => unpacked.payload = payload,
            Err(problem) => unpacked.problem = Some(problem),
        }

        if let Some(size) = unpacked.batch_size()
            && let Some(error) = Batch::new(size, &unpacked.payload).find_map(Result::err)
        {
            unpacked.problem = Some(format!("is corrupt: {error}"));
        }
        unpacked
    }

    /// Returns the number of messages in a readable batch. Any other entry is shown as one message.
    fn batch_size(&self) -> Option<u32> {
        if self.problem.is_some() { None } else { self.metadata.messages_in_batch }
    }

    /// Returns the messages at `indexes`, each with its batch index.
    fn messages(&self, indexes: Range<u32>) -> Vec<(u32, BatchMessage<'_>)> {
        let skipped = indexes.start as usize;
        match self.batch_size() {
            Some(size) => indexes.zip(Batch::new(size, &self.payload).flatten().skip(skipped)).collect(),
            None => indexes.zip([BatchMessage::unbatched(&self.metadata, &self.payload)]).collect(),
        }
    }
}

impl Scan {
    /// Visits `entries` until the scan reaches a limit.
    pub(super) fn visit(&mut self, entries: &[Entry], schema: Option<NewSchema>) {
        if let Some(NewSchema { number, version }) = schema {
            if let Some(version) = &version {
                self.scanned_bytes += SCHEMA_COST_FACTOR * version.definition.bytes() as u64;
            }
            self.formats.insert(number, version.and_then(|version| Format::new(&version.definition).ok()));
        }

        // The decoders borrow the formats, which therefore leave `self` while it is being changed.
        let formats = std::mem::take(&mut self.formats);
        let decoders: BTreeMap<_, _> = formats
            .iter()
            .filter_map(|(number, format)| Some((*number, format.as_ref()?.decoder()?)))
            .collect();

        for entry in entries {
            if !self.visit_entry(entry, &decoders) {
                break;
            }

            let boundary = if self.is_backward { entry.position } else { entry.position.next() };
            self.page.stop = Place::before(boundary);
            if self.has_reached_limit() {
                break;
            }
        }

        self.formats = formats;
    }

    /// Visits the messages of `entry`. Returns `false` if a limit has stopped the scan within the entry.
    fn visit_entry(&mut self, entry: &Entry, decoders: &BTreeMap<u64, Decoder<'_>>) -> bool {
        let unpacked = Unpacked::new(entry);
        let metadata = &unpacked.metadata;
        self.scanned_bytes += unpacked.stored_bytes.max(unpacked.payload.len()) as u64;
        self.page.reached_ms = Some(metadata.publish_time_ms);

        // Markers are addressed to brokers.
        if metadata.marker_type.is_some() {
            return true;
        }

        let size = unpacked.batch_size().unwrap_or(1);
        let indexes = self.next_indexes(entry.position, size);
        let finishes_entry = if self.is_backward { indexes.start == 0 } else { indexes.end == size };

        // A batch can only be parsed from its start.
        let mut messages = unpacked.messages(indexes);
        if self.is_backward {
            messages.reverse();
        }

        // A chunk holds only a part of an encoded value.
        let decoder = if metadata.is_chunk() {
            None
        } else {
            schema_version(entry).and_then(|number| decoders.get(&number))
        };

        for (visited, (index, body)) in messages.into_iter().enumerate() {
            // The first message is visited despite the limits, so that every search makes progress.
            if visited > 0 && self.has_reached_limit() {
                return false;
            }

            self.page.scanned += 1;
            self.page.stop = Place::within(entry.position, if self.is_backward { index } else { index + 1 });
            if body.compacted_out {
                continue;
            }

            let candidate = Candidate {
                place: Place::within(entry.position, index),
                metadata,
                body,
                is_readable: unpacked.problem.is_none(),
                is_batched: unpacked.batch_size().is_some(),
                decoder,
            };
            match self.selector.select(&candidate, &mut self.scanned_bytes) {
                Verdict::Selected(mut message) => {
                    self.add_notes(&mut message.notes, entry, &unpacked, index);
                    self.page.messages.push(*message);
                }
                Verdict::Unsure => self.page.partly_scanned += 1,
                Verdict::Rejected => {}
            }
        }
        finishes_entry
    }

    /// Returns the batch indexes to visit in an entry of `size` messages, within the limit on scanned messages.
    fn next_indexes(&self, position: Position, size: u32) -> Range<u32> {
        let allowance = self.max_messages.saturating_sub(self.page.scanned).max(1);
        let allowance = u32::try_from(allowance).unwrap_or(u32::MAX);

        // The place may come from a link that the user has edited, so its index can exceed the batch.
        let stop = self.page.stop;
        let resume_index = if stop.position() == position { Some(stop.batch_index.min(size)) } else { None };

        if self.is_backward {
            let end = resume_index.unwrap_or(size);
            end.saturating_sub(allowance)..end
        } else {
            let start = resume_index.unwrap_or(0);
            start..size.min(start.saturating_add(allowance))
        }
    }

    /// Adds the notes about the state and the encoding of the message at `index` of `entry`.
    fn add_notes(&self, notes: &mut Vec<String>, entry: &Entry, unpacked: &Unpacked<'_>, index: u32) {
        if let Some(problem) = &unpacked.problem {
            notes.push(problem.clone());
        }

        if let Some(subscription) = &self.subscription {
            let is_acknowledged = subscription.is_acknowledged(entry.position, index);
            let note = if is_acknowledged { "not in the backlog" } else { "in the backlog" };
            notes.push(note.to_owned());
        }
        match self.topic.transaction_state(entry) {
            TransactionState::Open => notes.push("transaction open".to_owned()),
            TransactionState::Aborted => notes.push("transaction aborted".to_owned()),
            _ => {}
        }

        let metadata = &unpacked.metadata;
        if let Ok(codec @ 1..=4) = usize::try_from(metadata.compression) {
            notes.push(["LZ4", "ZLIB", "ZSTD", "SNAPPY"][codec - 1].to_owned());
        }
        if let Some(count @ 2..) = metadata.chunks
            && let Some(chunk) = metadata.chunk_id
        {
            notes.push(format!("chunk {} of {count}", u64::from(chunk) + 1));
        }
        if let Some(number) = schema_version(entry) {
            notes.push(format!("schema version {number}"));
        }
        if let Some(cluster) = metadata.replicated_from {
            notes.push(format!("from cluster {}", display_field(cluster.as_bytes())));
        }
    }
}
