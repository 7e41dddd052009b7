//! Checks passwords against the hashes in an `htpasswd` file.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;
use std::sync::{Arc, Weak};

use aws_lc_rs::{constant_time, hmac, rand};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio_sync::Mutex;
use md5::{Digest, Md5};
use tokio::sync::Semaphore;

use super::{Attempt, Principal, Secret, failed, token, validate_role};
use crate::refusal::Refusal;
use crate::util::text::decode_text;

/// The longest password that `htpasswd` takes. The time of a hash grows with the length.
const MAX_PASSWORD_BYTES: usize = 255;
/// The highest cost that `htpasswd` takes.
const MAX_BCRYPT_COST: u32 = 17;
const WRONG: &str = "the user is unknown or the password is wrong";

#[derive(Clone)]
enum Hash {
    Apr1 { salt: String, digest: String },
    Bcrypt(String),
}

impl Hash {
    fn parse(text: &str) -> Option<Self> {
        if let Some(rest) = text.strip_prefix("$apr1$") {
            let (salt, digest) = rest.split_once('$')?;
            let is_valid = salt.len() <= 8 && digest.len() == 22;
            return is_valid.then(|| Self::Apr1 { salt: salt.to_owned(), digest: digest.to_owned() });
        }
        let cost = text.parse::<bcrypt::HashParts>().ok()?.get_cost();
        (4..=MAX_BCRYPT_COST).contains(&cost).then(|| Self::Bcrypt(text.to_owned()))
    }

    fn matches(&self, password: &[u8]) -> bool {
        match self {
            Self::Apr1 { salt, digest } => {
                constant_time::verify_slices_are_equal(&apr1(password, salt.as_bytes()), digest.as_bytes())
                    .is_ok()
            }
            Self::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
        }
    }
}

/// Returns the encoded digest of Apache's variant of MD5-crypt, which is the default of `htpasswd`.
fn apr1(password: &[u8], salt: &[u8]) -> Vec<u8> {
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    /// The bytes of the digest, in the order in which they are encoded, least significant first.
    const ORDER: [usize; 16] = [12, 6, 0, 13, 7, 1, 14, 8, 2, 15, 9, 3, 5, 10, 4, 11];
    let mut input = [password, b"$apr1$", salt].concat();
    input.extend(Md5::digest([password, salt, password].concat()).iter().cycle().take(password.len()));
    let bits = 0..password.len().bit_width();
    input.extend(bits.map(|bit| if password.len() >> bit & 1 == 1 { 0 } else { password[0] }));
    let mut digest = Md5::digest(input);
    for round in 0..1_000 {
        let (first, last) = if round % 2 == 1 { (password, &digest[..]) } else { (&digest[..], password) };
        let (salt, password) =
            (if round % 3 == 0 { &[] } else { salt }, if round % 7 == 0 { &[] } else { password });
        digest = Md5::digest([first, salt, password, last].concat());
    }
    let bits = u128::from_le_bytes(ORDER.map(|index| digest[index]));
    (0..22).map(|index| ALPHABET[(bits >> (6 * index) & 63) as usize]).collect()
}

struct User {
    hash: Hash,
    /// The tag of the last password that matched. With it, a returning client does not wait for `hashing`.
    ///
    /// A wrong password removes it. Otherwise a client could test guesses without the cost of a hash.
    accepted: Mutex<Option<hmac::Tag>>,
}

pub(super) struct Passwords {
    users: BTreeMap<String, User>,
    /// The random key of the tags.
    key: hmac::Key,
    /// Limits hashing to one thread, so that wrong passwords cannot take the CPUs from other clients.
    hashing: Arc<Semaphore>,
    /// One permit for each source to wait for `hashing`, so that a flood delays another source by one hash.
    sources: Mutex<BTreeMap<IpAddr, Weak<Semaphore>>>,
}

/// Returns the text that `basicAuthConf` names or contains.
fn read(setting: &Secret) -> Result<Vec<u8>, String> {
    let Secret(text) = setting;
    if text.starts_with("file:") || text.starts_with("data:") || Path::new(text).exists() {
        return token::read_key(setting);
    }
    let decoded = STANDARD.decode(text).ok().filter(|bytes| bytes.contains(&b':'));
    decoded.ok_or_else(|| "must be an existing file, `file:///PATH` or `data:;base64,USERS`".to_owned())
}

