//! Signs and verifies the calls between brokers, with a key that only etcd and the brokers hold.
//!
//! The caller first fetches a *challenge*: the random ID of the receiving process and its uptime in seconds.
//! It then sends `Authorization: Folio-Broker ID UPTIME NONCE TAG`, whose tag is the HMAC-SHA256 of the rest
//! of the header value, a space and the body. Only that process accepts the signature, and only once, so a
//! call cannot be replayed. The brokers' clocks need not agree.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};

use aws_lc_rs::{hmac, rand};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio_broker::ledger::ask;
use folio_broker::ledger::storage::{Change, Expected, MetadataStore, StoreError};
use folio_cluster::transient_key;
use folio_sync::Mutex;
use folio_wire::protocol::command::ErrorCode;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::refusal::Refusal;

/// Names the [`transient_key`] of the signing key: 32 random bytes, stored by the first broker that needs it.
const KEY: &str = "peer-key";
const SCHEME: &str = "Folio-Broker";
/// How long a challenge can be used.
const VALID_SECONDS: u64 = 30;

pub(super) struct Signatures {
    key: OnceCell<hmac::Key>,
    process: u64,
    started: Instant,
    /// The uptime and the nonce of each accepted signature that has not expired.
    seen: Mutex<BTreeSet<(u64, String)>>,
}

impl Default for Signatures {
    fn default() -> Self {
        let process = RandomState::new().hash_one(std::process::id());
        Self { key: OnceCell::new(), process, started: Instant::now(), seen: Mutex::default() }
    }
}

fn random<const N: usize>() -> Result<[u8; N], Refusal> {
    let mut bytes = [0; N];
    rand::fill(&mut bytes).map_err(|_| Refusal::temporary("cannot generate random bytes"))?;
    Ok(bytes)
}

fn message(signed: &str, body: &[u8]) -> Vec<u8> {
    [signed.as_bytes(), b" ", body].concat()
}

fn header(key: &hmac::Key, (process, uptime): (u64, u64), nonce: &str, body: &[u8]) -> String {
    let signed = format!("{SCHEME} {process} {uptime} {nonce}");
    format!("{signed} {}", STANDARD.encode(hmac::sign(key, &message(&signed, body))))
}

/// The parts of an `Authorization` header.
struct Parsed<'a> {
    signed: &'a str,
    process: u64,
    uptime: u64,
    nonce: &'a str,
    tag: Vec<u8>,
}

fn parse(header: &[u8]) -> Option<Parsed<'_>> {
    let (signed, tag) = str::from_utf8(header).ok()?.rsplit_once(' ')?;
    let [SCHEME, process, uptime, nonce] = signed.split(' ').collect::<Vec<_>>()[..] else { return None };
    let (process, uptime) = (process.parse().ok()?, uptime.parse().ok()?);
    Some(Parsed { signed, process, uptime, nonce, tag: STANDARD.decode(tag).ok()? })
}

async fn load_key(store: &dyn MetadataStore) -> Result<hmac::Key, Refusal> {
    let failed = |error| Refusal::temporary(format!("cannot load the brokers' signing key: {error}"));
    loop {
        if let Some(stored) = ask(|done| store.get(&transient_key(KEY), done)).await.map_err(failed)? {
            return Ok(hmac::Key::new(hmac::HMAC_SHA256, &stored.value));
        }
        let value = Some(random::<32>()?.to_vec().into());
        let change = Change { key: transient_key(KEY), expected: Expected::Absent, value };
        match ask(|done| store.commit(vec![change], done)).await {
            Ok(_) | Err(StoreError::Conflict { .. }) => {}
            Err(error) => return Err(failed(error)),
        }
    }
}

impl Signatures {
    pub(super) fn challenge(&self) -> (u64, u64) {
        (self.process, self.started.elapsed().as_secs())
    }

