use std::sync::Arc;

use proptest::prelude::{Just, ProptestConfig, Strategy, any, prop_oneof, proptest};
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use rcgen::{BasicConstraints, CertificateParams, CustomExtension, IsCa, KeyPair, date_time_ymd};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, ClientConnection, Connection, Error, ServerConfig, ServerConnection,
    SupportedProtocolVersion,
};

use super::*;

const HOST: &str = "broker.test";

fn self_signed(is_ca: IsCa, key: &KeyPair) -> CertificateDer<'static> {
    let mut parameters = CertificateParams::new([HOST.to_owned()]).unwrap();
    parameters.is_ca = is_ca;
    parameters.self_signed(key).unwrap().into()
}

fn trusting(certificates: &[&CertificateDer<'static>]) -> Trusted {
    Trusted(certificates.iter().map(|der| Certificate::parse((*der).clone()).unwrap()).collect())
}

/// Returns the verdict on a client whose certificate is the only one in the trust file, or `None` if that is refused.
fn verdict_on_listed(certificate: Vec<u8>) -> Option<Result<(), CertificateError>> {
    let certificate = CertificateDer::from(certificate);
    let trusted = Trusted(vec![Certificate::parse(certificate.clone()).ok()?]);

    Some(trusted.verify_listed(&certificate, Purpose::Client, UnixTime::now()).unwrap())
}

/// Returns a certificate whose `notAfter` is the generalized time `time`.
fn expiring_at(time: &[u8; 15]) -> Vec<u8> {
    let mut parameters = CertificateParams::new([HOST.to_owned()]).unwrap();
    parameters.not_after = date_time_ymd(9999, 1, 1);
    let mut certificate = parameters.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec();

    let start = certificate.windows(time.len()).position(|bytes| bytes == b"99990101000000Z").unwrap();
    certificate[start..start + time.len()].copy_from_slice(time);
    certificate
}

/// Runs a handshake in memory, with a server that presents the `pinned` certificate and signs with `key`.
fn handshake(
    version: &'static SupportedProtocolVersion,
    pinned: &CertificateDer<'static>,
    key: &KeyPair,
) -> Result<(), Error> {
    let provider = Arc::new(default_provider());
    let key = provider.key_provider.load_private_key(PrivateKeyDer::Pkcs8(key.serialize_der().into()))?;
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[version])?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(vec![pinned.clone()], key))));
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(ServerVerifier::new(trusting(&[pinned]))))
        .with_no_client_auth();

    let mut sender = Connection::from(ClientConnection::new(Arc::new(client), HOST.try_into().unwrap())?);
    let mut receiver = Connection::from(ServerConnection::new(Arc::new(server))?);
    while sender.is_handshaking() || receiver.is_handshaking() {
        let mut records = Vec::new();
        sender.write_tls(&mut records).unwrap();
        receiver.read_tls(&mut &records[..]).unwrap();
        receiver.process_new_packets()?;
        std::mem::swap(&mut sender, &mut receiver);
    }
    Ok(())
}

#[test]
fn pinned_server_must_sign_the_handshake_with_its_key() {
    let key = KeyPair::generate().unwrap();
    let pinned = self_signed(IsCa::ExplicitNoCa, &key);

    for version in [&TLS12, &TLS13] {
        assert_eq!(handshake(version, &pinned, &key), Ok(()));
        let impostor = handshake(version, &pinned, &KeyPair::generate().unwrap());
        assert_eq!(impostor, Err(CertificateError::BadSignature.into()));
    }
}

#[test]
fn pinned_certificate_is_never_a_root() {
    let key = KeyPair::generate().unwrap();
    let issuer = self_signed(IsCa::Ca(BasicConstraints::Unconstrained), &key);
    assert_eq!(trusting(&[&issuer]).as_root_certificates(UnixTime::now()), Some(vec![issuer.clone()]));

    let mut only_issuer = RootCertStore::empty();
    only_issuer.add(issuer.clone()).unwrap();
    for is_ca in [IsCa::NoCa, IsCa::ExplicitNoCa] {
        let trusted = trusting(&[&self_signed(is_ca, &key), &issuer]);
        assert_eq!(trusted.roots().roots, only_issuer.roots);
        assert_eq!(trusted.as_root_certificates(UnixTime::now()), None);
    }
}

#[test]
fn issuer_with_a_limit_is_not_left_to_a_library_that_ignores_it() {
    let key = KeyPair::generate().unwrap();
    let constrained = self_signed(IsCa::Ca(BasicConstraints::Constrained(0)), &key);
    assert_eq!(trusting(&[&constrained]).as_root_certificates(UnixTime::now()), None);

    let unconstrained = self_signed(IsCa::Ca(BasicConstraints::Unconstrained), &key);
    let too_early = UnixTime::since_unix_epoch(std::time::Duration::ZERO);
    assert_eq!(trusting(&[&unconstrained]).as_root_certificates(too_early), None);
}

