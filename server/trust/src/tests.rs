use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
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
    Trusted::new(certificates.iter().copied().cloned().collect(), Path::new("ca.pem"))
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
    let malformed = CertificateDer::from(vec![1, 2, 3]);
    assert_eq!(trusting(&[&malformed, &issuer]).as_root_certificates(), Some(vec![issuer.clone()]));

    let mut only_issuer = RootCertStore::empty();
    only_issuer.add(issuer.clone()).unwrap();
    for is_ca in [IsCa::NoCa, IsCa::ExplicitNoCa] {
        let trusted = trusting(&[&self_signed(is_ca, &key), &issuer]);
        assert_eq!(trusted.roots().roots, only_issuer.roots);
        assert_eq!(trusted.as_root_certificates(), None);
    }
}

#[test]
fn damaged_certificate_causes_no_panic() {
    let issuer = self_signed(IsCa::Ca(BasicConstraints::Constrained(1)), &KeyPair::generate().unwrap());

    for index in 0..issuer.len() {
        assert!(trusting(&[&issuer[..index].to_vec().into()]).is_empty());

        for byte in [0x00, 0x01, 0x07, 0x80, 0x88, 0xff] {
            let mut damaged = issuer.to_vec();
            damaged[index] = byte;
            let damaged = CertificateDer::from(damaged);

            let trusted = trusting(&[&damaged]);
            let verdict = trusted.verify_listed(&damaged, Purpose::Server, UnixTime::now());
            assert_eq!(verdict.is_none(), trusted.is_empty());
        }
    }
}
