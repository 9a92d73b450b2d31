//! Verifies that no node admits, accepts or delivers anything that was revoked before the attempt
//! began. It is a pure function from packets and configuration changes to violations.
//!
//! An attempt is compared with every [`State`] that was possible at any time between its start and
//! its observed result. It is a violation only if all of them forbid that result. [`Rule`] defines
//! the start of each kind of attempt.
//!
//! Requirements on a history:
//! - all users and ACL rules are set by [`Change`]s, one at a time, and at least one of each exists
//!   before the first CONNECT and from then on;
//! - payloads are unique, including those of wills, and no topic starts with `$`;
//! - a packet ID is used once per connection, a SUBSCRIBE has one filter, no client uses Topic
//!   Aliases, and a persistent session does not publish at QoS 2;
//! - a client ID is always used with the same username, and only once if it has a will;
//! - no persistent session expires before it is resumed.

mod attempts;
#[cfg(test)]
mod histories;
mod judge;
mod model;
mod timeline;
mod verdict;

pub use model::{Account, AclRule, Action, Edit, Permission, State, UserEdit, Who};
pub use timeline::{Change, Outcome};
pub use verdict::{Count, Rule, Verdict, Violation};

use crate::recording::Record;

/// The value of `auth.anonymous` on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Anonymous {
    /// A client without credentials is admitted.
    Admitted,
    /// A client without credentials is rejected.
    Rejected,
}

/// Checks a history. `changes` are in order, and their times are on the clock of `records`.
#[must_use]
pub fn check(records: &[Record], changes: &[Change], anonymous: Anonymous) -> Verdict {
    let judge = judge::Judge {
        records,
        attempts: attempts::Attempts::new(records),
        timeline: timeline::Timeline::new(changes),
        anonymous,
    };
    let mut verdict = judge.verdict();
    for change in changes {
        verdict.count_if(Count::Changes, change.outcome == Outcome::Confirmed);
    }
    verdict
}
