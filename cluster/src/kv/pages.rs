//! Reads the keys that start with a prefix, one page at a time.
//!
//! etcd visits every key of a range to count them, even if it returns only a few. Asking for all remaining keys each
//! time would make a scan quadratic. Each request therefore ends at a guess of where the next few pages end.

use super::{KeyValue, Kv, KvError, Op, Range, Txn};

/// The number of keys that one request reads.
const PAGE_KEYS: usize = 2_000;

pub(crate) struct Pages {
    /// The next request, or `None` after the last page.
    range: Option<Range>,
    /// The number of bytes by which the next short page shortens the bound.
    widening: usize,
}

impl Pages {
    /// Starts a scan at `revision`, or at the current one if it is 0.
    pub(crate) fn new(prefix: &str, keys_only: bool, revision: i64) -> Self {
        let range =
            Range { prefix: prefix.to_owned(), limit: PAGE_KEYS, revision, keys_only, ..Range::default() };
        Self { range: Some(range), widening: 1 }
    }

    /// Returns the next keys, which may be none although more follow.
    pub(crate) async fn next(&mut self, kv: &dyn Kv) -> Result<Option<Vec<KeyValue>>, KvError> {
        let Some(mut range) = self.range.take() else { return Ok(None) };
        let mut reply = kv.txn(Txn::always(vec![Op::Range(range.clone())])).await?;
        let page = reply.take(0);

        if range.revision == 0 {
            range.revision = reply.revision;
        }
        if let Some(last) = page.last() {
            range.after = Some(last.key.clone());
        }

        let bound = if page.len() == PAGE_KEYS {
            self.widening = 1;
            extrapolate(page[0].key.as_bytes(), page[PAGE_KEYS - 1].key.as_bytes())
        } else if let Some(bound) = &range.before {
            // Doubling keeps the requests few at the end of keys that have a long start in common.
            let kept = &bound[..bound.len().saturating_sub(self.widening)];
            self.widening *= 2;
            raise_last_byte(kept, 2)
        } else {
            return Ok(Some(page));
        };

        range.before = (bound.len() > range.prefix.len()).then_some(bound);
        self.range = Some(range);
        Ok(Some(page))
    }
}

/// Returns a key that is at least as far after `last` as that is after `first`.
fn extrapolate(first: &[u8], last: &[u8]) -> Vec<u8> {
    debug_assert!(first < last, "a page is sorted");
    let common = first.iter().zip(last).take_while(|(a, b)| a == b).count();
    let distance = first.get(common).map_or(1, |byte| last[common] - byte);
    raise_last_byte(&last[..=common], distance.saturating_add(1))
}

/// Returns a key after all that start with `start`, whose bytes must be below 0xff like those of UTF-8.
fn raise_last_byte(start: &[u8], amount: u8) -> Vec<u8> {
    let mut key = start.to_vec();
    if let Some(last) = key.last_mut() {
        *last = last.saturating_add(amount);
    }
    key
}

#[cfg(test)]
mod tests;
