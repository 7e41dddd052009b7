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
mod tests {
    use bytes::Bytes;
    use folio_ledger::storage::Seed;

    use super::*;
    use crate::test_util::MemoryKv;

    /// Scans `names` among other keys. Returns the number of requests, and that of the keys in their ranges.
    async fn scan(mut names: Vec<String>) -> (usize, usize) {
        names.sort_unstable();
        names.dedup();
        let keys = names.iter().map(String::as_str).chain(["l", "m", "m0", "n"]);
        let stored =
            keys.map(|key| KeyValue { key: key.to_owned(), value: Bytes::new(), revision: 1, lease: None });
        let kv = MemoryKv::with_contents(stored.collect());

        let mut pages = Pages::new("m/", true, 0);
        let mut found = Vec::new();
        let mut requests = 0;
        let mut visited = 0;
        while let Some(Range { before, .. }) = &pages.range {
            let is_inside =
                |name: &String| before.as_ref().is_none_or(|before| name.as_bytes() < &before[..]);
            visited += names.partition_point(is_inside) - found.len();
            requests += 1;
            found.extend(pages.next(&kv).await.unwrap().unwrap().into_iter().map(|found| found.key));
        }
        assert!(found == names, "{} of {} keys", found.len(), names.len());
        (requests, visited)
    }

    #[tokio::test]
    async fn a_scan_finds_every_key_and_makes_etcd_visit_each_a_few_times() {
        const KEYS: usize = 200_000;
        let mut seed = Seed::new(1);
        let name_of: [&mut dyn FnMut(usize) -> String; 4] = [
            &mut |index| format!("m/ledgers/tenant/namespace/topic-{index}"),
            &mut |index| format!("m/cursors/{:016x}/0000/all", index * 7),
            &mut |index| format!("m/ledgers/t{}/n{}/é{}", index % 7, index % 1_000, index),
            &mut |_| format!("m/{:016x}", seed.draw()),
        ];

        for (shape, name_of) in name_of.into_iter().enumerate() {
            let (requests, visited) = scan((0..KEYS).map(name_of).collect()).await;
            // Without bounds, it would visit each key 50 times on average.
            assert!(
                visited <= 12 * KEYS && requests <= 3 * KEYS / PAGE_KEYS,
                "{shape}: {requests}, {visited}"
            );
        }
    }

    #[tokio::test]
    async fn a_scan_of_less_than_a_page_takes_one_request_and_edge_cases_lose_no_key() {
        assert_eq!(scan(Vec::new()).await.0, 1);
        assert_eq!(scan((1..PAGE_KEYS).map(|index| format!("m/{index}")).collect()).await.0, 1);

        for count in [PAGE_KEYS, PAGE_KEYS + 1, 3 * PAGE_KEYS] {
            scan((0..count).map(|index| format!("m/{}", "a".repeat(index))).collect()).await;
            let last = |index: usize| char::from_u32(0x10_ffff - u32::try_from(index).unwrap()).unwrap();
            scan((0..count).map(|index| format!("m/{}", last(index))).chain(["m/".to_owned()]).collect())
                .await;
        }
    }
}
