//! What a node remembers of logins: which were good, which were not, and who fails too often.

use std::num::NonZeroUsize;
use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

use crate::access::credentials::Fingerprint;
use crate::access::throttle::Throttle;

/// Logins whose outcome is known and need not be computed again: a node's clients can come back all
/// at once, and one with an old password costs nothing. Good ones and others each; of more, those
/// that were not seen for the longest time are forgotten.
const REMEMBERED_MAX: NonZeroUsize = NonZeroUsize::new(65_536).expect("not 0");

/// What a node keeps for logins.
#[derive(Debug)]
pub(crate) struct Logins {
    /// Password hashes that may be computed at once: half of the cores, the rest serves.
    pub(crate) hashing: Arc<Semaphore>,
    pub(crate) throttle: Throttle,
    /// Logins that were good: their password is not hashed again.
    pub(crate) accepted: Remembered,
    /// Logins that failed: the same one again counts as no further guess.
    pub(crate) refused: Remembered,
    secret: [u8; 32],
}

/// Digests of user, password and line, with a secret of this process.
#[derive(Debug)]
pub(crate) struct Remembered(Mutex<LruCache<[u8; 32], ()>>);

impl Remembered {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(LruCache::new(REMEMBERED_MAX)))
    }

    pub(crate) fn has(&self, digest: &[u8; 32]) -> bool {
        let mut digests = self.0.lock();
        digests.get(digest).is_some()
    }

    /// True: it is new.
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
            accepted: Remembered::new(),
            refused: Remembered::new(),
            secret: rand::random(),
        }
    }

    /// Stands for a login, and says nothing about it to anybody else. `line`: what it is checked
    /// against.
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
        // None is another one than an empty one.
        if let Some(password) = password {
            hasher.update(Sha256::digest(password));
        }
        hasher.finalize().into()
    }
}
