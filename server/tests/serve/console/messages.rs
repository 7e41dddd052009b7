//! The message browser.

use folio::Server;
use folio_wire::protocol::{Command, command};
use folio_wire::{Batch, BatchMessage, Entry, Metadata, message};

use super::{ORDERS, Response, page, send};
use crate::client::{Client, ID, change, frame, http, send_entry, server};

pub(super) fn browse(server: &Server, query: &str) -> Response {
    page(server, &format!("{ORDERS}/messages{query}"))
}

/// Follows the links from the page `query` on.
fn walk(server: &Server, query: &str) -> impl Iterator<Item = Response> {
    std::iter::successors(Some(browse(server, query)), |page| Some(browse(server, &page.next()?)))
}

fn pages(server: &Server, query: &str) -> Vec<Vec<String>> {
    walk(server, query).map(|page| page.payloads()).collect()
}

pub(super) fn store(producer: &mut Client, metadata: &Metadata<'_>, payload: &[u8]) -> command::MessageId {
    producer.write(&send_entry(0, &Entry::new(*metadata, payload).encode().unwrap()));
    producer.receipt(0)
}

/// Publishes a compressed batch. Each of `texts` has the key `key-TEXT` and the property `text=TEXT`.
pub(super) fn store_batch(producer: &mut Client, time_ms: u64, texts: &[String]) -> command::MessageId {
    let (mut metadata, mut payload) = (Metadata::new("p", 0, time_ms), Vec::new());
    for text in texts {
        let (mut message, key, properties) =
            (BatchMessage::new(text.as_bytes()), format!("key-{text}"), [("text", &**text)]);
        (message.partition_key, message.properties) = (Some(key.as_bytes()), (&properties).into());
        message.encode_into(&mut payload).unwrap();
    }
    assert_eq!(Batch::new(texts.len().try_into().unwrap(), &payload).flatten().count(), texts.len());
    (metadata.compression, metadata.uncompressed_bytes) = (1, payload.len().try_into().unwrap());
    metadata.messages_in_batch = Some(texts.len().try_into().unwrap());
    store(producer, &metadata, &lz4_flex::block::compress(&payload))
}

pub(super) fn texts(numbers: impl Iterator<Item = u64>) -> Vec<String> {
    numbers.map(|number| format!("m{number}")).collect()
}

fn retaining() -> Server {
    let builder = Server::builder().set("managedLedgerMaxEntriesPerLedger", "3").unwrap();
    let server = builder.set("managedLedgerMinLedgerRolloverTimeMinutes", "0").unwrap().in_memory().unwrap();
    let retention = r#"{"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}"#;
    change(&server, "POST", "namespaces/public/default/retention", retention);
    server
}

#[test]
fn pages_show_each_message_once_in_both_directions() {
    // The year 2100. The server has stored all messages since any past time.
    const START_MS: u64 = 4_102_444_800_000;

    for partitions in [0, 3] {
        let server = retaining();
        let mut producers = if partitions == 0 {
            vec![Client::producer(&server, "orders")]
        } else {
            change(&server, "PUT", "persistent/public/default/orders/partitions", "4");
            (0..partitions)
                .map(|index| Client::producer(&server, &format!("orders-partition-{index}")))
                .collect()
        };
        let mut count = 0;
        for (index, size) in [1, 7, 60, 1, 1, 25, 2, 1, 30, 1, 1, 1, 9].into_iter().enumerate() {
            let producer = &mut producers[index % partitions.max(1)];
            match size {
                1 => {
                    store(producer, &Metadata::new("p", 0, START_MS + count), format!("m{count}").as_bytes())
                }
                _ => store_batch(producer, START_MS + count, &texts(count..count + size)),
            };
            count += size;
        }
        assert_eq!(pages(&server, "?from=oldest"), texts(0..count).chunks(25).collect::<Vec<_>>());
        assert_eq!(pages(&server, ""), texts((0..count).rev()).chunks(25).collect::<Vec<_>>());
        assert_eq!(pages(&server, "?from=time&at=2100-01-01T00:00:00.068Z").concat(), texts(68..count));
        for (filter, expected) in
            [("key=key-m1", 1), ("key=key-m", 0), ("property=text%3Dm77", 1), ("text=M13", 11)]
        {
            assert_eq!(pages(&server, &format!("?{filter}")).concat().len(), expected, "{filter}");
        }
        assert_eq!(pages(&server, "?property=text").concat().len(), 133);

        let found = walk(&server, "?key=key-m20").find(|page| !page.payloads().is_empty()).unwrap();
        found.assert_has(&["LZ4", "key-m20", "text</bdi>=<bdi>m20"]);
        let link = found.all("class=\"id\" href=\"", "\"").remove(0);
        assert!(
            link.ends_with(if partitions == 0 { ":2:-1:12&whole=true" } else { ":0:2:12&whole=true" }),
            "{link}"
        );
        assert_eq!(browse(&server, &link).payloads(), ["m20"]);
    }
}

