//! Tokens, signatures and TLS between brokers.

use std::path::Path;

use folio::ServerBuilder;
use folio_test_support::TempDir;

use super::{Brokers, PARTITIONS, TOPICS, change, get, partition_on, request, send, settled};
use crate::security::{http_as, secured};

#[test]
fn only_an_authorized_request_is_redirected_or_passed_on() {
    let brokers = settled(Brokers::start_with(2, |_| {
        secured(&[("brokerLeaseSeconds", "60"), ("authenticateMetricsEndpoint", "false")])
    }));
    let (server, orders) = (brokers.server(0), format!("{TOPICS}/orders"));
    let status =
        |role: &str, method: &str, path: &str, body: &str| http_as(server, role, method, path, body).0;
    assert_eq!(status("root", "PUT", &format!("{orders}/partitions"), &PARTITIONS.to_string()), 204);
    assert_eq!(status("root", "POST", "namespaces/public/default/permissions/reader", r#"["consume"]"#), 204);
    assert_eq!(status("stranger", "PUT", &format!("{orders}/subscription/s"), ""), 403);
    assert_eq!(status("reader", "PUT", &format!("{orders}/subscription/s"), ""), 204);

    let remote = brokers.server(1).broker().open_topics().remove(0);
    let path = format!("{TOPICS}/{remote}/stats");
    assert_eq!(request(server, "GET", &path, "").0, 401);
    assert_eq!(["stranger", "reader"].map(|role| status(role, "GET", &path, "")), [403, 307]);
}

#[test]
fn a_client_cannot_make_the_calls_of_a_broker() {
    let brokers = settled(Brokers::start(2));
    let topic = brokers.topic_on(1, "orders");
    let _producer = brokers.producer(&topic);
    let call = format!(r#"{{"steps": {{"topics": ["{topic}"], "step": "unload"}}}}"#);
    for headers in ["", "Authorization: Folio-Broker 1 1 nonce AAAA\r\n"] {
        assert_eq!(
            send(brokers.server(1).http_address(), "POST", "/folio/v1/peer", headers, &call).status,
            401
        );
    }
    assert_eq!(brokers.server(1).broker().open_topics(), [topic]);
    let single = crate::client::server();
    assert_eq!(send(single.http_address(), "POST", "/folio/v1/peer", "", &call).status, 404);
}

/// Gives a broker a certificate from `folder`, and makes it trust only the one in `trusted`.
fn with_tls(builder: ServerBuilder, folder: &Path, trusted: &str) -> ServerBuilder {
    let files = [
        ("tlsCertificateFilePath", "cert"),
        ("tlsKeyFilePath", "key"),
        ("brokerClientTrustCertsFilePath", trusted),
    ];
    let set =
        |builder: ServerBuilder, (key, file)| builder.set(key, folder.join(file).to_str().unwrap()).unwrap();
    files.into_iter().fold(builder.set("webServicePortTls", "0").unwrap(), set)
}

#[test]
fn brokers_verify_each_others_certificates_and_a_failure_names_the_broker_and_the_topic() {
    let directory = TempDir::new("cluster-tls");
    let [issued, other] =
        [(); 2].map(|()| rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap());
    for (file, text) in [
        ("key", issued.signing_key.serialize_pem()),
        ("cert", issued.cert.pem()),
        ("other", other.cert.pem()),
    ] {
        std::fs::write(directory.path().join(file), text).unwrap();
    }
    let mut brokers = Brokers::start(0);
    for trusted in ["cert", "other"] {
        brokers.add_with(|builder| with_tls(builder, directory.path(), trusted));
    }
    let (brokers, path) = (settled(brokers), format!("{TOPICS}/orders/partitioned-stats"));
    change(brokers.server(0), "PUT", &format!("{TOPICS}/orders/partitions"), &PARTITIONS.to_string());
    brokers.producer(&partition_on(&brokers, 1, "orders")).publish(0, b"message");
    assert_eq!(get(brokers.server(0), &path)["msgInCounter"], 1);

    let (status, reason) = request(brokers.server(1), "GET", &path, "");
    let (partition, owner) = (partition_on(&brokers, 0, "orders"), brokers.server(0).http_address());
    let subject = format!("{partition} on the broker http://{owner}");
    assert!(
        status == 500 && reason.contains(&subject) && reason.contains("certificate"),
        "{status} {reason}"
    );
}
