//! Passwords and tokens. Only their hashes are stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use argon2::{Algorithm, Argon2, Params, Version};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use steadfast_state::entry::access::SecretHash;
use steadfast_sys::runtime::spawn_blocking;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Argon2id cost parameters. Stored hashes depend on both, so changing them changes the format.
const MEMORY_KIB: u32 = 19 << 10;
const PASSES: u32 = 2;
/// Maximum concurrent password hashes, which bounds the memory and CPU that unauthenticated clients
/// can use.
const CONCURRENT_HASHES_MAX: usize = 1;
/// Maximum cached hashes of correct passwords.
const CACHED_MAX: usize = 10_000;
/// How every token of a user begins.
pub(super) const TOKEN_PREFIX: &str = "sft_";

/// Sets the salt of a hash that came from Redis apart, or that hash would itself be a password.
const REDIS_SALT_SUFFIX: &[u8] = b"sha256";

/// Hashes passwords and caches the correct ones, for clients that connect per request.
#[derive(Debug)]
pub(super) struct PasswordHasher {
    hashing: Arc<Semaphore>,
    verified: Mutex<BTreeMap<SecretHash, SecretHash>>,
}

impl PasswordHasher {
    pub(super) fn new() -> Self {
        Self { hashing: Arc::new(Semaphore::new(CONCURRENT_HASHES_MAX)), verified: Mutex::default() }
    }

    /// Hashes a password on a blocking thread.
    pub(super) async fn hash(&self, salt: [u8; 16], password: &[u8]) -> SecretHash {
        self.hash_in_turn(self.wait_for_turn().await, salt.into(), password).await.0
    }

    /// Returns what is stored of a password of which only Redis's hash is known. That is too weak to be stored as it is.
    pub(super) async fn hash_digest(&self, salt: [u8; 16], digest: SecretHash) -> SecretHash {
        self.hash_in_turn(self.wait_for_turn().await, [&salt, REDIS_SALT_SUFFIX].concat(), &digest.0).await.0
    }

    /// Returns the hash of a password, in either form, if that `is_right`. Of the logins that wait with one password, only
    /// the first hashes it.
    pub(super) async fn verify(
        &self,
        salt: [u8; 16],
        password: &[u8],
        is_right: impl Fn(&SecretHash) -> bool,
    ) -> Option<SecretHash> {
        let mut turn = self.wait_for_turn().await;
        if let Some(hash) = self.cached(salt, password).filter(&is_right) {
            return Some(hash);
        }
        let digest = hash_token(password);
        for (own_salt, secret) in [(salt.into(), password), ([&salt, REDIS_SALT_SUFFIX].concat(), &digest.0[..])] {
            let hash;
            (hash, turn) = self.hash_in_turn(turn, own_salt, secret).await;
            if is_right(&hash) {
                self.cache(salt, password, hash);
                return Some(hash);
            }
        }
        None
    }

    async fn wait_for_turn(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.hashing).acquire_owned().await.expect("it is never closed")
    }

    /// The thread keeps `turn` until the hash is done, even if the client disconnects.
    async fn hash_in_turn(
        &self,
        turn: OwnedSemaphorePermit,
        salt: Vec<u8>,
        password: &[u8],
    ) -> (SecretHash, OwnedSemaphorePermit) {
        let password = password.to_vec();
        let hashing = spawn_blocking(move || {
            let params = Params::new(MEMORY_KIB, PASSES, 1, None).expect("they are in bounds");
            let mut hash = [0; 32];
            Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
                .hash_password_into(&password, &salt, &mut hash)
                .expect("all lengths are in bounds");
            (SecretHash(hash), turn)
        });
        hashing.await.expect("hashing does not panic")
    }

    /// Returns the cached hash of a correct password.
    pub(super) fn cached(&self, salt: [u8; 16], password: &[u8]) -> Option<SecretHash> {
        self.verified.lock().get(&hash_token(&[&salt, password].concat())).copied()
    }

    fn cache(&self, salt: [u8; 16], password: &[u8], hash: SecretHash) {
        let mut remembered = self.verified.lock();
        if remembered.len() == CACHED_MAX {
            remembered.clear();
        }
        remembered.insert(hash_token(&[&salt, password].concat()), hash);
    }
}

/// Returns a new token: 256 random bits, with a prefix that secret scanners can detect.
pub(crate) fn new_token() -> String {
    format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(random_bytes::<32>()))
}

/// Hashes a token. It is random, so a quick hash will do.
pub(crate) fn hash_token(token: &[u8]) -> SecretHash {
    SecretHash(Sha256::digest(token).into())
}

/// Reads the SHA-256 of a password as Redis prints it.
pub(crate) fn parse_digest(digits: &[u8]) -> Option<SecretHash> {
    let (pairs, []) = digits.as_chunks::<2>() else { return None };
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let bytes = pairs.iter().map(|[high, low]| u8::try_from(digit(*high)? << 4 | digit(*low)?).ok());
    bytes.collect::<Option<Vec<_>>>()?.try_into().ok().map(SecretHash)
}

pub(crate) fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the system gave randomness when the node started");
    bytes
}
