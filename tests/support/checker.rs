//! Verifies what the clients of a broker observed, using only the MQTT standard and the order of
//! the records. It is a pure function from records to violations.
//!
//! Requirements on a history:
//! - payloads are unique, except empty ones (which clear a retained message), and a
//!   retransmission has the original payload;
//! - a client has one connection at a time; it stops using a connection when it opens the next
//!   one;
//! - SUBSCRIBE and UNSUBSCRIBE have one filter each, publishers use no Topic Alias;
//! - a CONNECT with Clean Start that got no CONNACK is followed by another one with Clean Start,
//!   and so is one that came when the session may have expired: otherwise it is unknown whether the
//!   session that is present next is the old one or one that the unanswered CONNECT began.
//!
//! If a history cannot show whether a packet was processed before a connection broke, the checker
//! accepts every outcome that the standard allows. `docs/dev/TESTING.md` lists these windows. Each file
//! implements the following rules:
//!
//! | file | rules |
//! |---|---|
//! | `presence.rs` | [`Rule::SessionPresent`] |
//! | `receiver.rs` | [`Rule::PacketId`], [`Rule::Dup`], [`Rule::Resend`], [`Rule::Release`], [`Rule::Window`]: the handshakes, as the receiving client must see them |
//! | `sender.rs` | [`Rule::Acknowledgement`] |
//! | `matching.rs` | [`Rule::Phantom`], [`Rule::Altered`], [`Rule::Expiry`]: each delivery individually |
//! | `copies.rs` | [`Rule::Repetition`], [`Rule::Order`] |
//! | `loss.rs` | [`Rule::Loss`] |
//! | `shared.rs` | [`Rule::Shared`] |
//! | `retained.rs` | [`Rule::Retained`] |
//! | `wills.rs` | [`Rule::Will`] |
//! | `takeover.rs` | [`Rule::Takeover`] |
//! | `drain.rs` | [`Rule::Drain`] |
//!
//! `counting.rs` measures how much was checked. `story.rs` builds connections, sessions and
//! messages from the records, and `subscription.rs` computes the subscriptions that a session may
//! or must have had at a given time. `grace.rs` computes when a group may take back a session's jobs.
//!
//! [`access`] is a separate checker, for histories in which users and ACL rules change.

pub mod access;
mod copies;
mod counting;
mod drain;
mod grace;
#[cfg(test)]
mod histories;
mod loss;
mod matching;
mod presence;
mod receiver;
mod retained;
mod sender;
mod shared;
mod story;
mod subscription;
mod takeover;
mod verdict;
mod wills;

use std::time::Duration;

pub use verdict::{Counts, Rule, Verdict, Violation};

use crate::recording::Record;
use story::Story;

/// The assumptions of a check, in addition to the standard.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The history ends with a drain: faults have stopped, and every remaining persistent client
    /// was connected long enough to receive all its messages.
    pub drained: bool,
    /// How long after its acknowledgement a QoS 2 message may still be matched with subscriptions,
    /// and how long after its connection ended an unacknowledged message may still arrive.
    pub settle: Duration,
    /// How much later than the client the broker may detect a lost connection or a timeout, and how
    /// long it may take to close a connection after a takeover.
    pub slack: Duration,
}

impl Settings {
    /// For a run that ends with a drain.
    #[must_use]
    pub const fn drained() -> Self {
        Self {
            drained: true,
            settle: Duration::from_secs(20),
            slack: Duration::from_secs(15),
        }
    }
}

/// Checks a history. O(records + sessions * messages).
#[must_use]
pub fn check(records: &[Record], settings: &Settings) -> Verdict {
    let story = Story::new(records, settings.clone());
    let mut verdict = Verdict::new(counting::count(&story));
    presence::check(&story, &mut verdict);
    sender::check(&story, &mut verdict);
    let deliveries = receiver::check(&story, &mut verdict);
    matching::check(&story, &deliveries, &mut verdict);
    copies::check(&story, &deliveries, &mut verdict);
    loss::check(&story, &deliveries, &mut verdict);
    shared::check(&story, &deliveries, &mut verdict);
    retained::check(&story, &deliveries, &mut verdict);
    wills::check(&story, &deliveries, &mut verdict);
    takeover::check(&story, &mut verdict);
    if settings.drained {
        drain::check(&story, &mut verdict);
    }
    verdict
}
