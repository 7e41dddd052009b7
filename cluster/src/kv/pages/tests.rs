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
        let is_inside = |name: &String| before.as_ref().is_none_or(|before| name.as_bytes() < &before[..]);
        visited += names.partition_point(is_inside) - found.len();
        requests += 1;
        found.extend(pages.next(&kv).await.unwrap().unwrap().into_iter().map(|found| found.key));
    }
    assert!(found == names, "{} of {} keys", found.len(), names.len());
    (requests, visited)
}

#[tokio::test]
#[ignore = "slow"]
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
        assert!(visited <= 12 * KEYS && requests <= 3 * KEYS / PAGE_KEYS, "{shape}: {requests}, {visited}");
    }
}

#[tokio::test]
async fn a_scan_of_less_than_a_page_takes_one_request_and_edge_cases_lose_no_key() {
    assert_eq!(scan(Vec::new()).await.0, 1);
    assert_eq!(scan((1..PAGE_KEYS).map(|index| format!("m/{index}")).collect()).await.0, 1);

    for count in [PAGE_KEYS, PAGE_KEYS + 1, 3 * PAGE_KEYS] {
        scan((0..count).map(|index| format!("m/{}", "a".repeat(index))).collect()).await;
        let last = |index: usize| char::from_u32(0x10_ffff - u32::try_from(index).unwrap()).unwrap();
        scan((0..count).map(|index| format!("m/{}", last(index))).chain(["m/".to_owned()]).collect()).await;
    }
}
