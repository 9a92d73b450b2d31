//! The result of an access check: violations with their evidence, and statistics.

use std::collections::BTreeMap;
use std::fmt;

/// Violations kept per rule: one bug causes many.
const VIOLATIONS_MAX: usize = 5;

/// A rule that a history can violate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// A CONNECT was accepted with invalid credentials, or with a will on a denied topic.
    Admission,
    /// A valid CONNECT was rejected with 0x86 or 0x87.
    Rejection,
    /// A client that sent credentials did something that only anonymous clients may do.
    Anonymous,
    /// A persistent session was lost, although no valid CONNECT discarded it.
    SessionErased,
    /// A connection published, subscribed or received after its credentials were revoked.
    RevokedConnection,
    /// A denied PUBLISH was acknowledged with success, or was delivered.
    Publish,
    /// A denied SUBSCRIBE was granted.
    Subscribe,
    /// A client received a denied message. The attempt starts once both the message and the
    /// receiver's CONNECT have been sent.
    Delivery,
    /// A will was published although its topic was denied, its user was removed or, if it has a
    /// delay, its password was replaced. The attempt starts at the earliest time when it could have
    /// been due.
    Will,
}

/// One violation of a rule.
#[derive(Debug, Clone)]
pub struct Violation {
    /// The violated rule.
    pub rule: Rule,
    /// The packets that show it, and the state in which the attempt started.
    pub text: String,
}

/// A kind of event that a conclusive history must contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Count {
    /// Confirmed changes.
    Changes,
    /// Accepted CONNECT packets.
    Admitted,
    /// CONNECT packets rejected with 0x86 or 0x87.
    Rejected,
    /// CONNECT packets with revoked credentials, sent to a node that had not recovered yet.
    RevokedAtStaleNode,
    /// Resumed sessions.
    Resumed,
    /// Accepted PUBLISH packets.
    Published,
    /// PUBLISH packets rejected with 0x87.
    PublishesDenied,
    /// Granted subscriptions.
    Subscribed,
    /// Granted shared subscriptions.
    SubscribedShared,
    /// Rejected subscriptions.
    SubscriptionsDenied,
    /// Deliveries.
    Delivered,
    /// Deliveries of retained messages.
    DeliveredRetained,
    /// Deliveries of other messages that are older than the receiving connection.
    DeliveredQueued,
    /// Published wills.
    Wills,
    /// Wills that were revoked before they were due, and were not published.
    WillsWithheld,
}

/// The minimum of each count.
const REQUIRED: [(Count, u32); 15] = [
    (Count::Changes, 15),
    (Count::Admitted, 60),
    (Count::Rejected, 10),
    (Count::RevokedAtStaleNode, 2),
    (Count::Resumed, 10),
    (Count::Published, 100),
    (Count::PublishesDenied, 20),
    (Count::Subscribed, 30),
    (Count::SubscribedShared, 3),
    (Count::SubscriptionsDenied, 10),
    (Count::Delivered, 300),
    (Count::DeliveredRetained, 10),
    (Count::DeliveredQueued, 10),
    (Count::Wills, 3),
    (Count::WillsWithheld, 2),
];

/// The result of a check.
#[derive(Debug, Clone, Default)]
pub struct Verdict {
    /// The violations, at most 5 per rule.
    pub violations: Vec<Violation>,
    /// The number of further violations.
    pub left_out: usize,
    /// Statistics of the history. A count of 0 is absent.
    pub counts: BTreeMap<Count, u32>,
}

impl Verdict {
    pub(super) fn add(&mut self, rule: Rule, text: String) {
        let same = self.violations.iter().filter(|one| one.rule == rule);
        if same.count() < VIOLATIONS_MAX {
            self.violations.push(Violation { rule, text });
        } else {
            self.left_out += 1;
        }
    }

    pub(super) fn count_if(&mut self, count: Count, has_occurred: bool) {
        if has_occurred {
            *self.counts.entry(count).or_default() += 1;
        }
    }

    /// The reasons why the history is inconclusive; empty if it covers enough.
    #[must_use]
    pub fn vacuous(&self) -> Vec<String> {
        let missing = REQUIRED.iter().filter_map(|(count, required)| {
            let found = self.counts.get(count).copied().unwrap_or(0);
            (found < *required).then(|| format!("{count:?}: {found}, {required} are required"))
        });
        missing.collect()
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for violation in &self.violations {
            writeln!(f, "{:?}: {}", violation.rule, violation.text)?;
        }
        if self.left_out > 0 {
            writeln!(f, "and {} more violations of these rules", self.left_out)?;
        }
        write!(f, "{:?}", self.counts)
    }
}
