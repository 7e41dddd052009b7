//! The manifest, which describes one version of the archive.
//!
//! It consists of a magic number, varints in the order of [`Archive::encode`], and a CRC-32C. The file has all
//! of that twice, because no table can be read without it.

use std::collections::BTreeMap;

use folio_sync::Arc;

use super::output::Output;
use super::table::{BlockExtent, Table};
use super::{Archive, ArchivedSegment};
use crate::encoding::{put_varint, read_bool, read_varint};
use crate::storage::error::StoreError;
use crate::storage::file::segment::{FileKind, Segment};

const MAGIC: [u8; 8] = *b"FOLIOMA5";

/// Returns the number of the manifest file that a checkpoint refers to.
pub(crate) fn manifest_number(checkpoint: u64) -> u32 {
    u32::try_from(checkpoint & u64::from(u32::MAX)).expect("the upper half is masked")
}

fn checkpoint_of(number: u32, checksum: u32) -> u64 {
    u64::from(checksum) << 32 | u64::from(number)
}

impl Archive {
    pub(super) fn manifest_file(&self) -> Option<Arc<Segment>> {
        let number = manifest_number(self.checkpoint);
        self.exists().then(|| Arc::new(Segment::with_kind(FileKind::Manifest, number, 0)))
    }

    /// Writes and syncs the manifest, and sets the checkpoint that refers to it.
    pub(super) fn write_manifest(&mut self, output: &Output<'_>) -> Result<(), StoreError> {
        let body = self.encode();
        let checksum = crc32c::crc32c(&body);

        let mut file = output.create(FileKind::Manifest)?;
        file.append(&[body.as_slice(), &checksum.to_le_bytes()].concat().repeat(2))?;
        self.has_damaged_copy = false;
        self.checkpoint = checkpoint_of(file.finish()?.slot, checksum);
        Ok(())
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        for field in
            [self.last_generation, self.log_end.0, self.log_end.1, self.next_ledger, self.next_segment]
        {
            put_varint(&mut out, field);
        }

        put_varint(&mut out, self.tables.len() as u64);
        for Table { file, id, items, depth, root } in &self.tables {
            for field in [file.slot.into(), file.size, *id, *items, *depth as u64] {
                put_varint(&mut out, field);
            }
            root.encode(&mut out);
        }

        put_varint(&mut out, self.segments.len() as u64);
        for (&id, segment) in &self.segments {
            let &ArchivedSegment { ref file, generation, live_bytes, garbage_bytes, runs, is_fragmented } =
                segment;
            put_varint(&mut out, id);
            out.push((file.kind == FileKind::Sorted).into());
            for field in [file.slot.into(), file.size, generation, live_bytes, garbage_bytes, runs] {
                put_varint(&mut out, field);
            }
            out.push(is_fragmented.into());
        }
        out
    }

    /// Decodes the manifest file with this number. Returns `None` if neither copy is intact.
    pub(crate) fn decode(number: u32, bytes: &[u8]) -> Option<Self> {
        let (first, second) = bytes.split_at(bytes.len() / 2);
        let archive = Self::decode_copy(number, first).or_else(|| Self::decode_copy(number, second))?;
        Some(Self { has_damaged_copy: first != second, ..archive })
    }

    fn decode_copy(number: u32, bytes: &[u8]) -> Option<Self> {
        let (body, checksum) = bytes.split_last_chunk::<4>()?;
        let checksum = u32::from_le_bytes(*checksum);
        if crc32c::crc32c(body) != checksum {
            return None;
        }

        let input = &mut body.strip_prefix(&MAGIC)?;
        let archive = Self {
            checkpoint: checkpoint_of(number, checksum),
            last_generation: read_varint(input)?,
            log_end: (read_varint(input)?, read_varint(input)?),
            next_ledger: read_varint(input)?,
            next_segment: read_varint(input)?,
            tables: (0..read_varint(input)?).map(|_| decode_table(input)).collect::<Option<_>>()?,
            segments: decode_segments(input)?,
            ..Self::default()
        };
        input.is_empty().then_some(archive)
    }
}

fn decode_file(kind: FileKind, input: &mut &[u8]) -> Option<Arc<Segment>> {
    let slot = read_varint(input)?.try_into().ok()?;
    Some(Arc::new(Segment::with_kind(kind, slot, read_varint(input)?)))
}

fn decode_table(input: &mut &[u8]) -> Option<Table> {
    Some(Table {
        file: decode_file(FileKind::Table, input)?,
        id: read_varint(input)?,
        items: read_varint(input)?,
        depth: u8::try_from(read_varint(input)?).ok()?.into(),
        root: BlockExtent::decode(input)?,
    })
}

fn decode_segments(input: &mut &[u8]) -> Option<BTreeMap<u64, ArchivedSegment>> {
    let mut segments = BTreeMap::new();
    for _ in 0..read_varint(input)? {
        let id = read_varint(input)?;
        let kind = if read_bool(input)? { FileKind::Sorted } else { FileKind::Log };
        let segment = ArchivedSegment {
            file: decode_file(kind, input)?,
            generation: read_varint(input)?,
            live_bytes: read_varint(input)?,
            garbage_bytes: read_varint(input)?,
            runs: read_varint(input)?,
            is_fragmented: read_bool(input)?,
        };
        segments.insert(id, segment);
    }
    Some(segments)
}
