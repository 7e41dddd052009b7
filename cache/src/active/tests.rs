//! Tests of the tree's depth, which bounds the cost of an operation.

use super::tree::Tree;

/// The maximum depth allowed for 10,000 positions. A perfectly balanced tree has depth 14.
const MAX_DEPTH: u32 = 40;

#[test]
fn tree_stays_shallow_for_any_order_of_inserts_and_moves() {
    const CURSORS: i64 = 10_000;
    type Order = fn(i64) -> i64;
    let orders: [(&str, Order); 4] = [
        ("rising", |at| at),
        ("falling", |at| CURSORS - at),
        ("from both ends", |at| if at % 2 == 0 { at } else { -at }),
        ("scattered", |at| at * 7_919 % CURSORS),
    ];

    for (name, order) in orders {
        let mut tree = Tree::new();
        (0..CURSORS).for_each(|at| tree.insert((1, order(at))));
        assert!(tree.depth() <= MAX_DEPTH, "{name}: {} deep", tree.depth());

        // The cursors overtake each other, as batch readers do.
        for round in 0..3 {
            for at in 0..CURSORS {
                let from = order(at) + round * CURSORS;
                tree.remove((1, from));
                tree.insert((1, from + CURSORS));
            }
            assert!(tree.depth() <= MAX_DEPTH, "{name}, round {round}: {} deep", tree.depth());
        }

        assert_eq!(tree.len(), u32::try_from(CURSORS).unwrap());
        assert_eq!(tree.nodes(), usize::try_from(CURSORS).unwrap() + 1, "moves must reuse nodes");
    }
}

#[test]
fn cursors_at_the_same_position_share_a_node() {
    let mut tree = Tree::new();
    (0..10_000).for_each(|_| tree.insert((1, 7)));
    assert_eq!((tree.len(), tree.depth(), tree.at_or_before((1, 7))), (10_000, 1, 10_000));

    (0..10_000).for_each(|_| tree.remove((1, 7)));
    assert_eq!((tree.len(), tree.depth(), tree.first()), (0, 0, None));
}