impl Passwords {
    /// Loads the users. The error contains no part of the file.
    pub(super) fn new(setting: &Secret) -> Result<Self, String> {
        // A concatenated file can have a byte order mark for each part.
        let text = decode_text(&read(setting)?).map_err(|error| error.to_string())?.replace('\u{feff}', "");

        let mut users = BTreeMap::new();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let fields = line.split_once(':').filter(|(name, _)| validate_role(name).is_ok());
            let Some((name, Some(hash))) = fields.map(|(name, hash)| (name, Hash::parse(hash))) else {
                return Err(format!("must have USER:HASH in line {number}, from `htpasswd -m` or `-B`"));
            };
            if users.insert(name.to_owned(), User { hash, accepted: Mutex::default() }).is_some() {
                return Err(format!("repeats a user in line {number}"));
            }
        }
        if users.is_empty() {
            return Err("has no users".to_owned());
        }
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &rand::SystemRandom::new());
        let key = key.map_err(|_| "needs random bytes, which are not available")?;
        Ok(Self { users, key, hashing: Arc::new(Semaphore::new(1)), sources: Mutex::default() })
    }

    /// Returns the queue of the clients at `address`. An IPv6 host can have a whole /64 network.
    fn queue_of(&self, address: IpAddr) -> Arc<Semaphore> {
        let source = match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address @ IpAddr::V4(_) => address,
        };
        let mut sources = self.sources.lock();
        sources.get(&source).and_then(Weak::upgrade).unwrap_or_else(|| {
            let queue = Arc::new(Semaphore::new(1));
            sources.retain(|_, queue| queue.strong_count() > 0);
            sources.insert(source, Arc::downgrade(&queue));
            queue
        })
    }

    /// Checks `credentials`, which have the form `USER:PASSWORD`.
    pub(super) fn verify(self: &Arc<Self>, credentials: &[u8], address: IpAddr) -> Attempt {
        let fields = str::from_utf8(credentials).ok().and_then(|text| text.split_once(':'));
        let Some((name, password)) = fields.filter(|(_, password)| password.len() <= MAX_PASSWORD_BYTES)
        else {
            let expected =
                format!("expected USER:PASSWORD, with at most {MAX_PASSWORD_BYTES} bytes of password");
            return Attempt::Done(Err(failed(expected)));
        };
        if self.is_accepted(name, password) {
            return Attempt::Done(Ok(Principal::named(name)));
        }
        let (this, name, password) = (Arc::clone(self), name.to_owned(), password.to_owned());
        Attempt::Pending(Box::pin(async move {
            let turn = this.queue_of(address).acquire_owned().await;
            let permit = Arc::clone(&this.hashing).acquire_owned().await;
            // The thread holds the permits, because it continues if the client disconnects.
            let checked = tokio::task::spawn_blocking(move || {
                let _permits = (turn, permit);
                this.check(&name, &password).then(|| Principal::named(&name))
            });
            checked.await.map_err(Refusal::temporary)?.ok_or_else(|| failed(WRONG))
        }))
    }

    /// Returns `true` if `password` is the user's last accepted one, and otherwise forgets that.
    fn is_accepted(&self, name: &str, password: &str) -> bool {
        let Some(user) = self.users.get(name) else { return false };
        let mut accepted = user.accepted.lock();
        accepted.take_if(|tag| hmac::verify(&self.key, password.as_bytes(), tag.as_ref()).is_err());
        accepted.is_some()
    }

    /// Returns `true` if `password` is that of the user `name`. Blocks while it is hashed.
    fn check(&self, name: &str, password: &str) -> bool {
        // Another connection of the same client may have been ahead in the queue.
        if self.is_accepted(name, password) {
            return true;
        }
        let known = self.users.get(name);
        // An unknown user costs a hash too, so that the time does not reveal which users exist.
        let hashed = known.or(self.users.values().next());
        let is_match = hashed.is_some_and(|user| user.hash.matches(password.as_bytes()));
        let Some(user) = known.filter(|_| is_match) else { return false };
        *user.accepted.lock() = Some(hmac::sign(&self.key, password.as_bytes()));
        true
    }
}
