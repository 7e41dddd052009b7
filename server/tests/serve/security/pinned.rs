//! Tests trust files that have the certificates of clients and servers themselves.

use folio_client::Client;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};
use x509_cert::Certificate;
use x509_cert::der::pem::LineEnding;
use x509_cert::der::{Decode, EncodePem};

use super::certificates::Authority;
use super::issuer::{self, SigningKey};
use super::openssl_defaults::{Issuer, Trusting, expired, named, self_signed, version_1};
use super::{openid, token};

fn pinned(mut parameters: CertificateParams, is_ca: IsCa) -> Issuer {
    parameters.is_ca = is_ca;
    Issuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap()
}

/// Returns a certificate from an authority that nobody trusts.
fn issued(parameters: CertificateParams) -> Issuer {
    Issuer::signed_by(parameters, KeyPair::generate().unwrap(), &self_signed(named("unknown"))).unwrap()
}

pub(super) fn for_host(host: &str) -> CertificateParams {
    CertificateParams::new([host.to_owned()]).unwrap()
}

/// Returns the files of a server that has the certificate `presented`, and the trust file `trusted.pem`.
fn server_files(presented: &Issuer, trusted: &str) -> Authority {
    let files = Authority::new();
    files.write("trusted.pem", trusted);
    files.write("server.pem", &presented.pem());
    files.write("server.key", &presented.key().serialize_pem());
    files
}

/// Connects Folio's client, with the trust file `trusted`, to a server that has the certificate `presented`.
pub(super) fn connect_to(presented: &Issuer, trusted: &str) -> Result<(), String> {
    let files = server_files(presented, trusted);
    let server = files.server(&[]).in_memory().unwrap();

    let url = format!("pulsar+ssl://{}", server.tls_address().unwrap());
    let client =
        Client::new(&url).unwrap().token(token("root")).trust_file(files.path("trusted.pem")).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(client.producer("orders").create()).map(drop).map_err(|error| format!("{error:?}"))
}

/// Returns the status of a request for which the server must connect to a host that has the certificate `presented`.
fn status_with_outbound_connection(presented: &Issuer, trusted: &str) -> u16 {
    let files = server_files(presented, trusted);
    let key = SigningKey::new("a");
    let host = issuer::Issuer::start(&key, Some(&files));

    let builder =
        openid::trusting(&host.url, &[("openIDTokenIssuerTrustCertsFilePath", &files.path("trusted.pem"))]);
    openid::status(&builder.in_memory().unwrap(), &key.sign(&host.claims()))
}

fn to_pem(certificate: &[u8]) -> String {
    Certificate::from_der(certificate).unwrap().to_pem(LineEnding::LF).unwrap()
}

/// Returns the statuses for a superuser's certificates that `signer` has issued: of version 1, of version 3, and
/// through an intermediate authority.
pub(super) fn statuses_of_issued(server: &Trusting, signer: &rcgen::Issuer<'_, KeyPair>) -> [Option<u16>; 3] {
    let mut authority = named("intermediate");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let intermediate = Issuer::signed_by(authority, KeyPair::generate().unwrap(), signer).unwrap();

    let key = KeyPair::generate().unwrap();
    let direct = named("root").signed_by(&key, signer).unwrap();
    let indirect = named("root").signed_by(&key, &intermediate).unwrap();
    [
        server.status(&[&version_1(&named("root"), &key, signer)], &key),
        server.status(&[direct.der()], &key),
        server.status(&[indirect.der(), intermediate.der()], &key),
    ]
}

#[test]
fn a_pinned_client_logs_in_as_itself_and_issues_nothing() {
    let mut without_certificate_signing = named("app");
    without_certificate_signing.key_usages = vec![KeyUsagePurpose::DigitalSignature];

    for client in [
        pinned(named("app"), IsCa::ExplicitNoCa),
        pinned(named("app"), IsCa::NoCa),
        self_signed(without_certificate_signing),
    ] {
        for others in [String::new(), self_signed(named("ca")).pem()] {
            let server = Trusting::with_file(&(others + &client.pem()));

            assert_eq!(server.status(&[client.der()], client.key()), Some(403));
            assert_eq!(statuses_of_issued(&server, &client), [None; 3]);
        }
    }
}

