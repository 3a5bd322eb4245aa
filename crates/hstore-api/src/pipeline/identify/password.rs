//! Password hashing, with limited concurrency on the receiving node's blocking threads. The default
//! is Argon2id; bcrypt serves users that come from etcd or may move there.
//!
//! Invariants:
//! - A plaintext password is zeroized after hashing, and never appears in a log, an error or a
//!   message to another node.
//! - A hash is computed even for an unknown user, and the cost of any hash is bounded.
//! - The wait queue is bounded in both length and time.
//! - A successful verification serves only identical ones that were already waiting, and its record
//!   is dropped when the queue is empty.
//! - Working memory is reused, so it never exceeds the peak concurrent demand.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use argon2::{Algorithm, Argon2, Block, Params, Version};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use hstore_core::auth::PasswordHash;
use hstore_core::error::ErrorCode;
use hstore_etcd_snapshot::password as bcrypt;
use hstore_proto::status;
use sha2::{Digest as _, Sha256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use zeroize::Zeroizing;

/// The maximum number of concurrent hash computations. Each uses 19 MiB and one core.
const HASHING_MAX: usize = 2;

/// The maximum number of pending requests. Further requests are rejected as overloaded. Each holds
/// its request, which the request budget covers.
const WAITING_MAX: usize = 4096;

/// Argon2id cost parameters: the minimum recommended by the OWASP Password Storage Cheat Sheet.
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;
const LANES: u32 = 1;

/// Upper limits on the cost parameters accepted from a stored hash.
const MEMORY_KIB_MAX: u32 = 256 * 1024;
const PASSES_MAX: u32 = 16;
const LANES_MAX: u32 = 4;

const SALT_BYTES: usize = 16;
const HASH_BYTES: usize = 32;

#[derive(Clone)]
pub(crate) struct PasswordHasher {
    hashing: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
    /// Idle working memory, at most `HASHING_MAX` buffers. If they were freed instead, the
    /// allocator would retain one for every thread that has ever computed a hash.
    pool: Arc<Mutex<Vec<Vec<Block>>>>,
    /// Lives as long as any verification is pending, which bounds its age.
    verified: Arc<Mutex<Weak<Verified>>>,
}

/// The time of recent successful verifications, by the digest of the stored hash and the password.
/// It has at most `WAITING_MAX` entries.
type Verified = Mutex<BTreeMap<[u8; 32], Instant>>;

impl fmt::Debug for PasswordHasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PasswordHasher").finish_non_exhaustive()
    }
}

#[cfg(test)]
impl Default for PasswordHasher {
    fn default() -> PasswordHasher {
        PasswordHasher::new(None)
    }
}

impl PasswordHasher {
    /// Creates a hasher for a node with this much memory.
    pub(crate) fn new(memory_bytes: Option<u64>) -> PasswordHasher {
        let is_small = memory_bytes.is_some_and(|bytes| bytes < 512 << 20);
        PasswordHasher {
            hashing: Arc::new(Semaphore::new(if is_small { 1 } else { HASHING_MAX })),
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
            pool: Arc::default(),
            verified: Arc::default(),
        }
    }

    /// Hashes a password with a random salt. One that bcrypt would truncate always gets Argon2id.
    pub(crate) async fn hash(
        &self,
        password: Zeroizing<String>,
        bcrypt_cost: Option<u32>,
        deadline: Instant,
    ) -> Result<PasswordHash, Status> {
        let job = move |memory: &mut _| hash_in(&password, bcrypt_cost, memory);
        let permit = self.enqueue(deadline).await?;
        match self.run(permit, job, deadline).await? {
            Some(hash) => Ok(hash),
            None => Err(status::failure(
                ErrorCode::InvalidArgument,
                "the password cannot be hashed",
            )),
        }
    }

