//! Reads a log with two readers that divide the key hashes between them.

use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::{Command, command};

use super::link::{self, Link};
use super::state::Id;
use super::world::World;
use crate::client::ID;

/// Returns the IDs and ack sets from `first` on that a reader of `hashes` receives, up to its last message ID.
fn read_range(world: &World, log: &str, first: Id, hashes: command::HashRange) -> Vec<(Id, Vec<u64>)> {
    let Command::Subscribe(mut request) = link::reader(log, "key-range", Some(first)) else { unreachable!() };
    request.key_shared =
        Some(message!(command::KeySharedPolicy { is_sticky: true, hash_ranges: vec![hashes] }));
    let mut link = Link::connect(world.owner(log));
    link.try_request(&Command::Subscribe(request)).unwrap();

    let response =
        link.request(&Command::GetLastMessageId(message!(command::ConsumerRequest { consumer_id: ID })));
    let Command::GetLastMessageIdResponse(response) = response else { panic!("{response:?}") };
    let last = (response.last_message_id.ledger, response.last_message_id.entry);

    let mut received = Vec::new();
    link.send(&link::flow(1_000_000));
    wait_until(&format!("the reader of {hashes:?} reaches {last:?}"), || {
        while let Some((event, _)) = link.poll() {
            if let Command::Message(delivery) = event {
                received.push(((delivery.message_id.ledger, delivery.message_id.entry), delivery.ack_set));
            }
        }
        last < first || received.last().is_some_and(|(id, _)| *id == last)
    });

    link.try_request(&link::close_consumer()).unwrap();
    received
}

/// Checks that each retained message goes to exactly one of the readers, in order.
pub(super) fn read(world: &mut World) -> Option<()> {
    let name = world.pick_log(|model, log| model.logs[log].retained_from < model.logs[log].entries.len())?;
    let split = world.random.below(65_535_i32);
    world.note(format_args!("read {name} in two ranges of keys, split after {split}"));

    let log = &world.model.logs[&name];
    let expected: Vec<Id> = log.entries[log.retained_from..].iter().map(|(id, _)| *id).collect();
    let mut received = Vec::new();
    for (start, end) in [(0, split), (split + 1, 65_535)] {
        let ids = read_range(world, &name, expected[0], message!(command::HashRange { start, end }));
        assert!(ids.is_sorted(), "{name}: {ids:?}");
        received.extend(ids);
    }

    // A batch goes to one reader whole, or to both with disjoint ack sets.
    received.sort_unstable();
    let mut ids = Vec::new();
    for copies in received.chunk_by(|left, right| left.0 == right.0) {
        let is_divided = match copies {
            [(_, ack_set)] => ack_set.is_empty(),
            [(_, low), (_, high)] => {
                !low.is_empty() && !high.is_empty() && low.iter().zip(high).all(|(low, high)| low & high == 0)
            }
            _ => false,
        };
        assert!(is_divided, "{name}: {copies:?}");
        ids.push(copies[0].0);
    }
    assert_eq!(ids, expected, "{name}");
    world.await_disconnects(&name);
    Some(())
}
