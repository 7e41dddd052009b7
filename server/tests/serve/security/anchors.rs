//! Tests the limits that authorities state, and those whose certificates only a strict parser refuses.

use rcgen::{CustomExtension, ExtendedKeyUsagePurpose, KeyPair, SerialNumber, date_time_ymd};
use x509_cert::der::pem::{self, LineEnding};
use x509_cert::der::{Any, Decode, Encode};

use super::openssl_defaults::{Issuer, Trusting, expired, named, self_signed};
use super::pinned::{connect_to, for_host, statuses_of_issued};

/// The ID and the encoded value of an extension.
type Extension<'a> = (&'a [u64], &'a [u8]);

const BASIC_CONSTRAINTS: &[u64] = &[2, 5, 29, 19];
const KEY_USAGE: &[u64] = &[2, 5, 29, 15];
const AUTHORITY: &[u8] = b"\x30\x03\x01\x01\xff";
const HUGE_PATH_LENGTH: &[u8] = b"\x30\x09\x01\x01\xff\x02\x04\x7f\xff\xff\xff";

// The indexes of the signed fields of a version 3 certificate.
const VERSION: usize = 0;
const SERIAL_NUMBER: usize = 1;
const ISSUER: usize = 3;
const VALIDITY: usize = 4;
const EXTENSIONS: usize = 7;

/// The outcome of connections with certificates that an anchor has issued.
#[derive(Debug, PartialEq, Eq)]
struct Verdicts {
    /// The statuses that a server returns to three kinds of clients.
    clients: [Option<u16>; 3],
    /// Whether Folio's client accepts a server.
    server: bool,
}

const ACCEPTED: Verdicts = Verdicts { clients: [Some(200); 3], server: true };
const REFUSED: Verdicts = Verdicts { clients: [None; 3], server: false };

/// A signer, and its certificate in a trust file.
struct Anchor {
    signer: Issuer,
    certificate: Vec<u8>,
}

impl Anchor {
    fn new(signer: Issuer) -> Self {
        Self { certificate: signer.der().to_vec(), signer }
    }

