//! What happens in the cluster that an operator may want to see at once, as this node sees it.
//!
//! Nothing is kept: who does not listen misses it, and who listens too slowly is told how much it
//! missed. A process is one node, so there is one stream.

use std::sync::LazyLock;
use std::time::SystemTime;

use serde_json::{Value, json};
use tokio::sync::broadcast;

use crate::base::timestamp::rfc_3339;

/// Events that a slow listener may be behind.
const BEHIND_MAX: usize = 256;

/// Something that happened in the cluster, as `GET /events` tells it.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    /// What kind, in snake case.
    pub(crate) kind: &'static str,
    /// `at` and what the kind has.
    pub(crate) fields: Value,
}

static STREAM: LazyLock<broadcast::Sender<Event>> =
    LazyLock::new(|| broadcast::Sender::new(BEHIND_MAX));

/// Everything from now on.
pub(crate) fn listen() -> broadcast::Receiver<Event> {
    STREAM.subscribe()
}

/// Tells those who listen, if anybody does.
pub(crate) fn note(kind: &'static str, fields: impl FnOnce() -> Value) {
    if STREAM.receiver_count() == 0 {
        return;
    }
    let mut fields = fields();
    if let Value::Object(fields) = &mut fields {
        fields.insert("at".to_owned(), json!(rfc_3339(SystemTime::now())));
    }
    // An error means that the last listener has just gone.
    drop(STREAM.send(Event { kind, fields }));
}
