//! The ACLs that were in effect recently. A queued message that one of them allowed is withheld
//! instead of dropped, so that undoing a change restores it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use codec::TopicName;
use tokio::time::Instant;

use super::{Acl, Rights, Subject};

/// The maximum number of earlier ACLs. The oldest is discarded first.
const EARLIER_MAX: usize = 64;

/// The recent changes of the ACL on this node.
#[derive(Clone, Debug)]
pub(crate) struct AclHistory {
    /// Replaced ACLs with the time of their replacement, oldest first.
    earlier: VecDeque<(Instant, Arc<Acl>)>,
    /// The last change before which any client may have had any right: the start of the process, or
    /// a change of groups.
    unknown_before: Instant,
}

/// What one client was allowed to receive recently.
#[derive(Debug)]
pub(crate) struct EarlierRights {
    /// Each entry applies until its deadline. Sorted by deadline, latest first.
    rights: Vec<(Instant, Rights)>,
}

impl AclHistory {
    /// Creates the history of a process that has just started.
    pub(crate) fn new() -> Self {
        Self {
            earlier: VecDeque::new(),
            unknown_before: Instant::now(),
        }
    }

    /// Records that `replaced` is no longer in effect, and discards entries older than `grace`.
    pub(crate) fn record(&mut self, replaced: &Arc<Acl>, grace: Duration) {
        self.earlier.retain(|(at, _)| at.elapsed() < grace);
        if self.earlier.len() >= EARLIER_MAX {
            self.earlier.pop_front();
        }
        self.earlier
            .push_back((Instant::now(), Arc::clone(replaced)));
    }

    /// Records a change that the earlier ACLs do not describe.
    pub(crate) fn record_unknown(&mut self) {
        self.unknown_before = Instant::now();
    }

    /// Returns whether anything has changed within `grace`.
    pub(crate) fn has_changed_within(&self, grace: Duration) -> bool {
        let newest = self.earlier.back().map(|(at, _)| *at);
        newest
            .into_iter()
            .chain([self.unknown_before])
            .any(|at| at.elapsed() < grace)
    }

    /// Compiles the rights that a client has had within `grace`.
    pub(crate) fn rights(&self, subject: Subject<'_>, grace: Duration) -> EarlierRights {
        let earlier = self.earlier.iter().filter(|(at, _)| at.elapsed() < grace);
        let earlier = earlier.map(|(at, acl)| (*at + grace, Rights::new(acl, subject)));
        let mut rights: Vec<_> = earlier.collect();
        rights.push((self.unknown_before + grace, Rights::ALL));
        rights.sort_by_key(|(until, _)| std::cmp::Reverse(*until));
        rights.dedup_by(|(_, older), (_, newer)| older == newer);
        EarlierRights { rights }
    }
}

impl EarlierRights {
    /// Returns until when a message on `topic` is withheld, or `None` if it is to be dropped.
    pub(crate) fn withheld_until(&self, topic: &TopicName) -> Option<Instant> {
        let now = Instant::now();
        let mut current = self.rights.iter().take_while(|(until, _)| *until > now);
        let (until, _) = current.find(|(_, rights)| rights.may_receive(topic))?;
        Some(*until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::acl::tests::{rule, subject};
    use crate::config::{Permission, Who};

    const GRACE: Duration = Duration::from_secs(600);

    #[test]
    fn only_what_was_allowed_within_the_grace_period_is_withheld() {
        let until = |history: &AclHistory, topic| {
            let rights = history.rights(subject(None, "c"), GRACE);
            rights.withheld_until(&TopicName::try_from(topic).unwrap())
        };
        let mut history = AclHistory::new();
        assert_eq!(until(&history, "b"), Some(history.unknown_before + GRACE));
        history.unknown_before -= GRACE;
        assert!(!history.has_changed_within(GRACE));

        let replaced = Acl::of(vec![rule(Permission::Allow, Who::All, "s", &["a"])]);
        history.record(&Arc::new(replaced), GRACE);
        assert!(history.has_changed_within(GRACE));
        assert_eq!(until(&history, "a"), Some(history.earlier[0].0 + GRACE));
        assert_eq!(until(&history, "b"), None);
        history.earlier[0].0 -= GRACE;
        assert_eq!(until(&history, "a"), None);
    }
}
