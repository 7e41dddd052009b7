//! Checks that the probes, the health check, the metrics and the console report a store that refuses writes.

use std::net::Ipv4Addr;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::http::{Request, header};
use folio_ledger::ask;
use folio_ledger::storage::layer::{Op, SimDirectory};
use folio_ledger::storage::{Append, FileOptions, FileStorage, LogStorage, MemoryMetadata};
use folio_net::accept::Entrance;
use folio_service::config::Settings;
use folio_service::security::Security;
use folio_service::service::Service;
use folio_service::transport::Client;
use folio_test_support::wait_until;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;

use crate::admin::{Admin, routes};

async fn get(service: &Arc<Service>, path: &str) -> (u16, String) {
    let address = (Ipv4Addr::LOCALHOST, 1).into();
    let client = Arc::new(Client::new(address, address, false));
    let request = Request::get(path).header(header::HOST, "localhost").extension(client).body(Body::empty());
    let router = routes().into_router(Admin::new(Arc::clone(service), Entrance::new().0));

    let response = TowerToHyperService::new(router).call(request.unwrap()).await.unwrap();
    let status = response.status().as_u16();
    (status, String::from_utf8(to_bytes(response.into_body(), usize::MAX).await.unwrap().into()).unwrap())
}

/// Returns the status of the health check, the value of the metric, and whether the console shows the cause.
async fn reports(service: &Arc<Service>) -> (u16, char, bool) {
    let (status, _) = get(service, "/admin/v2/brokers/health").await;
    let (_, metrics) = get(service, "/metrics").await;
    let (_, console) = get(service, "/").await;

    let sample = metrics.lines().find(|line| line.starts_with("folio_store_refusing_writes{")).unwrap();
    (status, sample.chars().last().unwrap(), console.contains("out of space"))
}

/// Returns the statuses of the liveness and the readiness probe.
async fn probes(service: &Arc<Service>) -> [u16; 2] {
    [get(service, "/status.html").await.0, get(service, "/ready").await.0]
}

fn start(disk: &SimDirectory) -> (Arc<Service>, Arc<FileStorage<SimDirectory>>) {
    let options = FileOptions { segment_bytes: 64 << 10, ..FileOptions::default() };
    let log = Arc::new(FileStorage::open_without_idle_markers(disk.clone(), options).unwrap().0);
    let settings = Settings::default();
    let security = Security::new(&settings.security, false).unwrap();
    let service = Service::start(settings, security, None, |broker| {
        broker.with_stores(Arc::clone(&log), MemoryMetadata::new())
    });
    (service.unwrap(), log)
}

#[tokio::test]
async fn failed_sync_fails_both_probes() {
    let disk = SimDirectory::new();
    let (service, log) = start(&disk);
    assert_eq!(probes(&service).await, [200, 200]);

    disk.fail(Op::Sync, 0, std::io::ErrorKind::Other);
    ask(|done| log.create("filler", 9_000, 1, done)).await.unwrap_err();
    assert_eq!(probes(&service).await, [503, 503]);
}

#[tokio::test]
async fn full_disk_is_reported_until_there_is_space() {
    let disk = SimDirectory::new();
    let (service, log) = start(&disk);
    assert_eq!(reports(&service).await, (200, '0', false));

    disk.set_room(Some(disk.used()));
    let mut append = Append { ledger: 9_000, epoch: 1, first: 0, entries: vec![vec![0; 4_000].into()] };
    ask(|done| log.create("filler", append.ledger, 1, done)).await.unwrap();
    while ask(|done| log.append(append.clone(), done)).await.is_ok() {
        append.first += 1;
    }
    assert_eq!(reports(&service).await, (503, '1', true));
    assert_eq!(probes(&service).await, [200, 200], "consumers must connect to free the disk");

    disk.set_room(None);
    wait_until("the log accepts writes", || log.write_refusal().is_none());
    assert_eq!(reports(&service).await, (200, '0', false));
}
