//! How clients' connections ended on this node, lately: what an operator asks about a device that is
//! gone. A process is one node, and forgets it when it ends.

use std::num::NonZeroUsize;
use std::sync::LazyLock;
use std::time::SystemTime;

use lru::LruCache;
use parking_lot::Mutex;

use crate::base::proto::query::LastEnd;
use crate::base::timestamp::millis;
use crate::metrics::causes::CloseCause;

/// Clients that are remembered; of more, those that left first are forgotten.
const CLIENTS_MAX: NonZeroUsize = NonZeroUsize::new(10_000).expect("not 0");

static ENDS: LazyLock<Mutex<LruCache<String, LastEnd>>> =
    LazyLock::new(|| Mutex::new(LruCache::new(CLIENTS_MAX)));

/// A client's connection has ended.
pub(crate) fn note(client_id: &str, cause: CloseCause) {
    let end = LastEnd {
        at_ms: millis(SystemTime::now()),
        reason: cause.row().label.to_owned(),
    };
    let mut ends = ENDS.lock();
    ends.put(client_id.to_owned(), end);
}

/// How the newest connection of a client ended that ended here.
pub(crate) fn of_client(client_id: &str) -> Option<LastEnd> {
    let ends = ENDS.lock();
    ends.peek(client_id).cloned()
}
