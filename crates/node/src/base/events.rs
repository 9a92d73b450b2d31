//! The broadcast channel behind `GET /events`. The events are defined in `api::events`.
//!
//! A slow subscriber is notified of how many events it missed. The latest events of the cluster are
//! kept in memory. A process runs one node, so the channel is global.

use std::collections::VecDeque;
use std::sync::LazyLock;

use parking_lot::Mutex;
use tokio::sync::broadcast;

/// The number of events that a slow subscriber may lag before it misses some.
const LAG_MAX: usize = 256;

/// An event that is ready to be sent to subscribers.
#[derive(Clone, Debug)]
pub(crate) struct EncodedEvent {
    /// The name of the event, in snake case.
    pub(crate) name: &'static str,
    /// The fields of the event, as a JSON object.
    pub(crate) json: String,
}

static CHANNEL: LazyLock<broadcast::Sender<EncodedEvent>> =
    LazyLock::new(|| broadcast::Sender::new(LAG_MAX));

static RECENT: Mutex<VecDeque<EncodedEvent>> = Mutex::new(VecDeque::new());

/// Returns the kept events, oldest first, and a receiver for all later ones.
pub(crate) fn subscribe() -> (Vec<EncodedEvent>, broadcast::Receiver<EncodedEvent>) {
    let recent = RECENT.lock();
    (recent.iter().cloned().collect(), CHANNEL.subscribe())
}

/// Sends an event to all subscribers, and keeps it for later ones.
pub(crate) fn keep(event: EncodedEvent) {
    let mut recent = RECENT.lock();
    if recent.len() >= LAG_MAX {
        recent.pop_front();
    }
    recent.push_back(event.clone());
    broadcast(|| event);
}

/// Sends an event to all subscribers. `encode` is not called if there are none.
pub(crate) fn broadcast(encode: impl FnOnce() -> EncodedEvent) {
    if CHANNEL.receiver_count() > 0 {
        // An error means that the last subscriber has just disconnected.
        drop(CHANNEL.send(encode()));
    }
}