    /// Returns a self-signed certificate that has only these extensions.
    fn with_extensions(extensions: &[Extension<'_>]) -> Self {
        Self::named_with_extensions("ca", extensions)
    }

    fn named_with_extensions(name: &str, extensions: &[Extension<'_>]) -> Self {
        let mut parameters = named(name);
        for (id, value) in extensions {
            parameters.custom_extensions.push(CustomExtension::from_oid_content(id, value.to_vec()));
        }
        Self::new(Issuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap())
    }

    /// Returns an authority whose signed fields `change` has edited. No library checks the signature of an anchor.
    fn with_fields(change: impl FnOnce(&mut Vec<Any>)) -> Self {
        let signer = self_signed(named("ca"));
        let mut parts = Vec::<Any>::from_der(signer.der()).unwrap();
        let mut fields = parts[0].decode_as::<Vec<Any>>().unwrap();

        change(&mut fields);
        parts[0] = Any::encode_from(&fields).unwrap();
        Self { signer, certificate: parts.to_der().unwrap() }
    }

    fn with_field(index: usize, value: &[u8]) -> Self {
        Self::with_fields(|fields| fields[index] = Any::from_der(value).unwrap())
    }

    fn pem(&self) -> String {
        pem::encode_string("CERTIFICATE", LineEnding::LF, &self.certificate).unwrap()
    }

    fn verdicts(&self) -> Verdicts {
        self.verdicts_beside(&self_signed(named("unrelated")).pem())
    }

    /// Returns the verdicts with a trust file that also has `others`.
    fn verdicts_beside(&self, others: &str) -> Verdicts {
        let file = self.pem() + others;
        let server = Issuer::signed_by(for_host("127.0.0.1"), KeyPair::generate().unwrap(), &self.signer);

        Verdicts {
            clients: statuses_of_issued(&Trusting::with_file(&file), &self.signer),
            server: connect_to(&server.unwrap(), &file).is_ok(),
        }
    }
}

#[test]
fn an_authority_issues_whatever_its_other_fields_are() {
    let constrained = |value| Anchor::with_extensions(&[(BASIC_CONSTRAINTS, value)]);
    let with_usage = |value| Anchor::with_extensions(&[(BASIC_CONSTRAINTS, AUTHORITY), (KEY_USAGE, value)]);
    let anchors = [
        ("a huge path length", constrained(HUGE_PATH_LENGTH)),
        ("a BER boolean", constrained(b"\x30\x03\x01\x01\x01")),
        ("a BER length", constrained(b"\x30\x04\x01\x81\x01\xff")),
        ("a padded key usage", with_usage(b"\x03\x05\x00\x06\x00\x00\x00")),
        (
            "a BER criticality",
            Anchor::with_field(
                EXTENSIONS,
                b"\xa3\x13\x30\x11\x30\x0f\x06\x03\x55\x1d\x13\x01\x01\x01\x04\x05\x30\x03\x01\x01\xff",
            ),
        ),
        (
            "an extension with a huge ID",
            Anchor::with_extensions(&[(&[2, 25, u64::MAX], b"\x05\x00"), (BASIC_CONSTRAINTS, AUTHORITY)]),
        ),
        ("a negative serial number", Anchor::with_field(SERIAL_NUMBER, b"\x02\x01\x80")),
        ("a padded serial number", Anchor::with_field(SERIAL_NUMBER, b"\x02\x02\x00\x01")),
        ("a long serial number", Anchor::with_field(SERIAL_NUMBER, &[&[2, 40][..], &[1; 40]].concat())),
        (
            "a name in a UniversalString",
            Anchor::with_field(ISSUER, b"\x30\x0f\x31\x0d\x30\x0b\x06\x03\x55\x04\x03\x1c\x04\x00\x00\x00A"),
        ),
        (
            "a start before 1970",
            Anchor::with_field(VALIDITY, b"\x30\x20\x17\x0d500101000000Z\x18\x0f99991231235959Z"),
        ),
        (
            "times without seconds and with a zone",
            Anchor::with_field(VALIDITY, b"\x30\x20\x17\x0b2001010000Z\x17\x11491231000000+0100"),
        ),
        (
            "a unique ID",
            Anchor::with_fields(|fields| {
                fields.insert(EXTENSIONS, Any::from_der(b"\x81\x02\x00\x01").unwrap());
            }),
        ),
        (
            "an explicit version 1",
            Anchor::with_fields(|fields| {
                fields[VERSION] = Any::from_der(b"\xa0\x03\x02\x01\x00").unwrap();
                fields.truncate(EXTENSIONS);
            }),
        ),
    ];

    for (case, anchor) in anchors {
        assert_eq!(anchor.verdicts(), ACCEPTED, "{case}");
    }
}

#[test]
fn an_unusual_encoding_gives_no_right_to_issue() {
    let only_signatures: &[u8] = b"\x03\x05\x00\x80\x00\x00\x00";
    let cases: [(&str, &[Extension<'_>]); 3] = [
        ("CA:FALSE", &[(BASIC_CONSTRAINTS, b"\x30\x09\x01\x01\x00\x02\x04\x7f\xff\xff\xff")]),
        ("only a path length", &[(BASIC_CONSTRAINTS, b"\x30\x03\x02\x01\x01")]),
        ("another key usage", &[(BASIC_CONSTRAINTS, HUGE_PATH_LENGTH), (KEY_USAGE, only_signatures)]),
    ];

    for (case, extensions) in cases {
        assert_eq!(Anchor::with_extensions(extensions).verdicts(), REFUSED, "{case}");
    }
}

#[test]
fn the_name_constraints_of_an_authority_apply() {
    let issues_for_loopback = |permitted: [u8; 4]| {
        let network = rcgen::CidrSubnet::from_v4_prefix(permitted, 8);
        let mut parameters = named("ca");
        parameters.name_constraints = Some(rcgen::NameConstraints {
            permitted_subtrees: vec![rcgen::GeneralSubtree::IpAddress(network)],
            excluded_subtrees: Vec::new(),
        });
        Anchor::new(self_signed(parameters)).verdicts().server
    };

    assert!(issues_for_loopback([127, 0, 0, 0]));
    assert!(!issues_for_loopback([10, 0, 0, 0]));
}

#[test]
fn an_authority_issues_only_within_its_dates() {
    let mut early = named("ca");
    early.not_before = date_time_ymd(3000, 1, 1);
    assert_eq!(Anchor::new(self_signed(early)).verdicts(), REFUSED);

    let outdated = Anchor::new(self_signed(expired("ca")));
    assert_eq!(outdated.verdicts(), REFUSED);
    let server = Issuer::signed_by(for_host("127.0.0.1"), KeyPair::generate().unwrap(), &outdated.signer);
    let error = connect_to(&server.unwrap(), &outdated.pem()).unwrap_err();
    assert!(error.contains("its issuer in the trust file has expired"), "{error}");

    // It affects neither another authority nor its own renewal.
    assert_eq!(Anchor::new(self_signed(named("other"))).verdicts_beside(&outdated.pem()), ACCEPTED);
    let mut renewal = named("ca");
    renewal.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    assert_eq!(
        outdated.verdicts_beside(&renewal.self_signed(outdated.signer.key()).unwrap().pem()),
        ACCEPTED
    );
}

#[test]
fn an_authority_issues_only_for_its_purposes() {
    let verdicts = |purpose| {
        let mut parameters = named("ca");
        parameters.extended_key_usages = vec![purpose];
        Anchor::new(self_signed(parameters)).verdicts()
    };

    assert_eq!(verdicts(ExtendedKeyUsagePurpose::ServerAuth), Verdicts { server: true, ..REFUSED });
    assert_eq!(verdicts(ExtendedKeyUsagePurpose::ClientAuth), Verdicts { server: false, ..ACCEPTED });
    assert_eq!(verdicts(ExtendedKeyUsagePurpose::Any), ACCEPTED);
}

#[test]
fn the_path_length_of_an_authority_applies() {
    let verdicts = |value| Anchor::with_extensions(&[(BASIC_CONSTRAINTS, value)]).verdicts();

    let only_direct = Verdicts { clients: [Some(200), Some(200), None], server: true };
    assert_eq!(verdicts(b"\x30\x06\x01\x01\xff\x02\x01\x00"), only_direct);
    assert_eq!(verdicts(b"\x30\x06\x01\x01\xff\x02\x01\x01"), ACCEPTED);
}

#[test]
fn an_unusual_authority_logs_in_as_itself() {
    let mut long_serial_number = named("root");
    long_serial_number.serial_number = Some(SerialNumber::from_slice(&[1; 40]));

    for client in [
        Anchor::named_with_extensions("root", &[(BASIC_CONSTRAINTS, HUGE_PATH_LENGTH)]),
        Anchor::new(self_signed(long_serial_number)),
    ] {
        let server = Trusting::with_file(&client.pem());
        assert_eq!(server.status(&[client.signer.der()], client.signer.key()), Some(200));
    }
}
