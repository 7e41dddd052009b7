//! Subscribing, receiving and acknowledging.

use folio_client::{Error, InitialPosition, MessageId, SubscriptionType};
use folio_wire::protocol::{Command, command};
use folio_wire::{Entry, message};
use tokio::join;

use crate::support::{Mock, batch, entry, frame, read_command};

fn delivery(entry: i64, ack_set: Vec<u64>, payload: &[u8]) -> Vec<u8> {
    let message_id = message!(command::MessageId { ledger: 3, entry });
    frame(
        &Command::Message(message!(command::Message { message_id, ack_set, redelivery_count: Some(2) })),
        payload,
    )
}

#[tokio::test]
async fn options_reach_the_server() {
    use SubscriptionType::{Exclusive, Failover, KeyShared, Shared};
    let mock = Mock::bind().await;
    for kind in [Exclusive, Failover, Shared, KeyShared] {
        let builder = mock.client().consumer("topic", "billing").name("worker").subscription_type(kind);
        let builder = builder.initial_position(InitialPosition::Earliest).durable(false);
        let (consumer, request) = join!(builder.subscribe(), async {
            let mut peer = mock.accept_lookup().await;
            let request = read_command!(peer, Subscribe);
            peer.succeed(request.request_id).await;
            request
        });
        consumer.unwrap();
        assert_eq!((request.subscription.as_str(), request.consumer_name()), ("billing", "worker"));
        assert_eq!((request.subscription_type(), request.key_shared.is_some()), (kind, kind == KeyShared));
        assert_eq!((request.initial_position(), request.durable()), (InitialPosition::Earliest, false));
    }
}

#[tokio::test]
async fn entries_arrive_whole_however_the_stream_is_split() {
    let mock = Mock::bind().await;
    let (mut consumer, mut peer) = mock.consumer().await;
    consumer.flow(0);
    consumer.flow(10);
    let mut deliveries = Vec::new();
    let receive = async {
        loop {
            if let Err(error) = consumer.receive(&mut deliveries).await {
                return error;
            }
        }
    };
    let (error, ()) = join!(receive, async {
        assert_eq!(read_command!(peer, Flow).permits, 10);
        let frames = [
            delivery(0, vec![], &batch(5)),
            delivery(1, vec![0b10100], &batch(5)),
            // Without the magic number and the checksum.
            delivery(2, vec![], &entry(b"bare")[6..]),
            frame(&Command::CloseConsumer(command::ConsumerRequest::default()), &[]),
        ];
        for piece in frames.concat().chunks(7) {
            peer.write_bytes(piece).await;
            tokio::task::yield_now().await;
        }
    });
    assert!(matches!(error, Error::Closed), "{error}");
    let [whole, partial, bare] = &deliveries[..] else { panic!("{deliveries:?}") };
    assert_eq!(
        (whole.id, &whole.entry[..], whole.redelivery_count),
        (MessageId::new(3, 0), &batch(5)[..], 2)
    );
    assert_eq!([whole, partial, bare].map(folio_client::Delivery::permits), [5, 2, 1]);
    assert_eq!([0, 1, 2, 3, 4].map(|index| partial.is_acknowledged(index)), [true, true, false, true, false]);
    assert!(!whole.is_acknowledged(0));
    assert_eq!(Entry::parse(&bare.entry).unwrap().payload, b"bare");
}

#[tokio::test]
async fn acknowledgements_are_grouped_and_written_before_closing() {
    let mock = Mock::bind().await;
    let (mut consumer, mut peer) = mock.consumer().await;
    let ids: Vec<_> = (0..500).map(|entry| MessageId::new(3, entry)).collect();
    consumer.acknowledge(&[]);
    consumer.acknowledge(&ids);
    consumer.acknowledge_batch_indexes(ids[1], 3, &[0b100]);
    consumer.acknowledge_cumulative(ids[2]);
    let (closed, ()) = join!(consumer.close(), async {
        let (first, second) = (read_command!(peer, Ack), read_command!(peer, Ack));
        assert!(!first.is_cumulative);
        assert!(first.message_ids.iter().chain(&second.message_ids).map(|id| id.entry).eq(0..500));
        let partial = read_command!(peer, Ack).message_ids.remove(0);
        assert_eq!((partial.entry, partial.batch_size, partial.ack_set), (1, Some(3), vec![0b100]));
        let cumulative = read_command!(peer, Ack);
        assert_eq!((cumulative.is_cumulative, cumulative.message_ids[0].entry), (true, 2));
        let request_id = read_command!(peer, CloseConsumer).request_id;
        peer.write_bytes(&delivery(9, vec![], &entry(b"late"))).await;
        peer.succeed(request_id).await;
    });
    closed.unwrap();
}
