//! The settings of a broker in a cluster.

use folio::{Error, Server, ServerBuilder};
use folio_client::Client;
use folio_wire::{Entry, Metadata};

use super::{Brokers, lookup};

fn builder(settings: &[(&str, &str)]) -> ServerBuilder {
    settings.iter().fold(Server::builder(), |builder, (key, value)| builder.set(key, value).unwrap())
}

#[track_caller]
fn assert_refused(started: Result<Server, Error>, cause: &str) {
    let error = started.unwrap_err();
    assert!(matches!(&error, Error::Config(text) if text.contains(cause)), "{error:?}");
}

#[test]
fn a_broker_with_another_name_or_without_an_address_cannot_join() {
    let brokers = Brokers::start(1);
    let join = |builder: ServerBuilder| builder.with_cluster(brokers.engines.link().connect().unwrap());
    assert_refused(join(builder(&[("clusterName", "other")])), "the same `clusterName`");
    assert_refused(join(builder(&[("advertisedAddress", "0.0.0.0")])), "set `advertisedAddress`");
    assert_refused(join(builder(&[("etcdPrefix", "/other")])), "already connected");
    assert!((0..20).all(|index| brokers.lookup(0, &format!("topic-{index}")) == Some(0)));
}

#[test]
fn cluster_settings_need_a_cluster_and_each_other() {
    assert_refused(builder(&[("storageUrl", "s3://bucket")]).in_memory(), "storage in memory");
    assert_refused(builder(&[("brokerLeaseSeconds", "9")]).in_memory(), "applies only to a cluster");
    assert_refused(builder(&[]).connect(), "a cluster needs `storageUrl`");

    let unmarked_utf16 = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&unmarked_utf16, b"p\0w\0").unwrap();
    let password = format!("file://{}", unmarked_utf16.path().display());
    for (settings, cause) in [
        (&[("etcdUser", "folio")][..], "also needs `etcdPassword`"),
        (&[("etcdKeyFilePath", "key.pem")], "also needs `etcdCertificateFilePath`"),
        (&[("etcdUser", "folio"), ("etcdPassword", "file:///missing")], "cannot read the file"),
        (&[("etcdUser", "folio"), ("etcdPassword", &password)], "must be encoded as UTF-8"),
    ] {
        let stores = [("storageUrl", "s3://bucket"), ("etcdEndpoints", "http://127.0.0.1:1")];
        assert_refused(builder(&[&stores, settings].concat()).connect(), cause);
    }
}

#[test]
fn the_etcd_password_is_masked() {
    let builder = builder(&[("etcdPassword", "hunter2")]);
    assert_eq!(builder.get("etcdPassword").unwrap(), "********");
    assert!(!format!("{builder:?}").contains("hunter2"));
}

#[test]
fn a_client_follows_a_lookup_to_the_advertised_tls_url() {
    let folder = tempfile::tempdir().unwrap();
    let [certificate, key] = ["cert.pem", "key.pem"].map(|name| folder.path().join(name));
    let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    std::fs::write(&key, issued.signing_key.serialize_pem()).unwrap();
    std::fs::write(&certificate, issued.cert.pem()).unwrap();
    let trusted = certificate.clone();
    let brokers = Brokers::start_with(2, move |builder| {
        let settings = [
            ("advertisedAddress", "localhost"),
            ("brokerServicePortTls", "0"),
            ("tlsCertificateFilePath", certificate.to_str().unwrap()),
            ("tlsKeyFilePath", key.to_str().unwrap()),
        ];
        settings.iter().fold(builder, |builder, (key, value)| builder.set(key, value).unwrap())
    });
    let url =
        |index| format!("pulsar+ssl://localhost:{}", brokers.server(index).tls_address().unwrap().port());
    let mut topics = (0..1_000).map(|index| format!("topic-{index}"));
    let topic = topics.find(|topic| lookup(brokers.server(0), topic).broker_url_tls() == url(1)).unwrap();

    let client = Client::new(&url(0)).unwrap().trust_file(trusted).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut producer = client.producer(&topic).create().await.unwrap();
        let entry = Entry::new(Metadata::new(producer.name(), 0, 1), b"message").encode().unwrap();
        producer.send(0, &entry).unwrap();
        producer.receipts(&mut Vec::new()).await.unwrap();
    });
    assert_eq!([0, 1].map(|index| brokers.server(index).broker().open_topics()), [vec![], vec![topic]]);
}
