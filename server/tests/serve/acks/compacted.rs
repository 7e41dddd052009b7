//! Durable compacted consumers, whose batches have lost messages and may be older than the log.

use std::collections::BTreeSet;

use folio::Server;
use folio_broker::ledger::storage::Seed;
use folio_test_support::count;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode, SubscriptionType};

use super::peer::{Dialect, Peer, Received, values};
use super::{T, TOPIC, backlog, java, publish, unload};
use crate::client::{Client, ID, change, server};
use crate::compaction::compact;

const DIALECTS: [Dialect; 5] =
    [Dialect::Java, Dialect::RecentJava, Dialect::EarlyJava, Dialect::Native, Dialect::NativeWithAckSets];

fn consumer(server: &Server, dialect: Dialect) -> Peer {
    Peer::connect(server.address(), dialect, TOPIC, |request| request.read_compacted = Some(true))
}

/// Returns a server whose snapshot has the batches `a b`, `c d`, `e f` and `end`.
fn compacted_server(has_log: bool) -> Server {
    let server = server();
    publish(&server, &["x a x b", "c x d", "x x e f", "x=end"]);
    compact(&server);
    if !has_log {
        unload(&server);
        change(&server, "DELETE", &format!("{T}/truncate"), "");
    }
    server
}

/// Acknowledges `messages`. An ack set may be refused, if it can be for a copy with other indexes.
fn ack_outdated(peer: &mut Peer, messages: &[Received]) {
    let result = peer.try_ack(None, messages, false);
    assert!(matches!(result, Ok(()) | Err(ErrorCode::ServiceNotReady)), "{result:?}");
}

/// Receives the messages before `end`.
fn drain(consumer: &mut Peer) -> Vec<Received> {
    std::iter::repeat_with(|| consumer.receive(1).remove(0))
        .take_while(|message| message.value != "end")
        .collect()
}

#[test]
fn reading_the_snapshot_acknowledges_nothing() {
    let server = server();
    java(&server, "creator", SubscriptionType::Exclusive).close();
    publish(&server, &["a=1", "a=2", "b=3", "b=4"]);
    compact(&server);

    for (acknowledged, left) in [(0, "1 2 3 4"), (1, "3 4")] {
        let mut compacted = consumer(&server, Dialect::Java);
        let messages = compacted.receive(2);
        assert_eq!(values(&messages), "2 4");
        compacted.ack(&messages[..acknowledged]);
        compacted.close();

        let mut plain = java(&server, "plain", SubscriptionType::Exclusive);
        assert_eq!(values(&plain.receive(backlog(&server).try_into().unwrap())), left);
        plain.close();
    }
}

#[test]
fn exactly_the_unacknowledged_values_are_redelivered() {
    for dialect in DIALECTS {
        for (has_log, unloads) in [(true, false), (true, true), (false, false), (false, true)] {
            let server = compacted_server(has_log);
            let mut first = consumer(&server, dialect);
            let messages = drain(&mut first);
            assert_eq!(values(&messages), "a b c d e f");
            first.ack(&messages[2..5]);
            first.close();
            if unloads {
                unload(&server);
            }

            // Without ack sets, a client does not report `e`.
            let left = if dialect == Dialect::Native { "a b e f" } else { "a b f" };
            let mut second = consumer(&server, dialect);
            let messages = drain(&mut second);
            assert_eq!(values(&messages), left, "{dialect:?} {has_log} {unloads}");
            second.ack(&messages);
            second.close();
            assert_eq!(values(&drain(&mut consumer(&server, dialect))), "");
        }
    }
}

#[test]
fn transaction_acknowledges_compacted_values() {
    // Without ack sets, a transaction cannot acknowledge a batch.
    for dialect in DIALECTS.into_iter().filter(|dialect| *dialect != Dialect::Native) {
        for (has_log, commits) in [(true, true), (false, true), (false, false)] {
            let server = compacted_server(has_log);
            let mut coordinator = Client::with_version(&server, dialect.version());
            let mut first = consumer(&server, dialect);
            let messages = drain(&mut first);
            let id = coordinator.begin();
            first.hold(id, &messages[2..5]);
            let conflict = first.try_ack(Some(coordinator.begin()), &messages[3..4], false);
            assert_eq!(conflict, Err(ErrorCode::TransactionConflict));
            unload(&server);

            let mut second = consumer(&server, dialect);
            let messages = drain(&mut second);
            assert_eq!(values(&messages), "a b f", "{dialect:?} {has_log}");
            second.ack(&messages);
            second.close();

            coordinator.end(id, commits).unwrap();
            unload(&server);
            let left = values(&drain(&mut consumer(&server, dialect)));
            assert_eq!(left, if commits { "" } else { "c d e" }, "{dialect:?} {has_log}");
        }
    }
}

#[test]
fn one_transaction_holds_thousands_of_values_with_gaps_between_them() {
    let server = server();
    let mut consumer = consumer(&server, Dialect::RecentJava);
    let keys: Vec<_> = (0..12_000).map(|number| (number / 2).to_string()).collect();
    publish(&server, &keys.iter().map(String::as_str).collect::<Vec<_>>());
    compact(&server);

    let mut coordinator = Client::connect(server.address());
    let id = coordinator.begin();
    let mut messages = consumer.receive(6_000);
    let skipped = messages.remove(3_000);
    consumer.hold(id, &messages);
    coordinator.end(id, true).unwrap();

    consumer.redeliver();
    assert_eq!(values(&consumer.receive(1)), skipped.value);
    consumer.ack(&[skipped]);
    assert_eq!(backlog(&server), 0);
}

