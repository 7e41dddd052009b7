//! The handshake, lookups, partition metadata and keep-alive.

use std::time::Duration;

use folio_client::{Error, ErrorCode};
use folio_wire::message;
use folio_wire::protocol::command::LookupOutcome;
use folio_wire::protocol::{Command, command};
use tokio::join;

use crate::support::{Mock, read_command};

#[tokio::test]
async fn lookup_follows_a_redirect_and_passes_on_its_authority() {
    let (first, second, owner) = (Mock::bind().await, Mock::bind().await, Mock::bind().await);
    let (producer, ()) = join!(first.client().producer("orders").create(), async {
        let (mut peer, _) = first.accept().await;
        let lookup = peer.answer_lookup(LookupOutcome::Redirect, &second.url(), false).await;
        assert_eq!(
            (lookup.topic.as_str(), lookup.authoritative()),
            ("persistent://public/default/orders", false)
        );
        let (mut peer, _) = second.accept().await;
        assert!(peer.answer_lookup(LookupOutcome::Connect, &owner.url(), false).await.authoritative());
        let (mut peer, connect) = owner.accept().await;
        assert_eq!(connect.proxy_to_broker_url, None);
        peer.accept_producer().await;
    });
    assert_eq!(producer.unwrap().name(), "generated");
}

#[tokio::test]
async fn lookup_is_repeated_while_it_names_a_dead_broker() {
    let (service, owner) = (Mock::bind().await, Mock::bind().await);
    // Bound but not listening, so that the port refuses connections and no other test can take it.
    let dead = tokio::net::TcpSocket::new_v4().unwrap();
    dead.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let dead_url = format!("pulsar://{}", dead.local_addr().unwrap());
    let (producer, ()) = join!(service.client().producer("orders").create(), async {
        for url in [&dead_url, &owner.url()] {
            service.accept().await.0.answer_lookup(LookupOutcome::Connect, url, false).await;
        }
        owner.accept().await.0.accept_producer().await;
    });
    producer.unwrap();
}

#[tokio::test]
async fn proxied_lookup_connects_to_the_service_url_again() {
    let proxy = Mock::bind().await;
    let broker = Mock::bind().await;
    let (producer, ()) = join!(proxy.client().producer("tenant/space/orders").create(), async {
        let (mut peer, _) = proxy.accept().await;
        peer.answer_lookup(LookupOutcome::Connect, &broker.url(), true).await;
        let (mut peer, connect) = proxy.accept().await;
        assert_eq!(connect.proxy_to_broker_url.as_deref(), broker.url().strip_prefix("pulsar://"));
        assert_eq!(peer.accept_producer().await.topic, "persistent://tenant/space/orders");
    });
    producer.unwrap();
}

#[tokio::test]
async fn lookup_is_repeated_while_the_proxy_cannot_reach_the_broker() {
    let proxy = Mock::bind().await;
    let broker = Mock::bind().await;
    let (producer, ()) = join!(proxy.client().producer("orders").create(), async {
        proxy.accept().await.0.answer_lookup(LookupOutcome::Connect, &broker.url(), true).await;
        let error = message!(command::Error { error: ErrorCode::ServiceNotReady.into() });
        proxy.accept_silently().await.0.write(Command::Error(error)).await;

        proxy.accept().await.0.answer_lookup(LookupOutcome::Connect, &broker.url(), true).await;
        proxy.accept().await.0.accept_producer().await;
    });
    producer.unwrap();
}

#[tokio::test]
async fn endless_redirects_are_an_error() {
    let mock = Mock::bind().await;
    let (producer, _peer) = join!(mock.client().producer("orders").create(), async {
        let (mut peer, _) = mock.accept().await;
        for _ in 0..21 {
            peer.answer_lookup(LookupOutcome::Redirect, &mock.url(), false).await;
        }
        peer
    });
    assert!(producer.unwrap_err().to_string().ends_with("the lookup was redirected more than 20 times"));
}

