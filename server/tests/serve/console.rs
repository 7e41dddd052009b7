//! The console's pages, as the server renders them. `ci/console` tests them in a browser.

mod access;
mod actions;
mod cluster;
mod coverage;
mod messages;
mod values;

use std::net::SocketAddr;

use folio::Server;
use folio_broker::wait;
use folio_test_support::TempDir;

use crate::client::{Client, change, http, server};
use crate::http::{Request, Response};
use crate::schemas::register;

const ORDERS: &str = "/console/persistent/public/default/orders";

/// Queries for the HTML of a console page.
impl Response {
    /// Returns the text between each `start` and the next `end`.
    pub(crate) fn all(&self, start: &str, end: &str) -> Vec<String> {
        let found = self.body.split(start).skip(1).map(|rest| rest.split_once(end).unwrap().0);
        let entities = [("&quot;", "\""), ("&lt;", "<"), ("&gt;", ">"), ("&amp;", "&")];
        found
            .map(|text| entities.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to)))
            .collect()
    }

    /// Returns the link to the next page.
    pub(crate) fn next(&self) -> Option<String> {
        self.all("rel=\"next\" href=\"", "\"").pop()
    }

    fn payloads(&self) -> Vec<String> {
        self.all("<code>", "</code>")
    }

    #[track_caller]
    fn assert_has(&self, texts: &[&str]) {
        let main = self.body.split_once("<main>").unwrap().1.split_once("</main>").unwrap().0;
        for text in texts {
            assert!(main.contains(text), "{text} is not in {main}");
        }
    }
}

/// Sends a request without a body. Each of `headers` must end with CRLF.
pub(crate) fn send(address: SocketAddr, method: &str, path: &str, headers: &str) -> Response {
    let response = Request::new(method, path).headers(headers).send(address);
    assert!(str::from_utf8(&response.bytes).is_ok(), "{path} is not UTF-8");
    response
}

#[track_caller]
fn page(server: &Server, path: &str) -> Response {
    let response = send(server.http_address(), "GET", path, "");
    assert_eq!(response.status, 200, "{path}: {:?}", response.all("role=\"alert\"><bdi>", "</bdi>"));
    response
}

#[test]
fn names_stay_text_on_every_page() {
    let server = server();
    page(&server, "/").assert_has(&["no topics yet"]);
    let _consumer = Client::consumer(&server, "<x-topic>", "\"><x-sub>");
    Client::producer(&server, "<x-topic>").publish(0, b"<x-payload>");
    let topic = page(&server, "/").all("href=\"/console/", "\"").remove(0);
    let topic = format!("/console/{topic}");
    let backlog = page(&server, &topic).all(&format!("href=\"{topic}/subscription/"), "\"").remove(0);
    for (path, text) in [
        ("/".to_owned(), "&quot;&gt;&lt;x-sub&gt;"),
        ("/?filter=%22%3E%3Cx-filter%3E".to_owned(), "&quot;&gt;&lt;x-filter&gt;"),
        (topic.clone(), "&quot;&gt;&lt;x-sub&gt;"),
        (format!("{topic}/subscription/{backlog}"), "&lt;x-payload&gt;"),
        (format!("{topic}/messages?from=id&at=%22%3E%3Cx-id%3E"), "&quot;&gt;&lt;x-id&gt;"),
        (format!("{topic}/policies"), "&lt;x-topic&gt;"),
        (format!("{topic}/schemas"), "&lt;x-topic&gt;"),
    ] {
        let response = page(&server, &path);
        response.assert_has(&[text]);
        assert!(!response.body.contains("<x-"), "{path}");
        assert!(
            response.head.contains("content-security-policy: default-src 'none'; style-src 'sha256-"),
            "{path}"
        );
    }
    for (path, status) in
        [("/?sort=colour", 400), ("/console/persistent/public/default/%3Cx-missing%3E", 404)]
    {
        let response = send(server.http_address(), "GET", path, "");
        assert!(response.status == status && !response.body.contains("<x-"), "{path}");
    }
}

#[test]
fn overview_sorts_filters_and_pages_the_topics() {
    let server = server();
    for index in 0..60 {
        wait(server.broker().create_topic(&format!("t{index}"))).unwrap();
    }
    drop(Client::consumer(&server, "t7", "s"));
    Client::producer(&server, "t7").publish(0, b"message");
    let listed =
        |query: &str| page(&server, &format!("/?{query}")).all("\"><bdi>persistent://public/default/", "<");
    assert_eq!((listed("").len(), &listed("")[..2]), (50, &["t7", "t0"].map(String::from)[..]));
    assert_eq!(listed("sort=name")[..3], ["t0", "t1", "t10"]);
    assert_eq!((listed("page=2").len(), listed("page=99")), (10, listed("page=2")));
    assert_eq!(listed("filter=/T5").len(), 11);
    assert_eq!(listed("filter=persistent://public/default/t5"), ["t5"]);
    folio_test_support::wait_until("only the abandoned backlog is held up", || {
        listed("stalled=true") == ["t7"]
    });
}

