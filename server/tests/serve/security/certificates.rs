//! Tests client certificates, and PEM files with a byte order mark.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use folio::{Server, ServerBuilder};
use folio_test_support::HANG_TIMEOUT;
use folio_wire::protocol::{Command, Frame, MAX_FRAME_BYTES};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::json;

use super::{builder, connect_with, http_as, secured, token, try_connect, wait_for_entries};
use crate::client::{ID, frame, http, subscribe};
use crate::cluster::Brokers;
use crate::http::Request;
use crate::replication::publish;

pub(super) const PROVIDERS: (&str, &str) =
    ("authenticationProviders", "AuthenticationProviderTls,AuthenticationProviderToken");
const REQUIRED: (&str, &str) = ("tlsRequireTrustedClientCertOnConnect", "true");

/// An authority, and the certificates for 127.0.0.1 that it has issued. Each file has a byte order mark.
pub(super) struct Authority {
    folder: tempfile::TempDir,
    pub(super) certificate: CertificateDer<'static>,
}

impl Authority {
    /// Issues a certificate for each of `root`, `app` and `server`, and `nameless` without a common name.
    pub(super) fn new() -> Self {
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap();
        let authority = Self { folder: tempfile::tempdir().unwrap(), certificate: issuer.der().clone() };
        authority.write("ca.pem", &issuer.pem());
        for name in ["root", "app", "server", "nameless"] {
            let mut parameters = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
            parameters.distinguished_name = DistinguishedName::new();
            parameters.distinguished_name.push(DnType::OrganizationName, "shop,CN=root");
            if name != "nameless" {
                parameters.distinguished_name.push(DnType::CommonName, name);
            }
            let key = KeyPair::generate().unwrap();
            authority.write(&format!("{name}.pem"), &parameters.signed_by(&key, &issuer).unwrap().pem());
            authority.write(&format!("{name}.key"), &key.serialize_pem());
        }
        authority
    }

    pub(super) fn write(&self, file: &str, text: &str) {
        std::fs::write(self.path(file), format!("\u{feff}{text}")).unwrap();
    }

    pub(super) fn path(&self, file: &str) -> String {
        self.folder.path().join(file).to_str().unwrap().to_owned()
    }

    pub(super) fn identity(&self, name: &str) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        let read = |extension| std::fs::read(self.path(&format!("{name}.{extension}"))).unwrap().split_off(3);
        let certificate = CertificateDer::from_pem_slice(&read("pem")).unwrap();
        (vec![certificate], PrivateKeyDer::from_pem_slice(&read("key")).unwrap())
    }

    pub(super) fn with_files(&self, builder: ServerBuilder, files: &[(&str, &str)]) -> ServerBuilder {
        files.iter().fold(builder, |builder, (key, file)| builder.set(key, &self.path(file)).unwrap())
    }

    /// Returns a builder for a server with TLS ports, which trusts this authority.
    pub(super) fn server(&self, settings: &[(&str, &str)]) -> ServerBuilder {
        let ports = [("brokerServicePortTls", "0"), ("webServicePortTls", "0")];
        let files = [
            ("tlsCertificateFilePath", "server.pem"),
            ("tlsKeyFilePath", "server.key"),
            ("tlsTrustCertsFilePath", "ca.pem"),
            ("brokerClientTrustCertsFilePath", "ca.pem"),
        ];
        self.with_files(secured(&[&ports, settings].concat()), &files)
    }

    /// Connects with the certificate of a name from an authority, or without one.
    pub(super) fn open(
        &self,
        address: SocketAddr,
        identity: Identity<'_>,
    ) -> StreamOwned<ClientConnection, TcpStream> {
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.clone()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.unwrap().with_root_certificates(roots);
        let config = match identity.map(|(authority, name)| authority.identity(name)) {
            Some((chain, key)) => builder.with_client_auth_cert(chain, key).unwrap(),
            None => builder.with_no_client_auth(),
        };
        let socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        StreamOwned::new(ClientConnection::new(Arc::new(config), address.ip().into()).unwrap(), socket)
    }

    /// Returns the status of a request that needs a superuser, or `None` if TLS fails.
    fn status(&self, server: &Server, identity: Identity<'_>, headers: &str) -> Option<u16> {
        let (mut stream, mut start) = (self.open(server.https_address().unwrap(), identity), [0; 12]);
        stream.write_all(&Request::get("/admin/v2/tenants").http_1_0().headers(headers).encode()).ok()?;
        stream.read_exact(&mut start).ok()?;
        Some(str::from_utf8(&start[9..]).unwrap().parse().unwrap())
    }

    /// Subscribes with the method `tls`. Returns the first error, or `None` if TLS fails.
    fn subscribe(&self, server: &Server, identity: Identity<'_>) -> Option<Result<(), String>> {
        let (mut stream, mut connect) =
            (self.open(server.tls_address().unwrap(), identity), connect_with(""));
        connect.auth_method = Some("tls".to_owned());
        for request in [Command::Connect(connect), subscribe("orders", "s", ID)] {
            let mut bytes = vec![0; 4];
            stream.write_all(&frame(&request, &[])).and_then(|()| stream.read_exact(&mut bytes)).ok()?;
            bytes.resize(Frame::size(&bytes, MAX_FRAME_BYTES).unwrap().unwrap(), 0);
            stream.read_exact(&mut bytes[4..]).unwrap();
            if let Ok(Command::Error(error)) =
                Frame::split(&bytes, MAX_FRAME_BYTES).unwrap().unwrap().0.decode()
            {
                return Some(Err(error.message));
            }
        }
        Some(Ok(()))
    }
}