#[tokio::test]
async fn failed_lookup_reports_the_servers_reason() {
    let mock = Mock::bind().await;
    let (producer, ()) = join!(mock.client().producer("orders").create(), async {
        let (mut peer, _) = mock.accept().await;
        let response = message!(command::LookupResponse {
            request_id: read_command!(peer, Lookup).request_id,
            outcome: Some(LookupOutcome::Failed.into()),
            error: Some(ErrorCode::ServiceNotReady.into()),
            message: Some("still loading".to_owned()),
        });
        peer.write(Command::LookupResponse(response)).await;
    });
    let error = producer.unwrap_err();
    assert_eq!(error.to_string(), "still loading (server error ServiceNotReady)");
    assert!(error.is_retryable());
}

#[tokio::test]
async fn partitions_are_named_by_index() {
    let mock = Mock::bind().await;
    let (client, topic) = (mock.client(), "non-persistent://a/b/c");
    for (partitions, suffixes) in
        [(0, &[""][..]), (1, &["-partition-0"]), (2, &["-partition-0", "-partition-1"])]
    {
        let (names, ()) = join!(client.partitions(topic), async {
            let (mut peer, _) = mock.accept().await;
            let request_id = read_command!(peer, PartitionedMetadata).request_id;
            let response =
                message!(command::PartitionedMetadataResponse { request_id, partitions: Some(partitions) });
            peer.write(Command::PartitionedMetadataResponse(response)).await;
        });
        assert_eq!(
            names.unwrap(),
            suffixes.iter().map(|suffix| format!("{topic}{suffix}")).collect::<Vec<_>>()
        );
    }
}

#[tokio::test]
async fn refused_connection_names_the_address() {
    // A socket that is bound but does not listen refuses connections, and keeps its port from other tests.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    let error =
        folio_client::Client::new(&format!("pulsar://{address}")).unwrap().partitions("a").await.unwrap_err();
    assert!(error.to_string().starts_with(&format!("cannot connect to {address}: ")), "{error}");
}

#[tokio::test]
async fn silent_server_times_out() {
    let mock = Mock::bind().await;
    let error = mock.client().timeout(Duration::from_millis(200)).partitions("a").await.unwrap_err();
    assert!(error.to_string().ends_with("did not answer the handshake within 200ms"), "{error}");
}

#[tokio::test]
async fn http_port_is_recognized() {
    let mock = Mock::bind().await;
    let client = mock.client();
    let (names, ()) = join!(client.partitions("a"), async {
        mock.accept_silently().await.0.write_bytes(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
    });
    assert!(names.unwrap_err().to_string().contains("answered with HTTP"));
}

#[tokio::test]
async fn pings_are_answered_and_unknown_commands_are_skipped() {
    let mock = Mock::bind().await;
    let (mut producer, mut peer) = mock.producer(mock.client()).await;
    let mut receipts = Vec::new();
    let (ended, ()) = join!(producer.receipts(&mut receipts), async move {
        // Type 99, with an empty body.
        peer.write_bytes(&[0, 0, 0, 9, 0, 0, 0, 5, 0x08, 99, 0x9a, 0x06, 0]).await;
        peer.write(Command::Ping(command::Empty::default())).await;
        read_command!(peer, Pong);
    });
    assert!(matches!(ended, Err(Error::Disconnected { .. })), "{ended:?}");
}

#[tokio::test]
async fn unanswered_ping_ends_the_connection() {
    let mock = Mock::bind().await;
    let (mut producer, mut peer) = mock.producer(mock.client().keep_alive(Duration::from_millis(200))).await;
    let mut receipts = Vec::new();
    let (ended, _) = join!(producer.receipts(&mut receipts), async { read_command!(peer, Ping) });
    assert!(ended.unwrap_err().to_string().ends_with("did not answer a keep-alive ping within 200ms"));
}

#[tokio::test]
async fn the_token_is_sent_but_not_shown() {
    let mock = Mock::bind().await;
    let client = mock.client().token("hunter2");
    assert!(!format!("{client:?}").contains("hunter2"));
    let (_, connect) = join!(client.partitions("orders"), async { mock.accept_silently().await.1 });
    assert_eq!((connect.auth_method(), connect.auth_data()), ("token", &b"hunter2"[..]));
}