#[test]
fn a_search_stops_at_its_limits_and_continues_where_it_stopped() {
    let server = retaining();
    let mut producer = Client::producer(&server, "orders");
    producer.publish(0, b"needle 0");
    let (mut metadata, mut payload) = (Metadata::new("p", 0, 1), Vec::new());
    for index in 0..100_010 {
        let text = if [5, 100_005].contains(&index) { format!("needle {index}") } else { String::new() };
        BatchMessage::new(text.as_bytes()).encode_into(&mut payload).unwrap();
    }
    metadata.messages_in_batch = Some(100_010);
    store(&mut producer, &metadata, &payload);
    browse(&server, "?text=needle").assert_has(&["Found 1 in 100,000 searched"]);
    assert_eq!(pages(&server, "?text=needle"), [vec!["needle 100005"], vec!["needle 5", "needle 0"]]);
    assert_eq!(
        pages(&server, "?text=needle&from=oldest"),
        [vec!["needle 0", "needle 5"], vec!["needle 100005"]]
    );

    // These take a few kilobytes each, and 40 MiB without compression.
    (metadata.messages_in_batch, metadata.compression, metadata.uncompressed_bytes) = (None, 1, 4 << 20);
    let zeros = lz4_flex::block::compress(&vec![0; 4 << 20]);
    for _ in 0..10 {
        store(&mut producer, &metadata, &zeros);
    }
    let page = browse(&server, "?key=absent");
    let searched: u32 = page.all("Found 0 in ", " ")[0].parse().unwrap();
    assert!(searched <= 8 && page.next().is_some(), "{searched}");
}

#[test]
fn partitions_stay_in_order_when_one_uses_up_its_share_of_the_limits() {
    let server = retaining();
    change(&server, "PUT", "persistent/public/default/orders/partitions", "8");
    let [mut quiet, mut busy] =
        [0, 1].map(|index| Client::producer(&server, &format!("orders-partition-{index}")));
    store(&mut quiet, &Metadata::new("p", 0, 1), b"needle older");
    store(&mut busy, &Metadata::new("p", 0, 2), b"needle newer");
    let (mut metadata, zeros) = (Metadata::new("p", 0, 3), lz4_flex::block::compress(&vec![0; 4 << 20]));
    (metadata.compression, metadata.uncompressed_bytes) = (1, 4 << 20);
    for _ in 0..7 {
        store(&mut busy, &metadata, &zeros);
    }
    let found = pages(&server, "?text=needle");
    assert_eq!(found.concat(), ["needle newer", "needle older"]);
    assert!(found.len() > 1, "{found:?}");
    assert_eq!(
        send(server.http_address(), "GET", &format!("{ORDERS}/subscription/s/messages"), "").status,
        404
    );
}