#[test]
fn ack_set_of_a_consumer_with_other_indexes_is_refused() {
    for (is_first_compacted, unloads) in [(true, false), (true, true), (false, false), (false, true)] {
        let server = compacted_server(true);
        let connect = |is_compacted| {
            Peer::connect(server.address(), Dialect::NativeWithAckSets, TOPIC, |request| {
                request.read_compacted = Some(is_compacted);
            })
        };
        let mut first = connect(is_first_compacted);
        let outdated = drain(&mut first);
        first.close();
        if unloads {
            unload(&server);
        }

        let mut second = connect(!is_first_compacted);
        let expected = values(&drain(&mut second));
        assert_eq!(second.try_ack(None, &outdated[..1], false), Err(ErrorCode::ServiceNotReady));
        second.redeliver();
        assert_eq!(values(&drain(&mut second)), expected);
    }
}

#[test]
fn consumer_of_the_log_tells_its_own_ack_sets_from_those_of_dense_copies() {
    let server = compacted_server(true);
    let dense = drain(&mut consumer(&server, Dialect::NativeWithAckSets));
    let reopen = || {
        unload(&server);
        Peer::connect(server.address(), Dialect::NativeWithAckSets, TOPIC, |_| {})
    };

    let mut log = reopen();
    let messages = drain(&mut log);
    log.ack(&messages[..1]);

    // The ack set for a batch's last message could be that of a dense copy, until the batch is redelivered.
    assert_eq!(log.try_ack(None, &messages[6..7], false), Err(ErrorCode::ServiceNotReady));
    log.redeliver();
    let messages = drain(&mut log);
    log.ack(&messages[5..6]);

    // The first batch is now partial, so its client never acknowledges the whole entry.
    let mut log = reopen();
    let mut messages = drain(&mut log);
    assert_eq!(values(&messages[..3]), "a x b");
    assert_eq!(log.try_ack(None, &dense[..1], false), Err(ErrorCode::ServiceNotReady));
    messages[..3].reverse();
    log.ack(&messages[..2]);
    assert_eq!(values(&drain(&mut reopen())), "a c x x x e f");
}

#[test]
fn sought_batch_keeps_the_indexes_that_its_client_skips_by() {
    let server = compacted_server(false);
    let indexes = |peer: &mut Peer| drain(peer).iter().map(|message| message.index).collect::<Vec<_>>();
    let mut first = consumer(&server, Dialect::Native);
    let (ledger, entry) = drain(&mut first)[2].entry;
    let message_id = Some(message!(command::MessageId { ledger, entry }));
    first.request(&Command::Seek(message!(command::Seek { consumer_id: ID, message_id })));
    unload(&server);

    let mut reconnected = consumer(&server, Dialect::Native);
    assert_eq!(indexes(&mut reconnected), [0, 2, 0, 1]);
    reconnected.close();
    assert_eq!(indexes(&mut consumer(&server, Dialect::Native)), [0, 1, 0, 1]);
}

#[test]
fn last_message_id_is_one_that_the_consumer_receives() {
    for dialect in DIALECTS {
        let server = server();
        publish(&server, &["a a a b"]);
        compact(&server);

        let mut consumer = consumer(&server, dialect);
        let last = consumer.client.last_message_id();
        assert_eq!(last.batch_index, Some(consumer.receive(2)[1].index.cast_signed()), "{dialect:?}");
    }
}

/// The application keeps every copy that it has received, and acknowledges messages of any of them in any order.
#[test]
#[ignore = "slow"]
fn acknowledgements_of_outdated_copies_lose_no_value() {
    const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
    for number in 0..count("FOLIO_SEEDS", 30, 300) {
        let mut seed = Seed::new(number);
        let mut below = |bound: usize| usize::try_from(seed.below(bound as u64)).unwrap();
        let dialect = DIALECTS[below(7).min(4)];
        let server = server();
        let mut peer = consumer(&server, dialect);
        publish(&server, &[&KEYS.join(" "), "end"]);

        let mut required = BTreeSet::from(KEYS.map(str::to_owned));
        let mut open = Vec::new();
        for _ in 0..6 {
            peer.close();
            if below(2) == 0 {
                let key = KEYS[below(KEYS.len())];
                publish(&server, &[key]);
                required.remove(key);
                compact(&server);
            }
            if below(3) == 0 {
                unload(&server);
            }

            peer = consumer(&server, dialect);
            let received = drain(&mut peer);
            let delivered = received.iter().map(|message| message.value.clone()).collect();
            assert!(required.is_subset(&delivered), "seed {number}: {delivered:?} lacks one of {required:?}");
            open.extend(received);

            for _ in 0..below(3).min(open.len()) {
                let message: Received = open.swap_remove(below(open.len()));
                required.remove(&message.value);
                ack_outdated(&mut peer, &[message]);
            }
        }

        ack_outdated(&mut peer, &open);
        peer.close();
        assert_eq!(values(&drain(&mut consumer(&server, dialect))), "", "seed {number}");
    }
}