#[test]
fn a_pinned_client_needs_its_key_and_valid_dates() {
    let valid = pinned(named("root"), IsCa::ExplicitNoCa);
    let outdated = pinned(expired("root"), IsCa::ExplicitNoCa);
    let server = Trusting::with_file(&(valid.pem() + &outdated.pem()));

    assert_eq!(server.status(&[valid.der()], valid.key()), Some(200));
    assert_eq!(server.status(&[valid.der()], outdated.key()), None);
    assert_eq!(server.status(&[outdated.der()], outdated.key()), None);
}

#[test]
fn a_trusted_version_1_certificate_issues_only_if_it_is_self_signed() {
    let authority = rcgen::Issuer::new(named("ca"), KeyPair::generate().unwrap());
    let client = rcgen::Issuer::new(named("app"), KeyPair::generate().unwrap());
    let of_authority = version_1(&named("ca"), authority.key(), &authority);
    let of_client = version_1(&named("app"), client.key(), &authority);
    let server = Trusting::with_file(&(to_pem(&of_authority) + &to_pem(&of_client)));

    assert_eq!(server.status(&[&of_client], client.key()), Some(403));
    assert_eq!(statuses_of_issued(&server, &client), [None; 3]);
    assert_eq!(statuses_of_issued(&server, &authority), [Some(200); 3]);
}

#[test]
fn a_pinned_server_cannot_issue_certificates_for_other_hosts() {
    let this_host = pinned(for_host("127.0.0.1"), IsCa::ExplicitNoCa);
    let other_host = pinned(for_host("other.test"), IsCa::ExplicitNoCa);
    let forged = Issuer::signed_by(for_host("127.0.0.1"), KeyPair::generate().unwrap(), &other_host).unwrap();

    let both = this_host.pem() + &other_host.pem();
    let statuses =
        [&this_host, &other_host, &forged].map(|presented| status_with_outbound_connection(presented, &both));
    assert_eq!(statuses, [200, 503, 503]);
}

#[test]
fn the_client_trusts_a_pinned_certificate_only_for_its_own_host() {
    let this_host = pinned(for_host("127.0.0.1"), IsCa::ExplicitNoCa);
    let other_host = pinned(for_host("other.test"), IsCa::ExplicitNoCa);
    let forged = Issuer::signed_by(for_host("127.0.0.1"), KeyPair::generate().unwrap(), &other_host).unwrap();

    let both = this_host.pem() + &other_host.pem();
    assert_eq!(connect_to(&this_host, &both), Ok(()));

    let error = connect_to(&forged, &both).unwrap_err();
    assert!(error.contains("invalid peer certificate"), "{error}");

    let error = connect_to(&forged, &other_host.pem()).unwrap_err();
    assert!(error.contains("has no issuer") && error.contains("127.0.0.1"), "{error}");
}

#[test]
fn an_issued_server_certificate_is_pinned_by_its_exact_bytes() {
    let server = issued(for_host("127.0.0.1"));
    assert_eq!(connect_to(&server, &server.pem()), Ok(()));
    assert_eq!(status_with_outbound_connection(&server, &server.pem()), 200);

    let same_key = KeyPair::from_pem(&server.key().serialize_pem()).unwrap();
    let renewed = Issuer::self_signed(for_host("127.0.0.1"), same_key).unwrap();
    let signed = Issuer::signed_by(for_host("127.0.0.1"), KeyPair::generate().unwrap(), &server).unwrap();
    for other in [&renewed, &signed] {
        let error = connect_to(other, &server.pem()).unwrap_err();
        assert!(error.contains("UnknownIssuer"), "{error}");
        assert_eq!(status_with_outbound_connection(other, &server.pem()), 503);
    }
}

