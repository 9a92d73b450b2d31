//! The most recent disconnect of each client on this node, for troubleshooting offline devices. It
//! is kept in process memory and lost on restart.

use std::num::NonZeroUsize;
use std::sync::LazyLock;
use std::time::SystemTime;

use lru::LruCache;
use parking_lot::Mutex;

use crate::base::proto::query::LastEnd;
use crate::base::timestamp::millis;
use crate::metrics::causes::CloseCause;

/// Maximum number of clients; the oldest disconnects are evicted first.
const CLIENTS_MAX: NonZeroUsize = NonZeroUsize::new(10_000).expect("not 0");

static ENDS: LazyLock<Mutex<LruCache<String, LastEnd>>> =
    LazyLock::new(|| Mutex::new(LruCache::new(CLIENTS_MAX)));

/// Records that a client's connection has ended.
pub(crate) fn note(client_id: &str, cause: CloseCause) {
    let end = LastEnd {
        at_ms: millis(SystemTime::now()),
        reason: cause.row().label.to_owned(),
    };
    let mut ends = ENDS.lock();
    ends.put(client_id.to_owned(), end);
}

/// Returns the time and cause of the client's most recent disconnect from this node.
pub(crate) fn of_client(client_id: &str) -> Option<LastEnd> {
    let ends = ENDS.lock();
    ends.peek(client_id).cloned()
}
