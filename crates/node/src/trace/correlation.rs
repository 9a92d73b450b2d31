//! Assigns spans to traces when a message has no `traceparent` (decision 0054).
//!
//! Nodes know a message only by its fingerprint. The first message with a fingerprint uses a trace
//! ID derived from it, which every node can compute. A message that this node knows to be another
//! one gets a random trace ID. Span IDs are always random.

use std::num::NonZeroUsize;

use lru::LruCache;
use opentelemetry::{SpanId, TraceId};
use opentelemetry_sdk::trace::{IdGenerator as _, RandomIdGenerator};

use super::ClientKey;
use super::span::{Parent, Placement};

/// The maximum number of entries in each cache. The least recently used are discarded.
const ENTRIES_MAX: NonZeroUsize = NonZeroUsize::new(20_000).expect("not 0");

/// The recent sampled messages of this node.
#[derive(Debug)]
pub(super) struct Correlator {
    messages: LruCache<u64, Occurrences>,
    deliveries: LruCache<(u64, ClientKey), Delivery>,
}

/// The messages with one fingerprint.
#[derive(Debug, Default)]
struct Occurrences {
    /// The number that were published on this node.
    published: u64,
    /// The trace and span of the last one that was published on this node.
    last: Option<(TraceId, SpanId)>,
    /// A client has received more than one.
    is_repeated: bool,
}

/// The last delivery of a fingerprint to one client.
#[derive(Clone, Copy, Debug)]
struct Delivery {
    /// The value of [`Occurrences::published`] at the time.
    published: u64,
    trace_id: TraceId,
    parent: Option<SpanId>,
}

impl Correlator {
    pub(super) fn new() -> Self {
        Self {
            messages: LruCache::sparse(ENTRIES_MAX),
            deliveries: LruCache::sparse(ENTRIES_MAX),
        }
    }

    /// Places the span of a PUBLISH from a client.
    pub(super) fn published(&mut self, message: u64) -> Placement {
        let trace_id = if self.messages.contains(&message) {
            random_trace_id()
        } else {
            derived_trace_id(message)
        };
        let placement = Placement::new(trace_id, Parent::None);
        let seen = self
            .messages
            .get_or_insert_mut(message, Occurrences::default);
        seen.published = seen.published.saturating_add(1);
        seen.last = Some((trace_id, placement.span_id));
        placement
    }

    /// Places the span of a first transmission to a client.
    pub(super) fn sent(&mut self, message: u64, client: ClientKey) -> Placement {
        let previous = self.deliveries.peek(&(message, client)).copied();
        let seen = self
            .messages
            .get_or_insert_mut(message, Occurrences::default);
        seen.is_repeated |= previous.is_some();
        // The messages published here since the client last received one with this fingerprint.
        let before = previous.map_or(0, |previous| previous.published);
        let candidates = seen.published.saturating_sub(before);
        let (trace_id, parent) = match seen.last {
            Some((trace_id, span_id)) if candidates == 1 => (trace_id, Some(span_id)),
            None if !seen.is_repeated => (derived_trace_id(message), None),
            Some(_) | None => (random_trace_id(), None),
        };
        let delivery = Delivery {
            published: seen.published,
            trace_id,
            parent,
        };
        self.deliveries.put((message, client), delivery);
        delivery.placement()
    }

    /// Places the span of a retransmission next to that of the previous transmission.
    pub(super) fn resent(&mut self, message: u64, client: ClientKey) -> Placement {
        match self.deliveries.get(&(message, client)).copied() {
            Some(previous) => previous.placement(),
            None => self.sent(message, client),
        }
    }
}

impl Delivery {
    fn placement(self) -> Placement {
        let parent = self.parent.map_or(Parent::None, Parent::Local);
        Placement::new(self.trace_id, parent)
    }
}

/// Returns the trace ID that every node derives from a fingerprint. It is never 0.
fn derived_trace_id(message: u64) -> TraceId {
    TraceId::from((u128::from(message.rotate_left(32)) << 64) | u128::from(message | 1))
}

fn random_trace_id() -> TraceId {
    RandomIdGenerator::default().new_trace_id()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: u64 = 2;

    fn client() -> ClientKey {
        ClientKey::of("c")
    }

    #[test]
    fn equal_messages_are_separate_traces_with_their_own_deliveries() {
        let mut node = Correlator::new();
        let mut traces = Vec::new();
        for _ in 0..3 {
            let publish = node.published(MESSAGE);
            assert!(!traces.contains(&publish.trace_id));
            traces.push(publish.trace_id);
            for delivery in [node.sent(MESSAGE, client()), node.resent(MESSAGE, client())] {
                assert_eq!(delivery.trace_id, publish.trace_id);
                assert_eq!(delivery.parent, Parent::Local(publish.span_id));
            }
        }
    }

    #[test]
    fn another_node_joins_only_the_trace_of_the_first_message() {
        let publish = Correlator::new().published(MESSAGE);
        let mut other = Correlator::new();
        let first = other.sent(MESSAGE, client());
        assert_eq!(first.trace_id, publish.trace_id);
        assert_eq!(first.parent, Parent::None);
        for client in [client(), ClientKey::of("late")] {
            assert_ne!(other.sent(MESSAGE, client).trace_id, publish.trace_id);
        }
        assert_ne!(other.published(MESSAGE).trace_id, publish.trace_id);
    }

    #[test]
    fn equal_messages_on_two_nodes_have_different_span_ids() {
        let span_id = || Correlator::new().published(MESSAGE).span_id;
        assert_ne!(span_id(), span_id());
    }

    #[test]
    fn a_delivery_with_several_candidates_has_no_parent() {
        let mut node = Correlator::new();
        let traces = [(); 2].map(|()| node.published(MESSAGE).trace_id);
        for _ in 0..2 {
            let delivery = node.sent(MESSAGE, client());
            assert!(!traces.contains(&delivery.trace_id));
            assert_eq!(delivery.parent, Parent::None);
        }
    }
}
