//! Tests TLS on both ports.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;

use folio::ServerBuilder;
use folio_test_support::{HANG_TIMEOUT, wait_until};
use folio_wire::protocol::{Command, Frame, MAX_FRAME_BYTES, command};
use folio_wire::{Entry, message};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::builder;
use crate::client::{Client, ID, connect, frame, producer, send, subscribe};

type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// Writes a new key and a certificate for `localhost` to `folder`.
pub(super) fn issue(folder: &Path) -> CertificateDer<'static> {
    let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    std::fs::write(folder.join("key.pem"), issued.signing_key.serialize_pem()).unwrap();
    std::fs::write(folder.join("cert.pem"), issued.cert.pem()).unwrap();
    issued.cert.der().clone()
}

pub(super) fn with_tls(folder: &Path) -> ServerBuilder {
    builder(&[
        ("brokerServicePortTls", "0"),
        ("webServicePortTls", "0"),
        ("tlsCertificateFilePath", folder.join("cert.pem").to_str().unwrap()),
        ("tlsKeyFilePath", folder.join("key.pem").to_str().unwrap()),
        ("tlsCertRefreshCheckDurationSec", "1"),
    ])
}

pub(super) fn open(address: SocketAddr, trusted: &CertificateDer<'static>) -> std::io::Result<TlsStream> {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.clone()).unwrap();
    let builder =
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    let config = Arc::new(
        builder
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth(),
    );
    let mut tls = ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap();
    let mut socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(HANG_TIMEOUT))?;
    tls.complete_io(&mut socket)?;
    Ok(StreamOwned::new(tls, socket))
}

fn read(stream: &mut TlsStream) -> (Command, Vec<u8>) {
    let mut bytes = vec![0; 4];
    stream.read_exact(&mut bytes).unwrap();
    bytes.resize(Frame::size(&bytes, MAX_FRAME_BYTES).unwrap().unwrap(), 0);
    stream.read_exact(&mut bytes[4..]).unwrap();
    let (frame, _) = Frame::split(&bytes, MAX_FRAME_BYTES).unwrap().unwrap();
    (frame.decode().unwrap(), frame.payload.to_vec())
}

pub(super) fn request(stream: &mut TlsStream, bytes: &[u8]) -> Command {
    stream.write_all(bytes).unwrap();
    stream.flush().unwrap();
    read(stream).0
}

#[test]
fn messages_of_all_sizes_cross_a_tls_connection() {
    let folder = tempfile::tempdir().unwrap();
    let trusted = issue(folder.path());
    let server = with_tls(folder.path()).set("brokerServicePort", "").unwrap().in_memory().unwrap();
    assert_eq!(server.url(), format!("pulsar+ssl://{}", server.tls_address().unwrap()));
    let mut stream = open(server.address(), &trusted).unwrap();
    assert!(matches!(request(&mut stream, &frame(&connect(), &[])), Command::Connected(_)));
    assert!(matches!(
        request(&mut stream, &frame(&producer("orders", ID), &[])),
        Command::ProducerSuccess(_)
    ));
    assert!(matches!(request(&mut stream, &frame(&subscribe("orders", "s", ID), &[])), Command::Success(_)));
    let sizes = [0, 1, 16 << 10, 70 << 10, 4 << 20, 3];
    for (sequence_id, size) in (0..).zip(sizes) {
        assert!(matches!(request(&mut stream, &send(sequence_id, &vec![7; size])), Command::SendReceipt(_)));
    }
    let flow = Command::Flow(message!(command::Flow { consumer_id: ID, permits: 10 }));
    stream.write_all(&frame(&flow, &[])).unwrap();
    for size in sizes {
        assert!(Entry::parse(&read(&mut stream).1).unwrap().payload == vec![7; size]);
    }
}

#[test]
fn the_admin_api_has_a_tls_port_and_neither_tls_port_answers_plain_text() {
    let folder = tempfile::tempdir().unwrap();
    let (trusted, request) = (issue(folder.path()), b"GET /admin/v2/brokers/health HTTP/1.0\r\n\r\n");
    let server = with_tls(folder.path()).in_memory().unwrap();
    let mut stream = open(server.https_address().unwrap(), &trusted).unwrap();
    stream.write_all(request).unwrap();
    assert!(std::io::read_to_string(stream).unwrap().ends_with("\r\n\r\nok"));
    let requests =
        [(server.https_address(), request.to_vec()), (server.tls_address(), frame(&connect(), &[]))];
    for (address, bytes) in requests {
        let (mut client, mut response) = (Client::open(address.unwrap()), Vec::new());
        client.write(&bytes);
        let _maybe_reset = client.0.read_to_end(&mut response);
        assert!(response.len() <= 7, "more than a TLS alert: {response:?}");
    }
}

#[test]
fn a_renewed_certificate_is_used_without_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let old = issue(folder.path());
    let server = with_tls(folder.path()).in_memory().unwrap();
    assert!(open(server.https_address().unwrap(), &old).is_ok());
    let new = issue(folder.path());
    wait_until("the new certificate is used", || open(server.tls_address().unwrap(), &new).is_ok());
    assert!(open(server.https_address().unwrap(), &old).is_err());
}

#[test]
fn an_unusable_certificate_or_key_stops_the_start() {
    let (folder, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    issue(folder.path());
    issue(other.path());
    for (setting, file, cause) in [
        ("tlsKeyFilePath", other.path().join("key.pem"), "cannot use the key"),
        ("tlsKeyFilePath", folder.path().join("cert.pem"), "does not contain an unencrypted private key"),
        ("tlsCertificateFilePath", folder.path().join("key.pem"), "does not contain a certificate"),
        ("tlsCertificateFilePath", folder.path().join("missing.pem"), "cannot read"),
        ("tlsKeyFilePath", "".into(), "a TLS port needs"),
    ] {
        let builder = with_tls(folder.path()).set(setting, file.to_str().unwrap()).unwrap();
        let error = builder.in_memory().unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}
