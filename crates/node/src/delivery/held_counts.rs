//! Counts, for each publisher, the messages from a log that slow subscribers hold on one node.
//!
//! No receipt can delay the acknowledgement of such a message. The node therefore reports these counts to
//! its peers, and a publisher's connection keeps as many messages unacknowledged. The connection continues to
//! read, so the client's pings and its own acknowledgements do not wait.

use std::collections::BTreeMap;

use codec::ClientId;
use tokio::sync::watch;

/// The most publishers that are counted, because a report has all of them. Others are only paused.
const PUBLISHERS_MAX: usize = 1_024;

/// The number of held messages of each publisher that has any.
pub(crate) type Counts = BTreeMap<ClientId, u32>;

/// The counts of one node.
#[derive(Debug, Default)]
pub(crate) struct HeldCounts(watch::Sender<Counts>);

impl HeldCounts {
    pub(crate) fn of(&self, publisher: &ClientId) -> u32 {
        self.0.borrow().get(publisher).copied().unwrap_or(0)
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Counts> {
        self.0.subscribe()
    }

    /// Replaces the counts with those that a peer has sent.
    pub(crate) fn set(&self, counts: Counts) {
        self.0.send_replace(counts);
    }

    /// Counts a message, unless too many publishers have some. Returns whether the message was counted.
    pub(super) fn add(&self, publisher: &ClientId) -> bool {
        self.0.send_if_modified(|counts| {
            let has_room = counts.len() < PUBLISHERS_MAX || counts.contains_key(publisher);
            if has_room {
                *counts.entry(publisher.clone()).or_default() += 1;
            }
            has_room
        })
    }

    /// Removes a message that was counted.
    pub(super) fn remove(&self, publisher: &ClientId) {
        self.0
            .send_modify(|counts| match counts.get_mut(publisher) {
                Some(count @ 2..) => *count -= 1,
                Some(_) | None => drop(counts.remove(publisher)),
            });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publisher_beyond_the_bound_is_counted_once_another_has_no_message() {
        let counts = HeldCounts::default();
        let publisher = |number: usize| ClientId::new(&number.to_string()).unwrap();
        assert!((1..=PUBLISHERS_MAX).all(|number| counts.add(&publisher(number))));
        assert!(counts.add(&publisher(1)));
        for held in [2, 1] {
            assert_eq!(counts.of(&publisher(1)), held);
            assert!(!counts.add(&publisher(0)));
            counts.remove(&publisher(1));
        }
        assert!(counts.add(&publisher(0)));
    }
}