    /// Returns whether `password` matches `hash`. Without a valid hash, computes a dummy one to
    /// take the same time and returns `false`. Returns `None` if `admit` refuses the attempt when
    /// its turn comes.
    pub(crate) async fn verify(
        &self,
        password: Zeroizing<String>,
        hash: Option<PasswordHash>,
        deadline: Instant,
        admit: impl FnOnce() -> bool,
    ) -> Result<Option<bool>, Status> {
        let verified = self.verified();
        let arrived_at = Instant::now();
        let permit = self.enqueue(deadline).await?;
        if !admit() {
            return Ok(None);
        }
        // The replicas of a service start together, with one password and a short deadline.
        let stored = hash.as_ref().map_or("", PasswordHash::as_str);
        let digest = Sha256::new_with_prefix(Sha256::digest(stored));
        let digest: [u8; 32] = digest.chain_update(password.as_bytes()).finalize().into();
        let verified_at = lock(&verified).get(&digest).copied();
        if verified_at.is_some_and(|at| at > arrived_at) {
            return Ok(Some(true));
        }
        let job = move |memory: &mut _| {
            let stored = hash.as_ref().map_or("", PasswordHash::as_str);
            let argon2 = Phc::parse(stored).map(|phc| phc.verify(&password, memory));
            let Some(is_valid) = argon2.or_else(|| bcrypt::verify(&password, stored)) else {
                let _dummy = Phc::new(&password, &[0; SALT_BYTES], memory);
                return false;
            };
            if is_valid {
                let mut verified = lock(&verified);
                if verified.len() >= WAITING_MAX {
                    verified.clear();
                }
                verified.insert(digest, Instant::now());
            }
            is_valid
        };
        self.run(permit, job, deadline).await.map(Some)
    }

    fn verified(&self) -> Arc<Verified> {
        let mut shared = lock(&self.verified);
        let verified = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&verified);
        verified
    }

    /// Waits for a turn to compute a hash.
    async fn enqueue(&self, deadline: Instant) -> Result<OwnedSemaphorePermit, Status> {
        let Ok(_waiting) = self.waiting.try_acquire() else {
            return Err(overloaded("the password hashing queue is full"));
        };
        match timeout_at(deadline, Arc::clone(&self.hashing).acquire_owned()).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(overloaded("timed out in the password hashing queue")),
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        permit: OwnedSemaphorePermit,
        job: impl FnOnce(&mut Vec<Block>) -> T + Send + 'static,
        deadline: Instant,
    ) -> Result<T, Status> {
        let pool = Arc::clone(&self.pool);
        let hashing = tokio::task::spawn_blocking(move || {
            let pooled = lock(&pool).pop();
            let mut memory = pooled.unwrap_or_default();
            let output = job(&mut memory);
            // A hash created elsewhere may need a larger buffer, which is not pooled.
            if memory.len() <= MEMORY_KIB as usize {
                lock(&pool).push(memory);
            }
            drop(permit);
            output
        });
        match timeout_at(deadline, hashing).await {
            Ok(Ok(output)) => Ok(output),
            Ok(Err(_canceled)) => Err(status::failure(
                ErrorCode::ShuttingDown,
                "the node is shutting down",
            )),
            Err(_elapsed) => Err(overloaded("password hashing timed out")),
        }
    }
}

/// Hashes a password on the calling thread. `bcrypt_cost` selects bcrypt instead of Argon2id.
pub fn hash_password(password: &str, bcrypt_cost: Option<u32>) -> Option<PasswordHash> {
    let is_valid = password.len() <= super::login::PASSWORD_BYTES_MAX;
    is_valid.then(|| hash_in(password, bcrypt_cost, &mut Vec::new()))?
}

