//! Reads the values of a damaged file by following its pages, without redb.
//!
//! redb rejects a whole file if its length is wrong or its own tables are damaged. This reader needs only the
//! pages between the header and a value. It reads the current commit alone, because an unreferenced page can
//! hold a value that was since changed or deleted.
//!
//! These are the parts of redb's file format 3 that it uses. Integers are little-endian.
//!
//! | Structure | Layout |
//! |---|---|
//! | header | flags at 9; pages in a region at 20; full regions at 24; further pages at 28; commits at 64 and 192 |
//! | commit | the root page of the tree of tables at 8 |
//! | table | 1 at 9 if it has a root page, which follows |
//! | page number | bits 0 to 19: index; bits 20 to 39: region; from bit 59: log2 of the size in pages |
//! | branch | 2; key count at 2; from 8, a 16-byte checksum for each child, then their page numbers |
//! | leaf | 1; pair count at 2; from 4, the end offsets of keys and of values, then the keys and the values |

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io;
use std::path::Path;

use bytes::Bytes;
use folio_log::unstable::platform::read_exact_at;
use redb::TableHandle;

use super::error::RedbError;
use super::format::{
    DIGEST_SUM_KEY, FORMAT_KEY, FORMAT_VERSION, STORE_TABLE, VALUES_TABLE, check_value, file_damage,
    key_digest,
};
use super::{MetadataReport, RedbMetadata, base_name};
use crate::storage::OpenError;

const PAGE_BYTES: u64 = 4096;
/// A bound on log2 of a page's size in pages, far above what the largest value needs.
const MAX_PAGE_ORDER: u64 = 10;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;

/// Keys with their values, which are `None` if they are damaged.
type Values = Vec<(String, Option<Bytes>)>;

/// Checks a metadata file without changing it, and returns all values that can be found.
pub(crate) fn salvage(path: &Path) -> Result<(MetadataReport, Values), OpenError> {
    let mut values = Values::new();
    let checked = RedbMetadata::check_and_visit(path, |key, value| values.push((key.to_owned(), value)));
    let mut report = match checked {
        Err(OpenError::Damaged(damages)) => MetadataReport { damages, ..MetadataReport::default() },
        report => report?,
    };
    if report.damages.is_empty() {
        return Ok((report, values));
    }
    let pages = Pages::open(path).map_err(|error| OpenError::from(error).with_path(path.display()))?;
    let has_wrong_length = pages.expected_len() != Some(pages.len);
    if !has_wrong_length && report.values > 0 {
        return Ok((report, values));
    }
    let tables = pages.read_tree(pages.root(), None);
    let read_table = |name: &str, value_bytes| {
        let definition = tables.get(name).filter(|definition| definition.get(9) == Some(&1));
        pages.read_tree(definition.and_then(|definition| integer(definition, 10, 8)), value_bytes)
    };
    let (stored, store) = (read_table(VALUES_TABLE.name(), None), read_table(STORE_TABLE.name(), Some(8)));
    if stored.is_empty() {
        return Ok((report, values));
    }
    let (file, number) = (base_name(path), |key: &str| integer(store.get(key)?, 0, 8));
    // The pages' checksums are not verified, so they are trusted only if the length explains the damage.
    if has_wrong_length {
        if let Some(found) = number(FORMAT_KEY).filter(|&found| found > FORMAT_VERSION.into()) {
            return Err(RedbError::UnsupportedFormat(found).into_open_error(&file).with_path(path.display()));
        }
        let digest_sum = stored.keys().fold(0_u64, |sum, key| sum.wrapping_add(key_digest(key)));
        let are_keys_intact = number(DIGEST_SUM_KEY) == Some(digest_sum);
        let damages = vec![file_damage(&file, "unexpected file length")];
        report = MetadataReport { damages, are_keys_intact, has_wrong_length, ..MetadataReport::default() };
    }
    let values = stored.into_iter().map(|(key, stored)| {
        let value = check_value(&mut report, &file, &key, &stored);
        (key, value)
    });
    let values = values.collect();
    Ok((report, values))
}