#[test]
fn filters_find_what_the_page_shows() {
    let server = retaining();
    let (mut producer, mut metadata) = (Client::producer(&server, "orders"), Metadata::new("p", 0, 1));
    (metadata.ordering_key, metadata.properties) = (Some(&b"k"[..]), (&[("a=b", "c d")]).into());
    store(&mut producer, &metadata, br#"{"id":1,"name" : "M\u00fcller  (a.b)"}"#);
    producer.publish(0, "id 1 Müller (a+b) \u{1b}[0m".as_bytes());
    for query in [
        "text=%22id%22%3A+1%2C%0A++%22name%22%3A%22",
        "text=M%C3%9CLLER+(a.b)+",
        "key=k+",
        "property=a%3Db",
        "property=a%3Db+%3D+c+d",
    ] {
        let expected = "{\n  \"id\": 1,\n  \"name\": \"Müller  (a.b)\"\n}";
        assert_eq!(browse(&server, &format!("?{query}")).payloads(), [expected], "{query}");
    }
    assert_eq!(browse(&server, "?text=id+1").payloads(), ["id 1 Müller (a+b) ␛[0m"]);
    assert_eq!(browse(&server, "?property=a").payloads(), [""; 0]);
}

#[test]
fn large_messages_are_cut_and_none_is_left_out() {
    let server = retaining();
    let mut producer = Client::producer(&server, "orders");
    for letter in "abcde".chars() {
        producer.publish(0, format!("{letter}{}", "é".repeat(350_000)).as_bytes());
    }
    let starts = |query| pages(&server, query).concat().iter().map(|text| &text[..1]).collect::<String>();
    assert_eq!([starts(""), starts("?from=oldest")], ["edcba", "abcde"]);
    let list = browse(&server, "");
    assert_eq!(list.payloads()[0].len(), 2_047);
    let link = list.all("longer. <a href=\"", "\"").remove(0);
    assert_eq!(browse(&server, &link).payloads()[0].len(), 700_001);
}

#[test]
fn unusual_entries_are_explained_and_do_not_hide_the_others() {
    let server = retaining();
    let (mut producer, plain) = (Client::producer(&server, "orders"), Metadata::new("p", 0, u64::MAX));
    let [mut null, mut corrupt, mut torn, mut chunk] = [plain; 4];
    null.null_value = true;
    (corrupt.compression, corrupt.uncompressed_bytes) = (3, 10);
    torn.messages_in_batch = Some(3);
    (chunk.chunks, chunk.chunk_id, chunk.chunk_uuid) = (Some(2), Some(0), Some("uuid"));
    for (metadata, payload) in
        [(plain, &b"\0\xff"[..]), (null, b""), (corrupt, b"x"), (torn, b"x"), (chunk, b"\xa9half\xc3")]
    {
        store(&mut producer, &metadata, payload);
    }
    store(&mut producer, &plain, br#"{"b":1,"a":[]}"#);
    let (aborted, open) = (producer.begin(), producer.begin());
    producer.publish_in(aborted, "aborted");
    producer.end(aborted, false).unwrap();
    producer.publish_in(open, "open");
    let page = browse(&server, "?from=oldest");
    assert_eq!(page.payloads(), ["00 ff", "half", "{\n  \"b\": 1,\n  \"a\": []\n}", "aborted", "open"]);
    page.assert_has(&["payload is null", "invalid ZSTD data", "is corrupt", "chunk 1 of 2", "9999-12-31"]);
    assert_eq!(page.all("<bdi>transaction ", "<"), ["aborted", "open"]);
}

#[test]
fn browsing_shows_acknowledgements_and_changes_no_subscription() {
    let server = retaining();
    let (mut consumer, mut producer) =
        (Client::consumer(&server, "orders", "a b"), Client::producer(&server, "orders"));
    let mut ids: Vec<_> = texts(0..3).iter().map(|text| producer.publish(0, text.as_bytes())).collect();
    ids.push(store_batch(&mut producer, 1, &texts(3..5)));
    ids[3].ack_set = vec![0b01];
    ids.remove(1);
    let ack = Command::Ack(message!(command::Ack { consumer_id: ID, message_ids: ids, request_id: Some(1) }));
    consumer.write(&frame(&ack, &[]));
    assert!(matches!(consumer.response(), Command::AckResponse(_)));
    let state = || http(&server, "GET", "persistent/public/default/orders/internalStats", "").1;
    let before = state();

    let backlog = page(&server, &format!("{ORDERS}/subscription/a%2520b/messages"));
    assert_eq!(backlog.payloads(), texts(1..5));
    let marks = backlog.all("\"tag\"><bdi>", "<").into_iter().filter(|note| note.contains("backlog"));
    assert!(marks.eq(["in the backlog", "not in the backlog"].repeat(2)));
    for (link, title) in backlog.all("class=\"id\" href=\"", "\"").iter().zip(["In", "Not in"].repeat(2)) {
        browse(&server, link)
            .assert_has(&[&format!("{title} the backlog of</span> <b class=\"pair\"><bdi>a b<")]);
    }
    let missing = send(server.http_address(), "GET", &format!("{ORDERS}/subscription/other/messages"), "");
    assert_eq!((missing.status, state()), (404, before));
    assert_eq!(consumer.texts(1), "m1");
}

#[test]
fn a_live_tail_shows_new_messages_once_and_reports_a_gap() {
    let server = retaining();
    let mut producer = Client::producer(&server, "orders");
    let mut tail = browse(&server, "?text=m");
    let mut poll = || {
        tail = browse(&server, &tail.all("data-tail=\"", "\"").remove(0));
        (tail.payloads(), tail.all("they are shown. <a href=\"", "\"").pop())
    };
    for round in 0..5 {
        producer.publish(0, b"other");
        producer.publish(0, format!("m{round}").as_bytes());
        assert_eq!([poll(), poll()], [(texts(round..=round), None), (Vec::new(), None)]);
    }
    store_batch(&mut producer, 1, &texts(5..35));
    let (shown, gap) = poll();
    assert_eq!([shown, browse(&server, &gap.unwrap()).payloads()].concat(), texts((0..35).rev()));

    change(&server, "PUT", "persistent/public/default/orders/unload", "");
    Client::producer(&server, "orders").publish(0, b"m35");
    assert_eq!(poll(), (texts(35..36), None));
    change(&server, "DELETE", "persistent/public/default/orders?force=true", "");
    Client::producer(&server, "orders").publish(0, b"m36");
    assert_eq!(poll(), (texts(36..37), None));
}

#[test]
fn bad_input_is_explained() {
    let server = server();
    change(&server, "PUT", "persistent/public/default/orders/partitions", "65");
    for (query, reason) in [
        ("", "at most 64 partitions"),
        ("?from=id&at=1:2", "a partition from 0 to 64"),
        ("?from=id&at=999:2:64", "no message with this ID"),
        ("?from=id&at=x", "is not a message ID"),
    ] {
        browse(&server, query).assert_has(&[reason]);
    }
    let long = format!("?text={}", "x".repeat(1_025));
    for (query, reason) in [
        ("?from=time&at=soon", "is not a time"),
        ("?from=id&at=1:2:3", "in partition 3"),
        ("?resume=1", "link is invalid"),
        (&long, "at most 1024 bytes"),
    ] {
        page(&server, &format!("{ORDERS}-partition-0/messages{query}")).assert_has(&[reason]);
    }
}
