//! Tests that a trust file is applied as a whole, or refused with the cause.

use folio_client::Client;
use rcgen::{CustomExtension, DistinguishedName, DnType, GeneralSubtree, KeyPair, NameConstraints};

use super::certificates::Authority;
use super::openid;
use super::openssl_defaults::{Issuer, named, self_signed};
use super::pinned::{connect_to, for_host};

/// Checks that each reader refuses a file that has a good authority, and then `part`.
#[track_caller]
fn assert_refused(part: impl AsRef<[u8]>, cause: &str) {
    let files = Authority::new();
    let good = self_signed(named("good")).pem();
    let path = files.path("trusted.pem");
    std::fs::write(&path, [good.as_bytes(), part.as_ref()].concat()).unwrap();

    let servers = [
        files.server(&[]).set("tlsTrustCertsFilePath", &path).unwrap(),
        files.server(&[]).set("brokerClientTrustCertsFilePath", &path).unwrap(),
        openid::trusting("https://127.0.0.1:1", &[("openIDTokenIssuerTrustCertsFilePath", &path)]),
    ];
    let mut errors = servers.map(|server| server.in_memory().unwrap_err().to_string()).to_vec();
    let client = Client::new("pulsar+ssl://127.0.0.1:1").unwrap();
    errors.push(client.trust_file(&path).unwrap_err().to_string());

    // Binary data has line breaks in random places.
    let is_text = part.as_ref().is_ascii();
    let line = if is_text { format!("line {} ", good.lines().count() + 1) } else { "line ".to_owned() };
    for error in errors {
        assert!([&path, &line, cause].iter().all(|text| error.contains(*text)), "{error}");
    }
}

fn block(label: &str, base64: &str) -> String {
    format!("-----BEGIN {label}-----\n{base64}\n-----END {label}-----\n")
}

fn authority_with(id: &[u64], value: &[u8]) -> String {
    let mut extension = CustomExtension::from_oid_content(id, value.to_vec());
    extension.set_criticality(true);

    let mut parameters = named("ca");
    parameters.custom_extensions.push(extension);
    self_signed(parameters).pem()
}

#[test]
fn an_authority_with_a_directory_name_constraint_is_refused_at_the_start() {
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "shop");
    let subtrees = vec![GeneralSubtree::DnsName("shop.test".to_owned()), GeneralSubtree::DirectoryName(name)];

    for (permitted_subtrees, excluded_subtrees) in [(subtrees.clone(), Vec::new()), (Vec::new(), subtrees)] {
        let mut parameters = named("ca");
        parameters.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees });
        assert_refused(self_signed(parameters).pem(), "name constraint of type dirName");
    }
}

#[test]
fn an_authority_with_a_limit_that_cannot_be_applied_is_refused() {
    assert_refused(authority_with(&[1, 2, 3, 4], b"\x05\x00"), "critical extension");
    assert_refused(authority_with(&[2, 5, 29, 36], b"\x30\x03\x80\x01\x00"), "requires a certificate policy");

    // A second set of basic constraints, and a name constraint with a minimum.
    assert_refused(authority_with(&[2, 5, 29, 19], b"\x30\x00"), "constraints that cannot be read");
    let with_minimum = b"\x30\x0a\xa0\x08\x30\x06\x82\x01a\x80\x01\x01";
    assert_refused(authority_with(&[2, 5, 29, 30], with_minimum), "constraints that cannot be read");
}

#[test]
fn a_block_that_is_not_a_certificate_is_refused() {
    for (label, cause) in [
        ("X509 CRL", "revocation list"),
        ("TRUSTED CERTIFICATE", "trust settings"),
        ("PKCS7", "-print_certs"),
        ("CERTIFICATE REQUEST", "not labelled CERTIFICATE"),
        ("CERTIFICATE", "not valid X.509"),
    ] {
        assert_refused(block(label, "AQID"), cause);
    }
}

#[test]
fn a_damaged_certificate_is_refused() {
    let authority = self_signed(named("ca"));
    let pem = authority.pem();

    assert_refused(block("CERTIFICATE", "A?ID"), "not valid base64");
    assert_refused(authority.der(), "is binary");
    for without_begin in [&pem[1..], pem.split_once('\n').unwrap().1, &pem.replace('\n', " ")] {
        assert_refused(without_begin, "BEGIN line");
    }
    for without_end in
        [&pem[..200], &(pem[..200].to_owned() + "\n" + &pem), &(pem.trim_end().to_owned() + &pem)]
    {
        assert_refused(without_end, "END line");
    }
}

#[test]
fn comments_indentation_and_keys_change_nothing() {
    let authority = self_signed(named("ca"));
    let server = Issuer::signed_by(for_host("127.0.0.1"), KeyPair::generate().unwrap(), &authority).unwrap();
    let prefixed =
        |prefix: &str| authority.pem().lines().flat_map(|line| [prefix, line, "\r\n"]).collect::<String>();
    let other = self_signed(named("other")).pem();

    for file in [
        format!("Főtanúsítvány\n-------------\nsubject=CN = BACK-END ca\n{}", authority.pem()),
        other.clone() + &prefixed("  "),
        authority.key().serialize_pem() + &authority.pem(),
    ] {
        assert_eq!(connect_to(&server, &file), Ok(()));
    }

    let commented_out = other + &prefixed("# ");
    assert!(connect_to(&server, &commented_out).unwrap_err().contains("UnknownIssuer"));
}
