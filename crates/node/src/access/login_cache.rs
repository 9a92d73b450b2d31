//! The login state of a node: cached results, the failure throttle, and the limit on hashing.

use std::num::NonZeroUsize;
use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

use crate::access::credentials::Fingerprint;
use crate::access::throttle::Throttle;

/// The capacity of each cache, which evicts the least recently used login. Caching lets all clients
/// of a node reconnect simultaneously, and makes a client with an outdated password cheap.
const CACHE_ENTRIES_MAX: NonZeroUsize = NonZeroUsize::new(65_536).expect("not 0");

/// The login state of a node.
#[derive(Debug)]
pub(crate) struct Logins {
    /// Limits concurrent password hashing to half of the cores, so that the rest can serve clients.
    pub(crate) hashing: Arc<Semaphore>,
    pub(crate) throttle: Throttle,
    /// Successful logins, whose passwords are not hashed again.
    pub(crate) accepted: DigestCache,
    /// Failed logins. Repeating one does not count as another guess.
    pub(crate) refused: DigestCache,
    secret: [u8; 32],
}

/// A set of the digests that [`Logins::digest`] returns.
#[derive(Debug)]
pub(crate) struct DigestCache(Mutex<LruCache<[u8; 32], ()>>);

impl DigestCache {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(LruCache::new(CACHE_ENTRIES_MAX)))
    }

    pub(crate) fn has(&self, digest: &[u8; 32]) -> bool {
        let mut digests = self.0.lock();
        digests.get(digest).is_some()
    }

    /// Adds a digest, and returns whether it is new.
    pub(crate) fn add(&self, digest: [u8; 32]) -> bool {
        let mut digests = self.0.lock();
        digests.put(digest, ()).is_none()
    }
}

impl Logins {
    pub(crate) fn new() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Self {
            hashing: Arc::new(Semaphore::new(cores.div_ceil(2))),
            throttle: Throttle::new(),
            accepted: DigestCache::new(),
            refused: DigestCache::new(),
            secret: rand::random(),
        }
    }

    /// Returns a digest of a login. It is keyed with a secret of this process, so it reveals
    /// nothing about the login. `line` is the credential that the login is checked against.
    pub(crate) fn digest(
        &self,
        user: &str,
        line: Option<Fingerprint>,
        password: Option<&[u8]>,
    ) -> [u8; 32] {
        let mut hasher = Sha256::new().chain_update(self.secret);
        hasher.update(Sha256::digest(user));
        if let Some(line) = line {
            hasher.update(line.as_bytes());
        }
        // A missing password differs from an empty one.
        if let Some(password) = password {
            hasher.update(Sha256::digest(password));
        }
        hasher.finalize().into()
    }
}