#[test]
fn pem_is_decoded_whole_or_refused() {
    let block = "-----BEGIN A-----\nAAAA\n-----END A-----\n";
    let marked = format!("\u{feff}{block}");
    let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<_>>();

    for part in
        [marked.clone().into_bytes(), utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes)]
    {
        assert_eq!(decode_pem(&part.repeat(2)), Ok(block.repeat(2)));
    }
    let latin_1_comment = [b"# caf\xe9\n", block.as_bytes()].concat();
    assert_eq!(decode_pem(&latin_1_comment), Ok(format!("# caf\u{fffd}\n{block}")));

    let part = utf16(&marked, u16::to_le_bytes);
    for contents in [
        utf16(block, u16::to_le_bytes),
        [&part, block.as_bytes()].concat(),
        [&part, block.as_bytes(), b"\n"].concat(),
        [block.as_bytes(), &part].concat(),
    ] {
        assert!(decode_pem(&contents).unwrap_err().contains("as UTF-8"), "{}", contents.escape_ascii());
    }
}

#[test]
fn damaged_certificate_causes_no_panic() {
    let issuer = self_signed(IsCa::Ca(BasicConstraints::Constrained(1)), &KeyPair::generate().unwrap());

    for index in 0..issuer.len() {
        assert_eq!(verdict_on_listed(issuer[..index].to_vec()), None);

        for byte in [0x00, 0x01, 0x07, 0x80, 0x88, 0xff] {
            let mut damaged = issuer.to_vec();
            damaged[index] = byte;
            verdict_on_listed(damaged);
        }
    }

    // The first length overflows an offset, and the second wraps it around to the start of its own value.
    assert_eq!(verdict_on_listed(b"\x30\x0c\x30\x0a\x02\x88\xff\xff\xff\xff\xff\xff\xff\xff".to_vec()), None);
    let wrapping = b"\x30\x0e\x30\x0c\x30\x80\x04\x88\xff\xff\xff\xff\xff\xff\xff\xf6";
    assert_eq!(verdict_on_listed(wrapping.to_vec()), None);
    assert_eq!(verdict_on_listed(b"\x30\x80".repeat(100_000)), None);

    // In UTC, this time is in the year 10000.
    assert_eq!(verdict_on_listed(expiring_at(b"9999123123-0100")), Some(Err(CertificateError::BadEncoding)));
}

#[test]
fn listed_certificate_needs_a_real_date() {
    assert_eq!(verdict_on_listed(expiring_at(b"99991231235959Z")), Some(Ok(())));

    for time in [b"99990230000000Z", b"99991231240000Z", b"9999+231000000Z"] {
        assert_eq!(verdict_on_listed(expiring_at(time)), Some(Err(CertificateError::BadEncoding)));
    }
}

#[test]
fn listed_certificate_must_have_no_unknown_critical_extension() {
    let verdict = |is_ca, id: &[u64], is_critical| {
        let mut extension = CustomExtension::from_oid_content(id, b"\x30\x00".to_vec());
        extension.set_criticality(is_critical);

        let mut parameters = CertificateParams::new([HOST.to_owned()]).unwrap();
        parameters.is_ca = is_ca;
        parameters.custom_extensions.push(extension);
        verdict_on_listed(parameters.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec())
    };
    let certificate_policies = [2, 5, 29, 32];

    let unhandled = Some(Err(CertificateError::UnhandledCriticalExtension));
    for (is_ca, expected) in
        [(IsCa::ExplicitNoCa, unhandled), (IsCa::Ca(BasicConstraints::Unconstrained), None)]
    {
        assert_eq!(verdict(is_ca, &[1, 2, 3, 4], true), expected);
        assert_eq!(verdict(is_ca, &[1, 2, 3, 4], false), Some(Ok(())));
        assert_eq!(verdict(is_ca, &certificate_policies, true), Some(Ok(())));
    }
}

/// Generates encoded lengths: short, indefinite, and long ones near both ends of their range.
fn lengths() -> impl Strategy<Value = Vec<u8>> {
    let long = |length: u64| [&[0x88][..], &length.to_be_bytes()].concat();
    prop_oneof![
        any::<u8>().prop_map(|byte| vec![byte]),
        Just(vec![0x80]),
        (0..512_u64).prop_map(long),
        (u64::MAX - 512..=u64::MAX).prop_map(long),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2_000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn changed_lengths_cause_no_panic(changes in proptest::collection::vec((any::<Index>(), lengths()), 1..4)) {
        // A fixed Ed25519 key makes the certificate the same in each run.
        let header = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
        let key = KeyPair::try_from([&header[..], &[1; 32]].concat()).unwrap();
        let mut damaged = self_signed(IsCa::Ca(BasicConstraints::Constrained(1)), &key).to_vec();

        for (index, length) in changes {
            // A length follows each byte that is a tag. Overwriting keeps the enclosing lengths valid.
            let is_tag = |at: &usize| matches!(damaged[*at], 1..=6 | 0x17 | 0x18 | 0x30 | 0x31 | 0xa0 | 0xa3);
            let tags: Vec<_> = (0..damaged.len() - length.len()).filter(is_tag).collect();
            let start = index.get(&tags) + 1;
            damaged[start..start + length.len()].copy_from_slice(&length);
        }
        verdict_on_listed(damaged);
    }
}
