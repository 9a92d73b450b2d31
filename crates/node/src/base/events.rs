//! The broadcast channel behind `GET /events`. The events are defined in `api::events`.
//!
//! Events are not stored: a subscriber receives only those emitted while it is subscribed, and a
//! slow subscriber is notified of how many it missed. A process runs one node, so the channel is
//! global.

use std::sync::LazyLock;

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

/// Returns a receiver for all future events.
pub(crate) fn subscribe() -> broadcast::Receiver<EncodedEvent> {
    CHANNEL.subscribe()
}

/// Sends an event to all subscribers. `encode` is not called if there are none.
pub(crate) fn broadcast(encode: impl FnOnce() -> EncodedEvent) {
    if CHANNEL.receiver_count() > 0 {
        // An error means that the last subscriber has just disconnected.
        drop(CHANNEL.send(encode()));
    }
}