pub(super) type Identity<'a> = Option<(&'a Authority, &'a str)>;

#[test]
fn a_trusted_certificate_gives_the_role_in_its_common_name() {
    let (ours, other) = (Authority::new(), Authority::new());
    let server = ours.server(&[PROVIDERS]).in_memory().unwrap();
    assert_eq!(ours.subscribe(&server, Some((&ours, "root"))), Some(Ok(())));
    for (identity, status, cause) in [
        (Some((&ours, "app")), Some(403), Some(r#"the role "app" may not"#)),
        (Some((&ours, "nameless")), Some(401), Some("no client certificate")),
        (None, Some(401), Some("no client certificate")),
        (Some((&other, "root")), None, None),
    ] {
        assert_eq!(ours.status(&server, identity, ""), status);
        let error = ours.subscribe(&server, identity).map(Result::unwrap_err);
        assert_eq!(error.map(|error| error.contains(cause.unwrap())), cause.map(|_| true), "{cause:?}");
    }
    // A header overrides the certificate, even if it is invalid.
    let bearer = |token: &str| format!("Authorization: Bearer {token}\r\n");
    let statuses = [String::new(), bearer(&token("app")), bearer("x")]
        .map(|header| ours.status(&server, Some((&ours, "root")), &header));
    assert_eq!(statuses, [200, 403, 401].map(Some));
    let open = ours.server(&[PROVIDERS, ("anonymousUserRole", "root")]).in_memory().unwrap();
    let statuses = [None, Some((&ours, "nameless"))].map(|identity| ours.status(&open, identity, ""));
    assert_eq!(statuses, [200, 401].map(Some));
}

#[test]
fn a_required_certificate_is_not_a_role_without_its_provider() {
    let ours = Authority::new();
    let (server, root) = (ours.server(&[REQUIRED]).in_memory().unwrap(), Some((&ours, "root")));
    let header = format!("Authorization: Bearer {}\r\n", token("root"));
    assert_eq!([ours.status(&server, None, &header), ours.status(&server, root, &header)], [None, Some(200)]);
    assert_eq!(ours.status(&server, root, ""), Some(401));
    assert!(ours.subscribe(&server, root).unwrap().unwrap_err().contains("method is `token`"));
    assert_eq!(ours.subscribe(&server, None), None);
}

#[test]
fn incomplete_certificate_settings_stop_the_start() {
    let ours = Authority::new();
    let (trust, certificate) = ("tlsTrustCertsFilePath", ("brokerClientCertificateFilePath", "app.pem"));
    let plugin = ("brokerClientAuthenticationPlugin", "org.apache.pulsar.client.impl.auth.AuthenticationTls");
    let cases = vec![
        (ours.server(&[PROVIDERS]).set(trust, "").unwrap(), "needs `tlsTrustCertsFilePath`"),
        (ours.server(&[REQUIRED]).set(trust, "").unwrap(), "needs `tlsTrustCertsFilePath`"),
        (ours.with_files(ours.server(&[]), &[(trust, "app.key")]), "does not contain a certificate"),
        (ours.with_files(secured(&[PROVIDERS]), &[(trust, "ca.pem")]), "needs `brokerServicePortTls`"),
        (ours.with_files(builder(&[]), &[certificate]), "need each other"),
        (
            ours.with_files(builder(&[]), &[certificate, ("brokerClientKeyFilePath", "root.key")]),
            "cannot use",
        ),
        (builder(&[plugin, ("brokerClientAuthenticationParameters", "tlsCertFile:a")]), "`tlsKeyFile`"),
    ];
    for (builder, cause) in cases {
        let error = builder.in_memory().unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    let cluster = folio_cluster::test_util::MemoryEngines::new().link().connect().unwrap();
    let error = ours.server(&[REQUIRED]).with_cluster(cluster).unwrap_err().to_string();
    assert!(error.contains("brokerClientCertificateFilePath"), "{error}");
}

#[test]
fn brokers_and_replicators_present_their_certificates() {
    let ours = Authority::new();
    let broker = ours.with_files(
        ours.server(&[PROVIDERS, REQUIRED, ("brokerLeaseSeconds", "120")]),
        &[("brokerClientCertificateFilePath", "server.pem"), ("brokerClientKeyFilePath", "server.key")],
    );
    let mut brokers = Brokers::start(0);
    for _ in 0..2 {
        brokers.add_with(|_| broker.clone());
    }
    let (eu, topic) = (brokers.server(1), "persistent/public/default/parts");
    assert_eq!(http_as(eu, "root", "PUT", &format!("{topic}/partitions"), "32").0, 204);
    assert_eq!(http_as(eu, "root", "PUT", &format!("{topic}/subscription/s"), "").0, 204);
    assert!(!brokers.server(0).broker().open_topics().is_empty());

    let files = format!("tlsCertFile:{},tlsKeyFile:{}", ours.path("root.pem"), ours.path("root.key"));
    let plugin = "org.apache.pulsar.client.impl.auth.AuthenticationTls";
    let us = builder(&[
        ("clusterName", "us"),
        ("brokerClientAuthenticationPlugin", plugin),
        ("brokerClientAuthenticationParameters", &files),
        ("brokerClientTrustCertsFilePath", &ours.path("ca.pem")),
    ]);
    let us = us.in_memory().unwrap();
    let mut data = json!({ "brokerServiceUrlTls": format!("pulsar+ssl://{}", eu.tls_address().unwrap()) });
    assert_eq!(http(&us, "PUT", "clusters/standalone", &data.to_string()).0, 200);
    assert_eq!(http(&us, "POST", "namespaces/public/default/replication", r#"["us","standalone"]"#).0, 200);
    publish(&us, "orders", "abc");
    wait_for_entries(&[brokers.server(0), brokers.server(1)], "orders", 3);

    (data["authenticationPlugin"], data["authenticationParameters"]) = (plugin.into(), files.into());
    assert!(http(&us, "PUT", "clusters/other", &data.to_string()).1.contains("may name a file only if"));
}

#[test]
fn a_token_key_and_a_clients_trust_file_may_have_a_byte_order_mark() {
    let (ours, key) = (Authority::new(), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    ours.write("public.pem", &key.public_key_pem());
    let settings =
        [("authenticationEnabled", "true"), ("superUserRoles", "root"), ("tokenPublicAlg", "ES256")];
    let server =
        ours.with_files(builder(&settings), &[("tokenPublicKey", "public.pem")]).in_memory().unwrap();
    let private = EncodingKey::from_ec_pem(key.serialize_pem().as_bytes()).unwrap();
    let signed = jsonwebtoken::encode(&Header::new(Algorithm::ES256), &json!({ "sub": "app" }), &private);
    assert!(try_connect(&server, connect_with(&signed.unwrap())).is_ok());
    let client = folio_client::Client::new("pulsar+ssl://127.0.0.1").unwrap();
    assert!(client.trust_file(ours.path("ca.pem")).is_ok());
}

#[test]
fn the_probe_port_needs_no_certificate_and_serves_nothing_else() {
    let settings = [REQUIRED, ("webServicePort", ""), ("probePort", "0")];
    let authority = Authority::new();
    let server = authority.server(&settings).in_memory().unwrap();

    let bearer = format!("Bearer {}", token("root"));
    let status = |path| {
        Request::get(path).header("Authorization", &bearer).send(server.probe_address().unwrap()).status
    };
    assert_eq!(["/status.html", "/ready", "/metrics", "/admin/v2/tenants"].map(status), [200, 200, 404, 404]);
}