/// Returns the integer of `size` bytes at `offset`.
fn integer(bytes: &[u8], offset: usize, size: usize) -> Option<u64> {
    Some(bytes.get(offset..)?.get(..size)?.iter().rfold(0, |value, &byte| value << 8 | u64::from(byte)))
}

/// A redb file. Bytes after its end, and pages that the disk cannot read, are read as zeros.
struct Pages {
    file: File,
    len: u64,
    header: Vec<u8>,
}

impl Pages {
    fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let mut pages = Self { len: file.metadata()?.len(), file, header: Vec::new() };
        pages.header = pages.read(0, PAGE_BYTES);
        Ok(pages)
    }

    fn read(&self, offset: u64, len: u64) -> Vec<u8> {
        let [len, available] = [len, len.min(self.len.saturating_sub(offset))]
            .map(|len| usize::try_from(len).expect("the size of a page is limited"));
        let mut bytes = vec![0; len];
        if read_exact_at(&self.file, &mut bytes[..available], offset).is_err() {
            bytes.fill(0);
        }
        bytes
    }

    /// Returns the offset of page `index` of `region`.
    fn offset(&self, region: u64, index: u64) -> Option<u64> {
        let earlier = region.checked_mul(integer(&self.header, 20, 4)?)?;
        earlier.checked_add(1 + index)?.checked_mul(PAGE_BYTES)
    }

    /// Returns the length of the file according to its header.
    fn expected_len(&self) -> Option<u64> {
        self.offset(integer(&self.header, 24, 4)?, integer(&self.header, 28, 4)?)
    }

    /// Returns the root page of the current commit.
    fn root(&self) -> Option<u64> {
        integer(&self.header, 64 + 128 * usize::from(self.header[9] & 1) + 8, 8)
    }

    fn read_page(&self, number: u64) -> Option<Vec<u8>> {
        let order = Some(number >> 59).filter(|&order| order <= MAX_PAGE_ORDER)?;
        let offset = self.offset(number >> 20 & 0xf_ffff, (number & 0xf_ffff >> order) << order)?;
        (offset < self.len).then(|| self.read(offset, PAGE_BYTES << order))
    }

    /// Returns the pairs that can be reached from `root`. `value_bytes` is the size of fixed-size values.
    fn read_tree(&self, root: Option<u64>, value_bytes: Option<usize>) -> BTreeMap<String, Vec<u8>> {
        let (mut pairs, mut visited, mut pending) = (BTreeMap::new(), HashSet::new(), Vec::from_iter(root));
        while let Some(number) = pending.pop() {
            // A damaged page number can form a cycle.
            let Some(page) = visited.insert(number).then(|| self.read_page(number)).flatten() else {
                continue;
            };
            let count = usize::from(u16::from_le_bytes([page[2], page[3]]));
            if page[0] == BRANCH {
                let children = 8 + 16 * (count + 1);
                pending.extend((0..=count).map_while(|index| integer(&page, children + 8 * index, 8)));
            } else if page[0] == LEAF {
                pairs.extend((0..count).filter_map(|index| leaf_pair(&page, count, index, value_bytes)));
            }
        }
        pairs
    }
}

/// Returns pair `index` of a leaf that has `count` pairs.
fn leaf_pair(
    page: &[u8],
    count: usize,
    index: usize,
    value_bytes: Option<usize>,
) -> Option<(String, Vec<u8>)> {
    // The values follow the keys, so each item starts where the previous one ends.
    let stored_ends = if value_bytes.is_some() { count } else { 2 * count };
    let stored_end = |item: usize| usize::try_from(integer(page, 4 + 4 * item, 4)?).ok();
    let end = |item: usize| match value_bytes {
        Some(size) if item >= count => stored_end(count - 1)?.checked_add(size * (item - count + 1)),
        _ => stored_end(item),
    };
    let item =
        |item: usize| page.get(item.checked_sub(1).map_or(Some(4 + 4 * stored_ends), end)?..end(item)?);
    Some((str::from_utf8(item(index)?).ok()?.to_owned(), item(count + index)?.to_vec()))
}
