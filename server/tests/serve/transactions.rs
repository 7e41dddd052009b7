//! Transactions through the binary protocol and the admin API.

mod batches;
mod labels;
mod non_durable;
mod quota;
mod repair;
mod reports;

use folio::Server;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, TransactionRequest};
use folio_wire::{Entry, Metadata, message};
use serde_json::{Value, json};

use crate::client::{Client, ID, entry, frame, http, producer, send, server};
use crate::http::Request;
use crate::security::{connect_as, http_as, secured};

const HOUR_MS: u64 = 3_600_000;

/// Returns a `SEND` frame that has the ID of its transaction only in the command, as Go sends it.
pub(crate) fn send_in(id: u64, sequence_id: u64, entry: &[u8]) -> Vec<u8> {
    let (txn_least_bits, txn_most_bits) = (Some(id), Some(0));
    frame(
        &Command::Send(message!(command::Send {
            producer_id: ID,
            sequence_id,
            txn_least_bits,
            txn_most_bits
        })),
        entry,
    )
}

pub(crate) fn ack_in(id: u64, message_id: &command::MessageId, is_cumulative: bool) -> Command {
    Command::Ack(message!(command::Ack {
        consumer_id: ID,
        is_cumulative,
        message_ids: vec![message_id.clone()],
        txn_least_bits: Some(id),
        txn_most_bits: Some(0),
        request_id: Some(1),
    }))
}

pub(crate) fn end_frame(id: u64, commits: bool) -> Vec<u8> {
    let (action, mut bytes) = (Some((!commits).into()), Vec::new());
    TransactionRequest::End(message!(command::EndTransaction { least_bits: Some(id), action }))
        .encode_frame(&mut bytes);
    bytes
}

impl Client {
    fn coordinate(&mut self, request: &TransactionRequest) -> Result<u64, ErrorCode> {
        let mut bytes = Vec::new();
        request.encode_frame(&mut bytes);
        self.write(&bytes);
        self.transaction_response()
    }

