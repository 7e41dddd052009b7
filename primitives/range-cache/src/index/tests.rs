//! Single-threaded tests of walks, node reuse and reclamation.

use folio_sync::atomic::AtomicU32;
use folio_sync::{Arc, OnceLock};

use super::pool::Pooled;
use super::*;
use crate::range::{Position, Span};

/// The number of entry IDs in a region.
const REGION: i64 = 131_072;

/// Links an empty page for `position`, with one slot reserved.
fn link<T>(index: &Index<T>, position: Position) -> Owned<T> {
    match index.link(None, Linked::boxed(PageKey::of(position).0)) {
        Link::Linked(page) => page,
        Link::Found(..) => panic!("the page for {position:?} is already linked"),
    }
}

/// Seals and unlinks an empty page that `link` returned.
fn unlink<T>(index: &Index<T>, page: &Linked<T>) {
    assert_eq!(page.page.give_back(1), crate::page::Fate::Sealed);
    assert!(index.unlink(page));
}

/// Returns the first position of each page that a walk over `span` visits.
fn walk(index: &Index<()>, span: Span) -> Vec<Position> {
    let mut visited = Vec::new();
    index.walk(span, |page, _| visited.push(page.key.position(0)));
    visited
}

fn has_no_heads(index: &Index<()>) -> bool {
    index.root.iter().all(|word| word.load(Ordering::Relaxed) == 0)
}

#[test]
fn walk_visits_each_region_once_and_in_order() {
    for regions in [31, 32, 33, 64, 100] {
        let index = Index::new(Arc::default());
        let positions: Vec<_> = (0..regions).map(|n| (n / 50, n % 50 * REGION)).collect();
        for position in &positions {
            link(&index, *position);
        }
        assert_eq!(walk(&index, Span::ALL), positions);
    }
}

#[test]
fn walk_of_one_ledger_finds_the_regions_below_the_shared_levels_of_its_lanes() {
    let index = Index::new(Arc::default());
    let positions = |ledger| (-100..100).map(move |region| (ledger, region * REGION));
    for position in (1..4).flat_map(positions) {
        link(&index, position);
    }
    assert_eq!(walk(&index, Span::ledger(2)), positions(2).collect::<Vec<_>>());
}

#[test]
fn walk_crosses_a_region_boundary() {
    let index = Index::new(Arc::default());
    let positions = [(1, REGION - 64), (1, REGION)];
    for position in positions {
        link(&index, position);
    }
    assert_eq!(walk(&index, Span::of(&(positions[0]..=positions[1])).unwrap()), positions);
}

#[test]
fn bytes_counts_heads_and_leaves() {
    let index = Index::<()>::new(Arc::default());
    assert_eq!(index.bytes(), 0);
    link(&index, (1, 0));
    assert_eq!(index.bytes(), 2 * size_of::<Node>());
    link(&index, (1, REGION - 1));
    assert_eq!(index.bytes(), 3 * size_of::<Node>());
}

#[test]
fn nodes_are_reused_after_their_pages_are_unlinked() {
    let index = Index::new(Arc::default());
    let bytes = [1, 2, 3].map(|ledger| {
        // There are more regions than root words, so some heads are children of other heads.
        let pages: Vec<_> = (0..100).map(|region| link(&index, (ledger, region * REGION))).collect();
        for page in &pages {
            unlink(&index, page);
        }
        assert!(has_no_heads(&index));
        index.bytes()
    });
    assert_eq!(bytes, [bytes[0]; 3]);
}

#[test]
fn duplicate_link_releases_its_reservation() {
    let index = Index::new(Arc::default());
    let page = link(&index, (1, 0));
    assert!(matches!(index.link(None, Linked::boxed(page.key)), Link::Found(..)));
    unlink(&index, &page);
    assert!(has_no_heads(&index));
}

#[test]
fn link_replaces_a_sealed_head() {
    let index = Index::<()>::new(Arc::default());
    let key = PageKey::of((1, 0)).0;
    let head = index.enter_head(key).number();
    // Seal the head without unlinking it, as a stalled thread would.
    assert!(index.nodes.heads.get(head).leave(head).is_some());
    link(&index, (1, 0));
    assert!(index.find(key).is_some());
    assert_eq!(index.nodes.heads.bytes(), size_of::<Node>());
}

#[test]
fn sealed_or_reused_node_cannot_be_entered() {
    let pool = Pool::new();
    let old = Node::take(&pool, ROOT, 0, (1, 0));
    let node = pool.get(old.number());
    assert!(node.leave(old.number()) == Some(old));
    assert_eq!(node.enter(old), Err(Closed::Sealed));
    Node::put(&pool, old);
    let new = Node::take(&pool, ROOT, 0, (2, 0));
    assert_eq!(new.number(), old.number());
    assert_eq!(node.enter(old), Err(Closed::Stale));
    assert_eq!(node.enter(new), Ok(()));
}

#[test]
#[cfg_attr(miri, ignore = "too slow")]
fn reader_count_does_not_overflow_into_the_page_address() {
    let word = AtomicU64::new(0);
    let page = Linked::<()>::link(Linked::boxed(PageKey::of((1, 0)).0), &word).ok().unwrap();
    let idle = word.load(Ordering::Relaxed);
    let mut readers = vec![Counted::<()>::enter(&word)];
    assert_eq!(word.load(Ordering::Relaxed), idle + 1, "the first reader is counted in the word");
    readers.resize_with(1 << 16, || Counted::enter(&word));
    assert_eq!(word.load(Ordering::Relaxed) >> 16, idle >> 16);
    drop(readers);
    assert_eq!(word.load(Ordering::Relaxed), idle);
    assert!(page.unlink(&word));
}

#[test]
fn dropping_the_index_drops_the_values_of_linked_pages() {
    let index = Index::new(Arc::default());
    let value = Arc::new(());
    assert!(link(&index, (1, 0)).page.append(&mut crate::page::Single::new(0, Arc::clone(&value))));
    assert_eq!(Arc::strong_count(&value), 2);
    drop(index);
    assert_eq!(Arc::strong_count(&value), 1);
}

#[test]
fn dropping_a_pool_drops_its_nodes() {
    #[derive(Default)]
    struct Tracked {
        next: AtomicU32,
        value: OnceLock<Arc<()>>,
    }

    impl Pooled for Tracked {
        fn next(&self) -> &AtomicU32 {
            &self.next
        }
    }

    let (pool, value) = (Pool::<Tracked>::new(), Arc::new(()));
    for _ in 0..20 {
        pool.get(pool.take()).value.set(Arc::clone(&value)).unwrap();
    }
    drop(pool);
    assert_eq!(Arc::strong_count(&value), 1);
}

#[test]
fn page_word_preserves_a_tagged_pointer_with_any_reader_count() {
    use super::linked::{pack, unpack};

    for tag in 0..=0xFF_u64 {
        for address in [0x40, 0x7F12_3456_7880, 0xFFFF_FFFF_FFC0] {
            let pointer = tag << 56 | address;
            for readers in [0, 1, 2 * crate::size::MOST_COUNTED - 1] {
                assert_eq!(unpack(pack(pointer) + readers), pointer);
            }
        }
    }
    for wide in (48..56).map(|bit| 1 << bit | 0x40) {
        assert_ne!(unpack(pack(wide)), wide, "`Linked::boxed` must detect {wide:#x}");
    }
}
