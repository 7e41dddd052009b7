//! An OIDC issuer on loopback.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};

use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, get_current_timestamp};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

use super::certificates::Authority;

pub(super) const METADATA: &str = "/realm/.well-known/openid-configuration";
pub(super) const KEYS: &str = "/keys";

#[derive(Default)]
pub(super) struct State {
    /// The whole response for each path.
    pub(super) responses: BTreeMap<&'static str, String>,
    pub(super) requests: Vec<String>,
}

pub(super) struct Issuer {
    pub(super) url: String,
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

pub(super) fn ok(body: &Value) -> String {
    format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.to_string().len())
}

fn respond(state: &Mutex<State>, mut stream: impl Read + Write) -> io::Result<()> {
    let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let Some(path) = head.first().and_then(|line| line.split(' ').nth(1)) else { return Ok(()) };
    let mut state = state.lock().unwrap();
    state.requests.push(path.to_owned());

    // Like Kubernetes, the issuer has one media type for each document.
    let media_type = if path == KEYS { "application/jwk-set+json" } else { "application/json" };
    if !head.iter().any(|line| line.starts_with("accept:") && line.contains(media_type)) {
        return stream.write_all(b"HTTP/1.1 406 Not Acceptable\r\nContent-Length: 0\r\n\r\n");
    }

    let response =
        state.responses.get(path).map_or("HTTP/1.1 503 Down\r\nContent-Length: 0\r\n\r\n", |text| text);
    stream.write_all(response.as_bytes()).and_then(|()| stream.flush())
}

impl Issuer {
    /// Starts an issuer that publishes `key`. It has TLS if it is given an `authority`.
    pub(super) fn start(key: &SigningKey, authority: Option<&Authority>) -> Self {
        let tls = authority.map(|authority| {
            let (chain, key) = authority.identity("server");
            let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
            let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
            Arc::new(builder.unwrap().with_no_client_auth().with_single_cert(chain, key).unwrap())
        });
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let origin = format!("{}://{address}", if tls.is_some() { "https" } else { "http" });
        let issuer = Self { url: format!("{origin}/realm"), address, state: Arc::default() };
        let metadata = json!({ "issuer": issuer.url, "jwks_uri": format!("{origin}{KEYS}") });
        issuer.state().responses.insert(METADATA, ok(&metadata));
        issuer.publish(key);
        let state = Arc::downgrade(&issuer.state);
        std::thread::spawn(move || {
            while let (Ok((socket, _)), Some(state)) = (listener.accept(), state.upgrade()) {
                let _disconnected = match tls.clone() {
                    Some(tls) => {
                        respond(&state, StreamOwned::new(ServerConnection::new(tls).unwrap(), socket))
                    }
                    None => respond(&state, socket),
                };
            }
        });
        issuer
    }

    /// Returns the state. The issuer does not respond while it is borrowed.
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Replaces the keys with `key`, and two that must be skipped.
    pub(super) fn publish(&self, key: &SigningKey) {
        let mut jwk = Jwk::from_encoding_key(&key.private, Algorithm::ES256).unwrap();
        jwk.common.key_id = Some(key.id.to_owned());
        let secret = json!({ "kty": "oct", "kid": "secret", "k": "A".repeat(43) });
        self.state().responses.insert(KEYS, ok(&json!({ "keys": [{ "kty": "future" }, secret, jwk] })));
    }

    /// Returns the claims of a valid token for `root`.
    pub(super) fn claims(&self) -> Value {
        json!({ "iss": self.url, "aud": "folio", "sub": "root", "exp": get_current_timestamp() + 3_600 })
    }
}

impl Drop for Issuer {
    fn drop(&mut self) {
        // The next connection ends the thread.
        self.state = Arc::default();
        let _woken = TcpStream::connect(self.address);
    }
}

pub(super) struct SigningKey {
    id: &'static str,
    private: EncodingKey,
}

impl SigningKey {
    pub(super) fn new(id: &'static str) -> Self {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        Self { id, private: EncodingKey::from_ec_pem(pair.serialize_pem().as_bytes()).unwrap() }
    }

    pub(super) fn sign(&self, claims: &Value) -> String {
        let mut header = Header::new(Algorithm::ES256);
        header.kid = Some(self.id.to_owned());
        jsonwebtoken::encode(&header, claims, &self.private).unwrap()
    }
}
