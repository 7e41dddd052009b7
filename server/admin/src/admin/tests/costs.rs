//! Checks which metadata the routes read, and that a long deletion does not hold up other changes.

use std::net::Ipv4Addr;
use std::sync::Arc;

use axum::body::Body;
use axum::http::{Request, header};
use folio_broker::ledger::storage::MemoryStorage;
use folio_broker::wait;
use folio_service::catalog::test_store::TestStore;
use folio_service::config::Settings;
use folio_service::security::Security;
use folio_service::service::Service;
use folio_service::transport::Client;
use folio_test_support::{HANG_TIMEOUT, wait_until};
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;

use crate::admin::{Admin, routes};

#[derive(Clone)]
pub(super) struct Fixture {
    store: Arc<TestStore>,
    pub(super) service: Arc<Service>,
}

impl Fixture {
    pub(super) fn with_topics(topics: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let (settings, store) = (Settings::default(), Arc::new(TestStore::default()));
        let security = Security::new(&settings.security, false).unwrap();
        let service = Service::start(settings, security, None, |broker| {
            broker.with_stores(MemoryStorage::new(), Arc::clone(&store))
        });
        let service = service.unwrap();
        for topic in topics {
            wait(service.topics.broker.create_topic(topic.as_ref())).unwrap();
        }
        Self { store, service }
    }

    /// Sends a request of the form `METHOD PATH [BODY]`, and returns the status.
    pub(super) async fn status(self, line: &str) -> u16 {
        let (words, address): (Vec<_>, _) = (line.split(' ').collect(), (Ipv4Addr::LOCALHOST, 1).into());
        let request = Request::builder()
            .method(words[0])
            .uri(format!("/admin/v2/{}", words[1]))
            .header(header::HOST, "localhost")
            .extension(Arc::new(Client::new(address, address, false)))
            .body(Body::from(words[2..].concat()));
        let router = TowerToHyperService::new(
            routes().into_router(Admin::new(self.service, folio_net::accept::Entrance::new().0)),
        );
        let response = tokio::time::timeout(HANG_TIMEOUT, router.call(request.unwrap())).await;
        response.expect(line).unwrap().status().as_u16()
    }
}

#[tokio::test]
async fn requests_neither_list_nor_read_the_topics_of_other_namespaces() {
    let others = ["unrelated", "bank/eu/unrelated", "shop/us/unrelated"];
    let fixture = Fixture::with_topics(others);
    assert_eq!(fixture.clone().status("PUT namespaces/shop/first").await, 204);
    for (line, status) in [
        (r#"PUT tenants/new {"allowedClusters":["standalone"]}"#, 204),
        ("GET namespaces/new", 200),
        ("DELETE tenants/new", 204),
        ("GET namespaces/shop/eu", 404),
        ("PUT namespaces/shop/eu", 204),
        ("GET persistent/shop/eu", 200),
        ("PUT persistent/shop/eu/wide/partitions 2", 204),
        ("PUT non-persistent/shop/eu/wide/partitions 2", 204),
        ("PUT persistent/public/default/wide/partitions 2", 204),
        ("POST persistent/public/default/wide/messageTTL?messageTTL=5", 204),
        ("PUT persistent/shop/eu/plain", 204),
        ("GET namespaces/shop/eu/topics?mode=ALL", 200),
        ("POST namespaces/shop/eu/messageTTL 5", 204),
        (r#"POST namespaces/shop/eu/replication ["standalone"]"#, 200),
        ("POST namespaces/shop/eu/clearBacklog", 204),
        ("PUT namespaces/shop/eu/unload", 204),
        ("DELETE persistent/shop/eu/wide/partitions", 204),
        ("DELETE namespaces/shop/eu?force=true", 204),
    ] {
        fixture.store.take_reads();
        assert_eq!(fixture.clone().status(line).await, status, "{line}");
        for read in fixture.store.take_reads() {
            assert!(
                !others.iter().any(|other| format!("ledgers/{other}").starts_with(&read)),
                "{line}: {read}"
            );
        }
    }
}

#[tokio::test]
async fn listing_namespaces_does_not_read_each_topic() {
    let fixture = Fixture::with_topics((0..20).map(|index| format!("shop/eu/{index}")));
    for (line, expected) in
        [("GET tenants", 1), ("GET namespaces/shop", 2), ("GET persistent/public/default", 0)]
    {
        fixture.store.take_reads();
        assert_eq!(fixture.clone().status(line).await, 200);
        let reads = fixture.store.take_reads();
        assert_eq!(
            reads.iter().filter(|key| key.starts_with("ledgers/shop/eu/")).count(),
            expected,
            "{line}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_changes_proceed_while_a_namespace_deletes_several_topics_at_a_time() {
    for line in ["DELETE namespaces/shop/eu?force=true", "DELETE tenants/shop?force=true"] {
        let fixture = Fixture::with_topics((0..100).map(|index| format!("shop/eu/{index}")));
        fixture.store.take_reads();
        fixture.store.hold_commits("ledgers/shop/eu/");
        let deletion = tokio::spawn(fixture.clone().status(line));
        wait_until("several deletions are in flight", || fixture.store.held_commits() >= 32);
        for (other, status) in [
            ("PUT persistent/bank/eu/new", 204),
            ("PUT persistent/shop/eu/late", 503),
            ("PUT persistent/shop/eu/wide/partitions 2", 204),
        ] {
            assert_eq!(fixture.clone().status(other).await, status, "{other}");
        }
        fixture.store.release_commits();
        assert_eq!(deletion.await.unwrap(), 204);
        let reads = fixture.store.take_reads().len();
        assert!(reads < 4 * 100, "{reads} reads");
        assert_eq!(fixture.clone().status("GET namespaces/shop/eu").await, 404);
        assert_eq!(fixture.service.topics.broker.topics().await.unwrap(), ["bank/eu/new"]);
    }
}