fn hash_in(
    password: &str,
    bcrypt_cost: Option<u32>,
    memory: &mut Vec<Block>,
) -> Option<PasswordHash> {
    let salt: [u8; SALT_BYTES] = rand::random();
    let hash = bcrypt_cost.and_then(|cost| bcrypt::hash(password, cost, salt));
    hash.or_else(|| {
        Some(PasswordHash::new(
            &Phc::new(password, &salt, memory)?.encode(),
        ))
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn overloaded(detail: &str) -> Status {
    status::failure(ErrorCode::Overloaded, detail)
}

/// A hash with its salt and cost parameters, as stored in the PHC string format.
struct Phc {
    memory_kib: u32,
    passes: u32,
    lanes: u32,
    salt: Vec<u8>,
    hash: Vec<u8>,
}

impl Phc {
    fn new(password: &str, salt: &[u8], memory: &mut Vec<Block>) -> Option<Phc> {
        let mut phc = Phc {
            memory_kib: MEMORY_KIB,
            passes: PASSES,
            lanes: LANES,
            salt: salt.to_vec(),
            hash: vec![0; HASH_BYTES],
        };
        phc.hash = phc.compute(password, memory)?;
        Some(phc)
    }

    /// Returns `None` if Argon2 rejects the input, such as a password over 4 GiB.
    fn compute(&self, password: &str, memory: &mut Vec<Block>) -> Option<Vec<u8>> {
        let len = self.hash.len();
        let params = Params::new(self.memory_kib, self.passes, self.lanes, Some(len)).ok()?;
        let blocks = params.block_count();
        memory.resize(memory.len().max(blocks), Block::default());
        let memory = &mut memory[..blocks];
        let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
        let mut hash = vec![0; len];
        let password = password.as_bytes();
        let salt = &self.salt;
        let hashed = argon2.hash_password_into_with_memory(password, salt, &mut hash, memory);
        hashed.ok().map(|()| hash)
    }

    /// Hashes `password` and compares the result in constant time.
    fn verify(&self, password: &str, memory: &mut Vec<Block>) -> bool {
        let Some(computed) = self.compute(password, memory) else {
            return false;
        };
        let pairs = computed.iter().zip(&self.hash);
        pairs.fold(0, |differs, (a, b)| differs | (a ^ b)) == 0
    }

    fn encode(&self) -> String {
        let Phc {
            memory_kib,
            passes,
            lanes,
            ..
        } = self;
        let salt = STANDARD_NO_PAD.encode(&self.salt);
        let hash = STANDARD_NO_PAD.encode(&self.hash);
        format!("$argon2id$v=19$m={memory_kib},t={passes},p={lanes}${salt}${hash}")
    }

    fn parse(text: &str) -> Option<Phc> {
        let rest = text.strip_prefix("$argon2id$v=19$m=")?;
        let (memory_kib, rest) = rest.split_once(",t=")?;
        let (passes, rest) = rest.split_once(",p=")?;
        let mut parts = rest.split('$');
        let mut next = || parts.next();
        let lanes = next()?;
        let salt = next()?;
        let hash = next()?;
        let number = |text: &str, max: u32| text.parse().ok().filter(|number| *number <= max);
        let phc = Phc {
            memory_kib: number(memory_kib, MEMORY_KIB_MAX)?,
            passes: number(passes, PASSES_MAX)?,
            lanes: number(lanes, LANES_MAX)?,
            salt: STANDARD_NO_PAD.decode(salt).ok()?,
            hash: STANDARD_NO_PAD.decode(hash).ok()?,
        };
        (parts.next().is_none() && phc.hash.len() == HASH_BYTES).then_some(phc)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn plain(text: &str) -> Zeroizing<String> {
        Zeroizing::new(text.to_owned())
    }

    fn deadline() -> Instant {
        Instant::now() + Duration::from_mins(1)
    }

    #[tokio::test]
    async fn verifies_only_the_correct_password() {
        let passwords = PasswordHasher::default();
        let hash = passwords
            .hash(plain("secret"), None, deadline())
            .await
            .unwrap();
        let text = hash.as_str().to_owned();
        assert!(
            text.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"),
            "{text}"
        );
        let again = passwords
            .hash(plain("secret"), None, deadline())
            .await
            .unwrap();
        assert_ne!(hash, again, "each hash must have its own salt");
        for (password, expected) in [("secret", true), ("Secret", false), ("", false)] {
            let result = passwords
                .verify(plain(password), Some(hash.clone()), deadline(), || true)
                .await;
            assert_eq!(result.unwrap(), Some(expected), "{password}");
        }
        let unknown_user = passwords
            .verify(plain("secret"), None, deadline(), || true)
            .await;
        assert_eq!(unknown_user.unwrap(), Some(false));
        assert_eq!(lock(&passwords.verified).strong_count(), 0);
        let pool = passwords.pool.lock().unwrap();
        assert_eq!(pool.len(), 1, "sequential hashes must reuse one buffer");
    }

    async fn is_accepted(password: &str, hash: &PasswordHash) -> bool {
        let passwords = PasswordHasher::default();
        let hash = Some(hash.clone());
        let result = passwords.verify(plain(password), hash, deadline(), || true);
        result.await.unwrap().unwrap()
    }

    #[tokio::test]
    async fn bcrypt_is_verified_up_to_the_cost_limit() {
        let passwords = PasswordHasher::default();
        let hash = passwords.hash(plain("secret"), Some(10), deadline()).await;
        let hash = hash.unwrap();
        assert!(hash.as_str().starts_with("$2a$10$"));
        assert!(is_accepted("secret", &hash).await);
        assert!(!is_accepted("Secret", &hash).await);
        // This cost would occupy a thread for days.
        let costly = PasswordHash::new(&hash.as_str().replace("$10$", "$31$"));
        assert!(!is_accepted("secret", &costly).await);
    }

    #[tokio::test]
    async fn long_password_is_not_truncated_by_bcrypt() {
        let prefix = "p".repeat(bcrypt::PASSWORD_BYTES_MAX);
        let passwords = PasswordHasher::default();
        let password = format!("{prefix}1");
        let hash = passwords.hash(plain(&password), Some(10), deadline()).await;
        let hash = hash.unwrap();
        assert!(is_accepted(&password, &hash).await);
        assert!(!is_accepted(&prefix, &hash).await);
    }

    #[test]
    fn verifies_hash_with_other_cost_parameters() {
        // The parameters of `argon2 somesalt -id -t 2 -k 64 -p 1 -l 32`.
        let phc = Phc {
            memory_kib: 64,
            passes: 2,
            lanes: 1,
            salt: b"somesalt".to_vec(),
            hash: vec![0; HASH_BYTES],
        };
        let mut memory = Vec::new();
        let hash = phc.compute("password", &mut memory).unwrap();
        let encoded = Phc { hash, ..phc }.encode();
        // A dirty, oversized buffer must not affect the result.
        Phc::new("other", b"somesalt", &mut memory).unwrap();
        let parsed = Phc::parse(&encoded).unwrap();
        assert!(parsed.verify("password", &mut memory));
        assert!(!parsed.verify("passwore", &mut memory));
    }

    #[test]
    fn rejects_malformed_or_too_costly_hashes() {
        let hash = STANDARD_NO_PAD.encode([7; HASH_BYTES]);
        let good = format!("$argon2id$v=19$m=64,t=2,p=1$c29tZXNhbHQ${hash}");
        assert!(Phc::parse(&good).is_some());
        let bad = [
            String::new(),
            "$2a$10$abcdefghijklmnopqrstuv".to_owned(),
            good.replace("argon2id", "argon2i"),
            good.replace("m=64", "m=999999999"),
            good.replace("t=2", "t=99"),
            good.replace("p=1", "p=99"),
            good.replace("t=2", "t=-2"),
            format!("{good}$more"),
            good[..good.len() - 4].to_owned(),
        ];
        for text in bad {
            assert!(Phc::parse(&text).is_none(), "{text}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn queue_timeout_and_full_queue_return_overloaded() {
        let passwords = PasswordHasher::default();
        let _workers = passwords
            .hashing
            .acquire_many(HASHING_MAX as u32)
            .await
            .unwrap();
        let error = passwords
            .hash(plain("x"), None, deadline())
            .await
            .unwrap_err();
        assert_eq!(status::read(&error).code, ErrorCode::Overloaded);
        let _queue = passwords
            .waiting
            .acquire_many(WAITING_MAX as u32)
            .await
            .unwrap();
        let error = passwords
            .hash(plain("x"), None, deadline())
            .await
            .unwrap_err();
        assert_eq!(status::read(&error).code, ErrorCode::Overloaded);
    }
}
