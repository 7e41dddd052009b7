//! The encoding of objects.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::log::scratch::Scratch;
use crate::log::table::{Extent, ObjectBuilder, SLICE_BYTES, START_BYTES, Slice, Table};

fn build(ledgers: &[Vec<Vec<u8>>]) -> (Bytes, Table) {
    let mut scratch = Scratch::default();
    let mut builder = ObjectBuilder::new(&mut scratch);
    for (tag, entries) in (1..).zip(ledgers) {
        builder.section(tag, Extent::default(), None);
        (5..).zip(entries).for_each(|(id, entry)| builder.entry(id, entry));
    }
    builder.finish(ObjectName::Data(9), 0, &[])
}

fn entries(object: &Bytes, slice: &Slice) -> Vec<Bytes> {
    let [start, end] =
        [slice.range().start, slice.range().end].map(|offset| usize::try_from(offset).unwrap());
    slice.split(object.slice(start..end)).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn an_object_returns_its_entries(ledgers in vec(vec(vec(any::<u8>(), 0..200), 1..6), 0..5)) {
        let (object, table) = build(&ledgers);
        prop_assert_eq!(Table::load(ObjectName::Data(9), &object), Some(table.clone()));
        for (tag, expected) in (1..).zip(&ledgers) {
            let slices = &table.section(tag).unwrap().slices;
            prop_assert_eq!(&slices.iter().flat_map(|slice| entries(&object, slice)).collect::<Vec<_>>(), expected);
        }
        let table_bytes = usize::try_from(Table::stored_bytes(&object).unwrap()).unwrap();
        prop_assert!((0..table_bytes).all(|length| Table::load(ObjectName::Data(9), &object[..length]).is_none()));
    }
}

#[test]
fn a_slice_exceeds_its_size_only_for_one_large_entry() {
    let sizes = [SLICE_BYTES / 3, SLICE_BYTES / 3, SLICE_BYTES / 2, 2 * SLICE_BYTES, 1];
    let (object, table) = build(&[sizes.map(|size| vec![7; size]).into()]);
    let slices: Vec<_> = table.slices().map(|slice| (slice.first, entries(&object, slice).len())).collect();
    assert_eq!(slices, [(5, 2), (7, 1), (8, 1), (9, 1)]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_table_longer_than_the_first_request_is_read() {
    let engines = MemoryEngines::new();
    let writer = Node::start(&engines);
    for ledger in 0..10_000 {
        writer.create(ledger).await;
    }
    writer.fill(0..10_000, 0..1).await;
    assert!(
        Table::stored_bytes(&engines.objects.contents().pop_first().unwrap().1) > Some(START_BYTES as u64)
    );
    Node::start(&engines).assert_holds(9_999, 1).await;
}