    fn transaction_response(&mut self) -> Result<u64, ErrorCode> {
        match self.response_after_pings() {
            Command::NewTxnResponse(response)
            | Command::AddPartitionToTxnResponse(response)
            | Command::EndTxnResponse(response) => {
                assert_eq!(response.error.is_some(), !response.message().is_empty(), "{response:?}");
                response.error.map_or(Ok(response.least_bits.unwrap()), |_| Err(response.error()))
            }
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn try_begin(&mut self, timeout_ms: u64) -> Result<u64, ErrorCode> {
        self.coordinate(&TransactionRequest::Begin(message!(command::BeginTransaction {
            timeout_ms: Some(timeout_ms)
        })))
    }

    pub(crate) fn begin(&mut self) -> u64 {
        self.try_begin(HOUR_MS).unwrap()
    }

    fn add(&mut self, id: u64) -> Result<u64, ErrorCode> {
        self.coordinate(&TransactionRequest::AddPartition(message!(command::AddToTransaction {
            least_bits: Some(id)
        })))
    }

    pub(crate) fn end(&mut self, id: u64, commits: bool) -> Result<(), ErrorCode> {
        self.write(&end_frame(id, commits));
        self.transaction_response().map(drop)
    }

    pub(crate) fn publish_in(&mut self, id: u64, payload: &str) -> command::MessageId {
        self.write(&send_in(id, 0, &entry(0, payload.as_bytes())));
        self.receipt(0)
    }

    /// Returns the error's message.
    fn refused_send(&mut self, sequence_id: u64) -> String {
        match self.response_after_pings() {
            Command::SendError(error)
                if (error.sequence_id, error.error()) == (sequence_id, ErrorCode::NotAllowed) =>
            {
                error.message
            }
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn hold(&mut self, id: u64, message_id: &command::MessageId) -> Result<(), ErrorCode> {
        match self.request(&ack_in(id, message_id, false)) {
            Command::AckResponse(response) => response.error.map_or(Ok(()), |_| Err(response.error())),
            other => panic!("{other:?}"),
        }
    }

    /// Grants `count` permits, and returns the payloads of as many messages, separated by spaces.
    pub(crate) fn texts(&mut self, count: u32) -> String {
        self.flow(count);
        (0..count).map(|_| String::from_utf8(self.message().2).unwrap()).collect::<Vec<_>>().join(" ")
    }
}

/// Sends a request to `/admin/v3/transactions/{path}`.
fn admin(server: &Server, method: &str, path: &str) -> (u16, Value) {
    let response =
        Request::new(method, &format!("/admin/v3/transactions/{path}")).send(server.http_address());
    (response.status, serde_json::from_slice(&response.bytes).unwrap_or_default())
}

/// Returns the status and the whole response.
pub(crate) fn raw_http(server: &Server, method: &str, path: &str) -> (u16, String) {
    let response = Request::new(method, path).send(server.http_address());
    (response.status, response.head + &response.body)
}

#[test]
fn clients_find_the_coordinator() {
    const TOPIC: &str = "persistent://pulsar/system/transaction_coordinator_assign";
    let server = secured(&[("autoNamespaceCreationEnabled", "false")]).in_memory().unwrap();
    let mut client = connect_as(&server, "nobody");
    let request =
        Command::PartitionedMetadata(message!(command::PartitionedMetadata { topic: TOPIC.to_owned() }));
    assert!(
        matches!(client.request(&request), Command::PartitionedMetadataResponse(found) if found.partitions == Some(1))
    );
    let request = Command::Lookup(message!(command::Lookup { topic: format!("{TOPIC}-partition-0") }));
    assert!(matches!(client.request(&request), Command::LookupResponse(found) if found.broker_url.is_some()));
    for (coordinator_id, error) in [(0, None), (1, Some(ErrorCode::NotAllowed.into()))] {
        let request = Command::ConnectCoordinator(message!(command::ConnectCoordinator { coordinator_id }));
        assert!(
            matches!(client.request(&request), Command::ConnectCoordinatorResponse(found) if found.error == error)
        );
    }
    let path = format!("{}/partitions", TOPIC.replace("://", "/"));
    assert_eq!(
        http_as(&server, "nobody", "GET", &path, ""),
        (200, r#"{"deleted":false,"partitions":1}"#.to_owned())
    );
    for (method, path) in [("PUT", path.clone()), ("GET", path.replace("/partitions", "/stats"))] {
        assert_eq!(http_as(&server, "nobody", method, &path, "1").0, 403, "{method} {path}");
    }
    let open = crate::client::server();
    assert_ne!(http(&open, "PUT", &path, "1").0, 405);
    let (status, found) =
        raw_http(&open, "GET", &format!("/lookup/v2/topic/{}-partition-0", TOPIC.replace("://", "/")));
    assert!(status == 200 && found.contains(&open.address().port().to_string()), "{found}");
}

#[test]
fn settings_disable_and_limit_transactions() {
    let with = |name, value| Server::builder().set(name, value).unwrap().in_memory().unwrap();
    let server = with("transactionCoordinatorEnabled", "false");
    assert_eq!(Client::connect(server.address()).try_begin(1), Err(ErrorCode::NotAllowed));
    assert_eq!(admin(&server, "GET", "coordinators").0, 503);

    let server = with("transactionMaxTimeoutSeconds", "2");
    let mut client = Client::connect(server.address());
    assert_eq!(
        [0, 2_000, 2_001, u64::MAX].map(|ms| client.try_begin(ms).is_ok()),
        [false, true, false, false]
    );

    let server = with("maxActiveTransactionsPerCoordinator", "1");
    let mut client = Client::connect(server.address());
    let id = client.begin();
    assert_eq!(client.try_begin(HOUR_MS), Err(ErrorCode::NotAllowed));
    client.end(id, true).unwrap();
    assert!(client.begin() > id);
}

#[test]
fn pipelined_sends_keep_their_order_and_each_gets_its_response() {
    let server = server();
    let (mut client, mut consumer) =
        (Client::producer(&server, "orders"), Client::consumer(&server, "orders", "billing"));
    let [first, second, ended] = [(); 3].map(|()| client.begin());
    client.end(ended, true).unwrap();
    let mut only_in_metadata = Metadata::new("producer", 5, 1);
    (only_in_metadata.txn_least_bits, only_in_metadata.txn_most_bits) = (Some(second), Some(0));
    let frames = [
        send(0, b"0"),
        send_in(first, 1, &entry(1, b"1")),
        send_in(ended, 2, &entry(2, b"2")),
        send(3, b"3"),
        send_in(7, 4, &entry(4, b"4")),
        crate::client::send_entry(5, &Entry::new(only_in_metadata, b"5").encode().unwrap()),
        send_in(first, 6, &entry(6, b"6")),
    ];
    client.write(&frames.concat());
    for sequence in 0..7 {
        match sequence {
            2 => assert!(client.refused_send(2).contains("has been committed")),
            4 => assert!(client.refused_send(4).contains("does not exist")),
            _ => drop(client.receipt(sequence)),
        }
    }
    assert_eq!((client.end(second, false), client.end(first, true)), (Ok(()), Ok(())));
    assert_eq!(consumer.texts(4), "0 1 3 6");
    client.write(&send_in(first, 7, &entry(7, b"late")));
    assert!(client.refused_send(7).contains("transaction"));
}

#[test]
fn closing_a_producer_waits_for_its_parked_sends() {
    let server = server();
    let mut client = Client::producer(&server, "orders");
    let id = client.begin();
    let close = |request_id| {
        frame(&Command::CloseProducer(message!(command::CloseProducer { producer_id: ID, request_id })), &[])
    };
    client.write(&[send_in(id, 0, &entry(0, b"a")), send(1, b"b"), close(8), close(9)].concat());
    let responses = [(); 4].map(|()| match client.response() {
        Command::SendReceipt(receipt) => receipt.sequence_id,
        Command::Success(success) => success.request_id,
        other => panic!("{other:?}"),
    });
    assert_eq!(responses.into_iter().filter(|id| *id != 9).collect::<Vec<_>>(), [0, 1, 8]);
}

#[test]
fn non_persistent_topics_refuse_transactions() {
    let (server, topic) = (server(), "non-persistent://public/default/ticks");
    let (mut client, mut consumer) =
        (Client::producer(&server, topic), Client::consumer(&server, topic, "billing"));
    let id = client.begin();
    client.write(&send_in(id, 0, &entry(0, b"tick")));
    assert!(client.refused_send(0).contains("non-persistent"));
    assert_eq!(consumer.hold(id, &command::MessageId::default()), Err(ErrorCode::NotAllowed));
}

#[test]
fn only_its_role_and_superusers_use_a_transaction() {
    let server = secured(&[]).in_memory().unwrap();
    let grant = |role| {
        http_as(
            &server,
            "root",
            "POST",
            &format!("namespaces/public/default/permissions/{role}"),
            r#"["produce","consume"]"#,
        )
    };
    assert_eq!([grant("ann").0, grant("bob").0], [204; 2]);
    let [mut ann, mut bob] = ["ann", "bob"].map(|role| connect_as(&server, role));
    for client in [&mut ann, &mut bob] {
        assert!(matches!(client.request(&producer("orders", ID)), Command::ProducerSuccess(_)));
    }
    bob.succeed(&crate::client::subscribe("orders", "billing", ID));
    let (message, id) = (ann.publish(0, b"plain"), ann.begin());
    ann.publish_in(id, "own");
    bob.write(&send_in(id, 0, &entry(0, b"foreign")));
    assert!(bob.refused_send(0).contains("another role"));
    let refusals = [bob.add(id).map(drop), bob.hold(id, &message), bob.end(id, true), bob.end(id, false)];
    assert_eq!(refusals, [Err(ErrorCode::TransactionNotFound); 4]);
    assert_eq!((ann.add(id), connect_as(&server, "root").end(id, true)), (Ok(id), Ok(())));
    assert_eq!((ann.add(id), bob.texts(2)), (Err(ErrorCode::TransactionNotFound), "plain own".to_owned()));
}

#[test]
fn the_admin_api_describes_transactions_and_their_messages() {
    const T: &str = "public/default/orders";
    let server = server();
    let (mut client, mut consumer) =
        (Client::producer(&server, "orders"), Client::consumer(&server, "orders", "billing"));
    let (plain, [aborted, open]) = (client.publish(0, b"plain"), [(); 2].map(|()| client.begin()));
    client.publish_in(aborted, "aborted");
    client.publish_in(open, "open");
    consumer.request(&ack_in(open, &plain, true));
    assert_eq!(admin(&server, "POST", &format!("abortTransaction/0/{aborted}")).0, 204);

    let (at, get) = (|entry| format!("{}:{entry}", plain.ledger), |path: &str| admin(&server, "GET", path).1);
    let described = get(&format!("transactionMetadata/0/{open}"));
    let (writer, holder) =
        (json!({ "startPosition": at(2), "aborted": false }), json!({ "cumulativeAckPosition": at(0) }));
    assert_eq!((&described["status"], &described["timeoutAt"]), (&json!("OPEN"), &json!(HOUR_MS)));
    assert_eq!(described["producedPartitions"], json!({ format!("persistent://{T}"): writer }));
    assert_eq!(described["ackedPartitions"], json!({ format!("persistent://{T}"): { "billing": holder } }));
    assert_eq!(get("slowTransactions/0"), json!({ format!("(0,{open})"): described }));
    assert_eq!(get(&format!("slowTransactions/{HOUR_MS}?coordinatorId=0")), json!({}));
    assert_eq!(get("coordinatorStats")["0"]["ongoingTxnSize"], 1);
    assert_eq!(get("coordinators")[0]["id"], 0);
    assert_eq!(
        get(&format!("transactionBufferStats/{T}")),
        json!({ "state": "Ready", "maxReadPosition": at(1), "ongoingTxnSize": 1, "totalAbortedTransactions": 1 })
    );
    assert_eq!(get(&format!("pendingAckStats/{T}/billing"))["ongoingTxnSize"], 1);
    assert_eq!(get(&format!("transactionInBufferStats/{T}/0/{open}")), writer);
    assert_eq!(get(&format!("transactionInBufferStats/{T}/0/{aborted}")), json!({ "aborted": true }));
    assert_eq!(get(&format!("transactionInPendingAckStats/{T}/billing/0/{open}")), holder);
    for path in [
        "transactionMetadata/0/1",
        "transactionMetadata/1/1",
        "coordinatorStats?coordinatorId=1",
        "transactionBufferStats/public/default/other",
        "pendingAckStats/public/default/orders/other",
    ] {
        assert_eq!(admin(&server, "GET", path).0, 404, "{path}");
    }

    let v2 = |route| {
        serde_json::from_str::<Value>(&http(&server, "GET", &format!("persistent/{T}/{route}"), "").1)
            .unwrap()
    };
    assert_eq!(
        ["ongoing", "committed", "aborted"].map(|name| v2("stats")[format!("{name}TxnCount")].clone()),
        [1, 0, 1]
    );
    assert_eq!(v2("lastMessageId")["entryId"], 0);
    for (position, expected) in
        [(1, "consumable: true"), (2, "aborted: true"), (3, "uncommitted: true"), (3, "consumable: false")]
    {
        let (_, peeked) = raw_http(
            &server,
            "GET",
            &format!("/admin/v2/persistent/{T}/subscription/billing/position/{position}"),
        );
        assert!(peeked.contains(&format!("x-pulsar-txn-{expected}")), "{peeked}");
    }
    client.end(open, true).unwrap();
    assert_eq!(admin(&server, "POST", &format!("abortTransaction/0/{open}")).0, 409);
}
