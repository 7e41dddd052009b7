//! The ledger list of a managed ledger, split into pages so that updates stay small as the list grows.
//!
//! The newest ledgers are stored in the record. Older ones move to immutable pages under
//! `ledger-pages/<id>/<page>`, in the same commit as the record that first refers to them.
//!
//! A trimmed page is deleted by a later commit than the trim. If the outcome of the trim is unknown, the
//! writer continues from its previous record, which still needs the page.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use folio_sync::Arc;

use crate::encoding::{put_varint, read_varint, read_varint_i64};
use crate::storage::{Change, Expected};

/// The maximum number of ledgers in a page.
const PAGE_LEDGERS: usize = 64;

pub(crate) const PAGE_PREFIX: &str = "ledger-pages/";

/// A ledger in the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ListedLedger {
    pub(crate) ledger: i64,
    pub(crate) entries: i64,
    pub(crate) bytes: u64,
    /// The close time in milliseconds since the Unix epoch, or 0 while the ledger is open.
    pub(crate) closed_at: u64,
}

/// Ledgers in ascending order. Cloning it does not copy the paged ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct LedgerList {
    /// The ledgers that are stored in the record. An open or empty ledger is always the last of these.
    pub(crate) tail: Vec<ListedLedger>,
    /// The pages in `page_range`, once they are loaded.
    pages: Option<Arc<VecDeque<Arc<Vec<ListedLedger>>>>>,
    page_range: Range<u64>,
    /// How many ledgers of the first page are trimmed.
    trimmed: usize,
    /// Pages from this one to the start of `page_range` are trimmed but not yet deleted.
    first_stored_page: u64,
}

fn page_key(id: u64, page: u64) -> String {
    format!("{PAGE_PREFIX}{id:016x}/{page:08x}")
}

fn page_change(id: u64, page: u64, value: Option<Bytes>) -> Change {
    Change { key: page_key(id, page), expected: Expected::Any, value }
}

impl LedgerList {
    pub(crate) fn new(ledgers: Vec<ListedLedger>) -> Self {
        Self { tail: ledgers, ..Self::default() }
    }