    /// Returns the `Authorization` header of a call with `body` to the broker that has issued `challenge`.
    pub(super) async fn sign(
        &self,
        store: &dyn MetadataStore,
        challenge: (u64, u64),
        body: &[u8],
    ) -> Result<String, Refusal> {
        let key = self.key.get_or_try_init(|| load_key(store)).await?;
        Ok(header(key, challenge, &STANDARD.encode(random::<12>()?), body))
    }

    /// Checks that `header` is a recent signature of `body` for this process, and has not been used before.
    pub(super) async fn verify(
        &self,
        store: &dyn MetadataStore,
        header: &[u8],
        body: &[u8],
    ) -> Result<(), Refusal> {
        let denied = |cause: &str| Refusal::new(ErrorCode::Authentication, cause);
        let unsigned = || denied("this route needs the signature of a broker of this cluster");
        let Parsed { signed, process, uptime, nonce, tag } = parse(header).ok_or_else(unsigned)?;
        let key = self.key.get_or_try_init(|| load_key(store)).await?;
        hmac::verify(key, &message(signed, body), &tag).map_err(|_| unsigned())?;
        let mut seen = self.seen.lock();
        let now = self.started.elapsed().as_secs();
        let is_valid = |uptime: u64| now.checked_sub(uptime).is_some_and(|age| age <= VALID_SECONDS);
        if process != self.process || !is_valid(uptime) {
            return Err(Refusal::temporary("the signature has expired, or is for another broker"));
        }
        while seen.first().is_some_and(|(uptime, _)| !is_valid(*uptime)) {
            seen.pop_first();
        }
        seen.insert((uptime, nonce.to_owned()))
            .then_some(())
            .ok_or_else(|| denied("the call is a repetition"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use folio_broker::ledger::storage::MemoryMetadata;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_signature_is_valid_once_for_its_body_and_its_receiver() {
        let (store, sender, receiver) = (MemoryMetadata::new(), Signatures::default(), Signatures::default());
        let sign = async |challenge| sender.sign(&store, challenge, b"body").await.unwrap();
        let verify = async |header: &str, body: &str| {
            receiver
                .verify(&store, header.as_bytes(), body.as_bytes())
                .await
                .map_err(|refusal| refusal.message)
        };
        let (signed, late) = (sign(receiver.challenge()).await, sign(receiver.challenge()).await);
        let other_cluster = MemoryMetadata::new();
        let foreign =
            Signatures::default().sign(&other_cluster, receiver.challenge(), b"body").await.unwrap();
        for (header, body) in [(&*signed, "other"), (&foreign, "body"), ("Bearer a", "body"), ("", "")] {
            assert!(verify(header, body).await.unwrap_err().contains("needs the signature"));
        }
        assert!(
            verify(&sign(sender.challenge()).await, "body").await.unwrap_err().contains("another broker")
        );
        assert_eq!(verify(&signed, "body").await, Ok(()));
        assert!(verify(&signed, "body").await.unwrap_err().contains("repetition"));

        tokio::time::advance(Duration::from_secs(VALID_SECONDS + 1)).await;
        assert!(verify(&late, "body").await.unwrap_err().contains("expired"));
        assert_eq!(verify(&sign(receiver.challenge()).await, "body").await, Ok(()));
        assert_eq!(receiver.seen.lock().len(), 1);
    }

    #[tokio::test]
    async fn stored_key_and_header_are_stable() {
        let store = MemoryMetadata::new();
        let value = Some(vec![7; 32].into());
        let change = Change { key: "server/peer-key".to_owned(), expected: Expected::Absent, value };
        ask(|done| store.commit(vec![change], done)).await.unwrap();
        assert_eq!(
            header(&load_key(&store).await.unwrap(), (5, 12), "nonce", b"{}"),
            "Folio-Broker 5 12 nonce O/goBD7pBkBtE4QoZ+tfGN1WKaBYhxa9v3eoPwjr5E4="
        );
    }
}