#[test]
fn partitions_are_grouped_under_their_topic_in_order() {
    let server = server();
    change(&server, "PUT", "persistent/public/default/orders/partitions", "12");
    change(&server, "PUT", "persistent/public/default/orders/subscription/billing", "");
    for partition in [2, 11] {
        Client::producer(&server, &format!("orders-partition-{partition}")).publish(0, b"message");
    }
    let numbers: Vec<_> = (0..12).map(|index| index.to_string()).collect();
    let overview = page(&server, "/");
    assert_eq!(overview.all("\"><bdi>persistent://public/default/", "<"), ["orders"]);
    assert_eq!(overview.all("<bdi>partition ", "<"), numbers);
    overview.assert_has(&[
        ">12 partitions</span>",
        "subscriptions: 1<",
        "2 partitions are held up. In partition 2 alone",
    ]);
    assert_eq!(overview.all("<td data-title=\"Backlog\">", "<")[0], "2");
    page(&server, "/?filter=-11+").assert_has(&["counts only 1 of 12 partitions"]);
    page(&server, "/?filter=other&stalled=true").assert_has(&["1 held up", "No topic that is held up has"]);
    assert_eq!(page(&server, "/?filter=partition-1").all("<bdi>partition ", "<"), ["1", "10", "11"]);
    let exact = page(&server, "/?filter=persistent://public/default/orders-partition-1");
    assert_eq!(exact.all("<bdi>partition ", "<"), ["1"]);
    assert_eq!(page(&server, ORDERS).all("<bdi>partition ", "<"), numbers);
    page(&server, ORDERS).assert_has(&[
        "Backlog <b>2</b>",
        "Each of partitions 2 and 11: No",
        "all 12 partitions",
    ]);
    page(&server, &format!("{ORDERS}-partition-2")).assert_has(&["<bdi>No consumer", "applies only to"]);
}

#[test]
fn backlog_chart_includes_topics_that_are_not_open() {
    let directory = TempDir::new("console-chart");
    let server = Server::builder().open(directory.path()).unwrap();
    change(&server, "PUT", "persistent/public/default/orders/subscription/billing", "");
    Client::producer(&server, "orders").publish(0, b"message");
    server.shutdown().unwrap();
    let server = Server::builder().open(directory.path()).unwrap();
    let points = || page(&server, "/").all("<polyline class=\"backlog\" points=\"", "\"").remove(0);
    folio_test_support::wait_until("the first sample is taken", || !points().is_empty());
    // The top of the chart is a backlog of 1.
    assert!(points().split_whitespace().all(|point| point.ends_with(",0.0")), "{}", points());
    page(&server, "/").assert_has(&["not open"]);
}

#[test]
fn each_policy_names_the_level_that_sets_it() {
    let server = server();
    change(&server, "PUT", "persistent/public/default/orders", "");
    change(&server, "PUT", "persistent/public/default/split/partitions", "2");
    let level = |topic: &str, policy: &str| {
        let page = page(&server, &format!("/console/persistent/public/default/{topic}/policies"));
        let row = page.all(&format!("\">{policy}</th>"), "</tr>").remove(0);
        row.split('<').filter_map(|part| Some(part.split_once('>')?.1)).collect::<String>()
    };
    for topic in ["orders", "split"] {
        assert_eq!(level(topic, "schemaCompatibilityStrategy"), "serverFULL");
        assert!(level(topic, "messageTTL").starts_with("server"));
    }
    change(&server, "POST", "namespaces/public/default/messageTTL", "60");
    change(&server, "POST", "namespaces/public/default/maxProducersPerTopic", "7");
    change(&server, "PUT", "namespaces/public/default/schemaAutoUpdateCompatibilityStrategy", "\"Forward\"");
    for (topic, shown) in [("orders", "orders"), ("split", "split-partition-1")] {
        assert_eq!(level(shown, "messageTTL"), "namespace60");
        assert_eq!(level(shown, "maxProducersPerTopic"), "namespace7");
        assert_eq!(level(shown, "schemaCompatibilityStrategy"), "namespaceFORWARD");
        change(&server, "POST", &format!("persistent/public/default/{topic}/messageTTL?messageTTL=60"), "");
        assert!(
            http(&server, "POST", &format!("persistent/public/default/{topic}/maxProducers"), "3").0 < 300
        );
        assert_eq!(level(shown, "messageTTL"), "topic60");
        assert_eq!(level(shown, "maxProducersPerTopic"), "topic3");
    }
}

#[test]
fn schema_versions_are_listed_with_the_selected_definition() {
    let server = server();
    change(&server, "PUT", "persistent/public/default/orders", "");
    page(&server, &format!("{ORDERS}/schemas")).assert_has(&["has no schema"]);
    change(&server, "PUT", "namespaces/public/default/schemaCompatibilityStrategy", "\"ALWAYS_COMPATIBLE\"");
    assert_eq!([register(&server, "orders", "first"), register(&server, "orders", "second")], [Ok(0), Ok(1)]);
    for (query, field) in [("", "second"), ("?version=0", "first")] {
        let page = page(&server, &format!("{ORDERS}/schemas{query}"));
        assert_eq!(page.all("#definition\">Version ", "<"), ["1", "0"]);
        assert!(page.all("<pre>", "</pre>")[0].contains(&format!("\"name\": \"{field}\"")));
    }
    assert_eq!(send(server.http_address(), "GET", &format!("{ORDERS}/schemas?version=2"), "").status, 404);
}