    fn pages(&self) -> impl DoubleEndedIterator<Item = &Arc<Vec<ListedLedger>>> {
        self.pages.iter().flat_map(|pages| pages.iter())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &ListedLedger> {
        self.pages().flat_map(|page| page.iter()).skip(self.trimmed).chain(&self.tail)
    }

    pub(crate) fn last(&self) -> Option<&ListedLedger> {
        self.tail.last().or_else(|| self.pages().next_back()?.last())
    }

    pub(crate) fn find(&self, ledger: i64) -> Option<&ListedLedger> {
        let page = self.pages.as_ref().and_then(|pages| {
            let index = pages.partition_point(|page| page.last().is_some_and(|last| last.ledger < ledger));
            pages.get(index)?.get(if index == 0 { self.trimmed } else { 0 }..)
        });

        let candidates = page.unwrap_or(&self.tail);
        candidates.binary_search_by_key(&ledger, |listed| listed.ledger).ok().map(|index| &candidates[index])
    }

    /// Replaces all ledgers. The present pages count as trimmed, so that a later commit deletes them.
    #[cfg(not(any(loom, shuttle)))]
    pub(crate) fn replace(&mut self, ledgers: Vec<ListedLedger>) {
        let page_range = self.page_range.end..self.page_range.end;
        *self = Self { page_range, first_stored_page: self.first_stored_page, ..Self::new(ledgers) };
    }

    /// Removes the `count` oldest ledgers.
    pub(crate) fn trim(&mut self, count: usize) {
        let mut pages: VecDeque<_> = self.pages().cloned().collect();
        self.trimmed += count;
        // Remove the pages that are now trimmed entirely.
        while let Some(length) = pages.front().map(|page| page.len()).filter(|&length| length <= self.trimmed)
        {
            pages.pop_front();
            self.trimmed -= length;
            self.page_range.start += 1;
        }

        if pages.is_empty() {
            self.tail.drain(..std::mem::take(&mut self.trimmed));
        }
        self.pages = if pages.is_empty() { None } else { Some(Arc::new(pages)) };
    }

    /// Moves full pages out of the tail, or with `all` every ledger but the last. Returns the page writes.
    pub(crate) fn seal_pages(&mut self, id: u64, all: bool) -> Vec<Change> {
        let sealable = self.tail.len().saturating_sub(1);
        let count = if all { sealable } else { sealable - sealable % PAGE_LEDGERS };
        if count == 0 {
            return Vec::new();
        }

        let mut pages: VecDeque<_> = self.pages().cloned().collect();
        let mut changes = Vec::new();
        for page in self.tail[..count].chunks(PAGE_LEDGERS) {
            let mut value = Vec::new();
            put_ledgers(&mut value, page);
            changes.push(page_change(id, self.page_range.end, Some(value.into())));
            pages.push_back(Arc::new(page.to_vec()));
            self.page_range.end += 1;
        }

        self.tail.drain(..count);
        self.pages = Some(Arc::new(pages));
        changes
    }

    /// Returns the deletions of up to `max` pages that earlier, successful commits have trimmed.
    pub(crate) fn delete_trimmed_pages(&mut self, id: u64, max: usize) -> Vec<Change> {
        let end = self.page_range.start.min(self.first_stored_page.saturating_add(max as u64));
        let first = std::mem::replace(&mut self.first_stored_page, end);
        (first..end).map(|page| page_change(id, page, None)).collect()
    }

    /// Returns the deletions of all pages, including one that a commit of unknown outcome may have added.
    pub(crate) fn delete_all_pages(&self, id: u64) -> impl Iterator<Item = Change> {
        (self.first_stored_page..=self.page_range.end).map(move |page| page_change(id, page, None))
    }

    /// Returns the keys of the values that [`load_pages`](Self::load_pages) needs.
    pub(crate) fn page_keys(&self, id: u64) -> impl Iterator<Item = String> + use<> {
        self.page_range.clone().map(move |page| page_key(id, page))
    }

    /// Completes a decoded list. Returns `None` if a page is missing or invalid, and leaves only the tail.
    pub(crate) fn load_pages(&mut self, values: impl IntoIterator<Item = Bytes>) -> Option<()> {
        let decode = |value: Bytes| {
            let mut rest = &value[..];
            read_ledgers(&mut rest).filter(|page| rest.is_empty() && !page.is_empty()).map(Arc::new)
        };
        let pages: VecDeque<_> = values.into_iter().map(decode).collect::<Option<_>>()?;

        let all = pages.iter().flat_map(|page| page.iter()).chain(&self.tail);
        let is_valid = pages.len() as u64 == self.page_range.end - self.page_range.start
            && self.trimmed < pages.front().map_or(1, |page| page.len())
            && all.is_sorted_by(|older, newer| older.ledger < newer.ledger);
        if !is_valid {
            return None;
        }

        self.pages = if pages.is_empty() { None } else { Some(Arc::new(pages)) };
        Some(())
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_ledgers(out, &self.tail);
        for value in [self.first_stored_page, self.page_range.start, self.page_range.end, self.trimmed as u64]
        {
            put_varint(out, value);
        }
    }

    /// Decodes the part that is stored in the record. Records of version 1 are not paged.
    pub(super) fn decode(input: &mut &[u8], is_paged: bool) -> Option<Self> {
        let mut list = Self::new(read_ledgers(input)?);
        if is_paged {
            list.first_stored_page = read_varint(input)?;
            list.page_range = read_varint(input)?..read_varint(input)?;
            list.trimmed = read_varint(input)?.try_into().ok()?;
        }

        [list.first_stored_page, list.page_range.start, list.page_range.end].is_sorted().then_some(list)
    }
}

fn put_ledgers(out: &mut Vec<u8>, ledgers: &[ListedLedger]) {
    put_varint(out, ledgers.len() as u64);
    let mut previous = 0;
    for listed in ledgers {
        put_varint(out, (listed.ledger - previous).cast_unsigned());
        previous = listed.ledger;
        put_varint(out, listed.entries.cast_unsigned());
        put_varint(out, listed.bytes);
        put_varint(out, listed.closed_at);
    }
}

fn read_ledgers(input: &mut &[u8]) -> Option<Vec<ListedLedger>> {
    let mut ledgers = Vec::new();
    let mut previous = 0_i64;
    for _ in 0..read_varint(input)? {
        let ledger = previous.checked_add(read_varint_i64(input)?)?;
        if ledger <= previous && !ledgers.is_empty() {
            return None;
        }
        previous = ledger;

        let entries = read_varint_i64(input)?;
        let bytes = read_varint(input)?;
        let closed_at = read_varint(input)?;
        ledgers.push(ListedLedger { ledger, entries, bytes, closed_at });
    }
    Some(ledgers)
}