#[test]
fn a_pinned_server_needs_its_name_valid_dates_and_the_purpose_of_a_server() {
    let changed = |change: fn(&mut CertificateParams)| {
        let mut parameters = for_host("127.0.0.1");
        change(&mut parameters);
        issued(parameters)
    };

    for (server, cause) in [
        (issued(for_host("other.test")), "not valid for name"),
        (changed(|parameters| parameters.not_after = date_time_ymd(2001, 1, 1)), "expired"),
        (changed(|parameters| parameters.not_before = date_time_ymd(3000, 1, 1)), "not valid yet"),
        (
            changed(|parameters| parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]),
            "Purpose",
        ),
    ] {
        let file = server.pem() + &self_signed(named("ca")).pem();
        let error = connect_to(&server, &file).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn an_issued_client_certificate_is_pinned_without_its_issuer() {
    let client = issued(named("app"));
    let outdated = issued(expired("root"));
    let old_key = KeyPair::generate().unwrap();
    let old = version_1(&named("app"), &old_key, &self_signed(named("unknown")));
    let server = Trusting::with_file(&(client.pem() + &outdated.pem() + &to_pem(&old)));

    assert_eq!(server.status(&[client.der()], client.key()), Some(403));
    assert_eq!(server.status(&[&old], &old_key), Some(403));
    assert_eq!(server.status(&[client.der()], &old_key), None);
    assert_eq!(server.status(&[outdated.der()], outdated.key()), None);
    assert_eq!(statuses_of_issued(&server, &client), [None; 3]);
}

#[test]
fn a_thousand_pinned_devices_log_in_regardless_of_their_issuers() {
    let with_long_name = |name: &str| {
        let mut parameters = named(name);
        parameters.distinguished_name.push(DnType::CountryName, "DE");
        parameters.distinguished_name.push(DnType::LocalityName, "Frankfurt am Main");
        parameters.distinguished_name.push(DnType::OrganizationName, "Example Meters");
        parameters.distinguished_name.push(DnType::OrganizationalUnitName, "Devices");
        parameters
    };
    let factory = self_signed(with_long_name("factory"));
    let key = KeyPair::generate().unwrap();

    for kind in ["one issuer", "an issuer each", "self-signed"] {
        let issue = |number| {
            let device = with_long_name(&format!("device-{number}"));
            let own_issuer = rcgen::Issuer::new(with_long_name(&format!("issuer-{number}")), factory.key());
            match kind {
                "one issuer" => device.signed_by(&key, &factory),
                "an issuer each" => device.signed_by(&key, &own_issuer),
                _ => device.self_signed(&key),
            }
            .unwrap()
        };
        let devices: Vec<_> = (0..1_000).map(issue).collect();
        let server = Trusting::with_file(&devices.iter().map(rcgen::Certificate::pem).collect::<String>());

        let presented = [&devices[0], &devices[999], &issue(1_000)];
        let statuses = presented.map(|device| server.status(&[device.der()], &key));
        assert_eq!(statuses, [Some(403), Some(403), None], "{kind}");
    }
}

#[cfg(unix)]
#[test]
fn a_client_that_is_an_issuer_causes_one_warning() {
    use std::io::{Read, Write};
    use std::process::Command;

    use crate::process::Process;

    let files = Authority::new();
    let clients = [("app", pinned(named("app"), IsCa::ExplicitNoCa)), ("root", self_signed(named("root")))];
    files.write("ca.pem", &clients.iter().map(|(_, client)| client.pem()).collect::<String>());

    let mut server = Process::spawn(
        Command::new(env!("CARGO_BIN_EXE_folio"))
            .args([
                "serve",
                "--data",
                &files.path("data"),
                "--listen",
                "127.0.0.1:0",
                "--http",
                "127.0.0.1:0",
            ])
            .env("FOLIO_SET_webServicePortTls", "0")
            .env("FOLIO_SET_tlsCertificateFilePath", files.path("server.pem"))
            .env("FOLIO_SET_tlsKeyFilePath", files.path("server.key"))
            .env("FOLIO_SET_tlsTrustCertsFilePath", files.path("ca.pem")),
    );
    let address = server.urls().iter().find_map(|url| url.strip_prefix("https://")?.parse().ok()).unwrap();

    for (name, client) in clients.iter().chain(&clients) {
        files.write(&format!("{name}.pem"), &client.pem());
        files.write(&format!("{name}.key"), &client.key().serialize_pem());

        let mut stream = files.open(address, Some((&files, name)));
        stream.write_all(b"GET /status.html HTTP/1.0\r\n\r\n").unwrap();
        stream.read_exact(&mut [0]).unwrap();
    }

    let log = server.stop();
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("can sign one for any role")).collect();
    assert!(matches!(warnings[..], [only] if only.contains("root")), "{log}");
}
