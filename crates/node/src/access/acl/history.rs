//! The ACLs that were in effect recently. A queued message that one of them allowed is withheld
//! instead of dropped, so that undoing a change restores it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use codec::TopicName;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::placeholders::Names;
use super::{Acl, Rights, Subject};

/// The memory for earlier ACLs, beyond which the oldest are forgotten. Their size also determines
/// how long it takes to compile the earlier rights of a client.
const EARLIER_BYTES_MAX: usize = 32 << 20;
/// Each ACL counts as at least this share of that memory, because a check of earlier rights reads each.
const EARLIER_MAX: usize = 64;
/// The lists that the earlier rights of one connection may hold, beyond which older rights are
/// forgotten. They take about as much memory as the connection itself.
const EARLIER_LISTS_MAX: usize = 256;
/// Changes of ACL groups are remembered for this many buckets of users, which bounds their memory. The other
/// users of a bucket only keep a denied backlog for longer.
const USER_BUCKETS: u64 = 4_096;
/// The memory of a rule, a filter and a level in addition to their text, including their indexes.
const RULE_BYTES: usize = 256;
const FILTER_BYTES: usize = 48;
const LEVEL_BYTES: usize = 48;

/// The recent changes of the ACL on this node.
#[derive(Clone, Debug)]
pub(crate) struct AclHistory {
    /// Replaced ACLs, oldest first.
    earlier: VecDeque<Replaced>,
    /// The last change before which any client may have had any right: the start of the process, or a
    /// change that no longer fits into `earlier`.
    unknown_before: Instant,
    /// When the groups of a user in each bucket last changed.
    regrouped: Arc<BTreeMap<u64, Instant>>,
}

/// An ACL that is no longer in effect.
#[derive(Clone, Debug)]
struct Replaced {
    at: Instant,
    acl: Arc<Acl>,
    /// What it counts toward [`EARLIER_BYTES_MAX`].
    bytes: usize,
}

impl Replaced {
    fn now(acl: &Arc<Acl>) -> Self {
        let mut bytes = acl.rules.len() * RULE_BYTES;
        for filter in acl.rules.iter().flat_map(|rule| &*rule.topics) {
            bytes += FILTER_BYTES + filter.len() + LEVEL_BYTES * filter.split('/').count();
        }
        Self {
            at: Instant::now(),
            acl: Arc::clone(acl),
            // The last change must be known, however large the ACL is.
            bytes: bytes.clamp(EARLIER_BYTES_MAX / EARLIER_MAX, EARLIER_BYTES_MAX),
        }
    }
}

/// What one client was allowed to receive recently.
#[derive(Debug)]
pub(crate) struct EarlierRights {
    /// Each entry applies until its deadline. Sorted by deadline, latest first.
    rights: Vec<(Instant, Rights)>,
    /// The end of the grace period of the last change that `rights` does not describe.
    unknown_until: Instant,
}

fn bucket_of(user: &str) -> u64 {
    xxh3_64(user.as_bytes()) % USER_BUCKETS
}

impl AclHistory {
    /// Creates the history of a process that has just started.
    pub(crate) fn new() -> Self {
        Self {
            earlier: VecDeque::new(),
            unknown_before: Instant::now(),
            regrouped: Arc::default(),
        }
    }

    /// Records that `replaced` is no longer in effect, and discards entries older than `grace`.
    pub(crate) fn record(&mut self, replaced: &Arc<Acl>, grace: Duration) {
        self.earlier.retain(|it| it.at.elapsed() < grace);
        self.earlier.push_back(Replaced::now(replaced));
        while self.earlier.iter().map(|it| it.bytes).sum::<usize>() > EARLIER_BYTES_MAX
            && let Some(oldest) = self.earlier.pop_front()
        {
            self.unknown_before = self.unknown_before.max(oldest.at);
        }
    }

    /// Records that the groups of a user have changed, which the earlier ACLs do not describe.
    pub(crate) fn record_other_groups(&mut self, user: &str) {
        Arc::make_mut(&mut self.regrouped).insert(bucket_of(user), Instant::now());
    }

    /// Returns the last change before which a client of this `user` may have had any right.
    fn unknown_before_for(&self, user: Option<&str>) -> Instant {
        match user.and_then(|user| self.regrouped.get(&bucket_of(user))) {
            Some(regrouped) => self.unknown_before.max(*regrouped),
            None => self.unknown_before,
        }
    }

    /// Returns whether the rights of a client of this `user` may have changed within `grace`.
    pub(crate) fn has_changed_within(&self, user: Option<&str>, grace: Duration) -> bool {
        let newest = self.earlier.back().map(|it| it.at);
        newest
            .into_iter()
            .chain([self.unknown_before_for(user)])
            .any(|at| at.elapsed() < grace)
    }

    /// Compiles the rights that a client has had within `grace`.
    pub(crate) fn rights(&self, subject: Subject<'_>, grace: Duration) -> EarlierRights {
        let earlier = self.earlier.iter().filter(|it| it.at.elapsed() < grace);
        let names = Names::of(subject);
        let mut rights: Vec<(Instant, Rights)> = Vec::new();
        let (mut lists, mut unknown_before) = (0, self.unknown_before_for(subject.user));
        for Replaced { at, acl, .. } in earlier.rev() {
            let older = Rights::with_names(acl, subject, &names);
            if rights.last().is_some_and(|(_, newer)| *newer == older) {
                continue;
            }
            lists += older.lists().count();
            if lists > EARLIER_LISTS_MAX && !rights.is_empty() {
                unknown_before = unknown_before.max(*at);
                break;
            }
            rights.push((*at + grace, older));
        }
        EarlierRights {
            rights,
            unknown_until: unknown_before + grace,
        }
    }
}

impl EarlierRights {
    /// Returns whether a recent ACL denied receiving `topic`.
    pub(crate) fn denied(&self, topic: &TopicName) -> bool {
        self.rights
            .iter()
            .any(|(_, rights)| !rights.may_receive(topic))
    }

    /// Returns how much longer a denied message on `topic` is kept.
    pub(crate) fn grace_left(&self, topic: &TopicName) -> Duration {
        match self.withheld_until(topic) {
            Some(until) => until.saturating_duration_since(Instant::now()),
            None => Duration::ZERO,
        }
    }

    /// Returns until when a denied message on `topic` is withheld, or `None` if it is to be dropped. Unknown
    /// rights count as having allowed the message, because a delay is better than a loss.
    pub(crate) fn withheld_until(&self, topic: &TopicName) -> Option<Instant> {
        let now = Instant::now();
        let mut current = self.rights.iter().take_while(|(until, _)| *until > now);
        if let Some(&(until, _)) = current.find(|(_, rights)| rights.may_receive(topic)) {
            return Some(until);
        }
        (self.unknown_until > now).then_some(self.unknown_until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::acl::placeholders::Placeholder;
    use crate::access::acl::tests::{rule, subject};
    use crate::config::{Permission, Who};

    const GRACE: Duration = Duration::from_secs(600);

    fn withholding(history: &AclHistory, topic: &str) -> Option<Instant> {
        let rights = history.rights(subject(None, "c"), GRACE);
        rights.withheld_until(&TopicName::try_from(topic).unwrap())
    }

    fn allowing(topic: &str) -> Arc<Acl> {
        Arc::new(Acl::of(vec![rule(
            Permission::Allow,
            Who::All,
            "s",
            &[topic],
        )]))
    }

    #[test]
    fn only_what_was_allowed_within_the_grace_period_is_withheld() {
        let mut history = AclHistory::new();
        let until = history.unknown_before + GRACE;
        assert_eq!(withholding(&history, "b"), Some(until));
        history.unknown_before -= GRACE;
        assert!(!history.has_changed_within(None, GRACE));

        history.record(&allowing("a"), GRACE);
        assert!(history.has_changed_within(None, GRACE));
        let until = history.earlier[0].at + GRACE;
        assert_eq!(withholding(&history, "a"), Some(until));
        assert_eq!(withholding(&history, "b"), None);
        history.earlier[0].at -= GRACE;
        assert_eq!(withholding(&history, "a"), None);
    }

    #[test]
    fn a_change_of_groups_withholds_only_the_backlogs_of_that_user() {
        let mut history = AclHistory::new();
        history.unknown_before -= GRACE;
        history.record_other_groups("alice");
        let topic = TopicName::try_from("a").unwrap();
        for (user, expected) in [(Some("alice"), true), (Some("bob"), false), (None, false)] {
            let rights = history.rights(subject(user, "c"), GRACE);
            assert_eq!(rights.withheld_until(&topic).is_some(), expected);
            assert_eq!(history.has_changed_within(user, GRACE), expected);
        }
    }

    #[test]
    fn many_changes_do_not_shorten_the_grace_period_of_the_first() {
        let mut history = AclHistory::new();
        history.unknown_before -= GRACE;
        history.record(&allowing("a"), GRACE);
        let until = history.earlier[0].at + GRACE;
        for _ in 0..EARLIER_MAX {
            history.record(&allowing("b"), GRACE);
        }
        assert_eq!(withholding(&history, "a"), Some(until));
    }

    #[test]
    fn the_oldest_rights_of_a_client_with_many_lists_are_forgotten_and_withhold_everything() {
        let after_changes = |changes: usize| {
            let mut history = AclHistory::new();
            history.unknown_before -= GRACE;
            for change in 0..changes {
                let (topic, mut rules) = (change.to_string(), Vec::new());
                for pattern in ["c", "c*", "*c", "*"] {
                    for actions in ["s", "ps"] {
                        let who = Who::Client(pattern.to_owned());
                        rules.push(rule(Permission::Allow, who, actions, &[&topic]));
                    }
                }
                history.record(&Arc::new(Acl::of(rules)), GRACE);
            }
            let found = ["0", "never"].map(|topic| withholding(&history, topic));
            (found, history.earlier[0].at + GRACE)
        };
        let (found, until) = after_changes(EARLIER_LISTS_MAX / 8);
        assert_eq!(found, [Some(until), None]);
        let (found, until) = after_changes(EARLIER_LISTS_MAX / 8 + 1);
        assert_eq!(found, [Some(until); 2]);
    }

    #[test]
    fn fewer_large_acls_are_kept_but_always_the_last() {
        let kept = |(filter, count): (&str, usize)| {
            let topics = vec![filter; count];
            let acl = Arc::new(Acl::of(vec![rule(
                Permission::Allow,
                Who::All,
                "s",
                &topics,
            )]));
            let mut history = AclHistory::new();
            for _ in 0..2 * EARLIER_MAX {
                history.record(&acl, GRACE);
            }
            history.earlier.len()
        };
        let deep = ["a"; 60].join("/");
        let acls = [("a", 1), ("a/b", 25_000), (&deep, 1_600), ("a/b", 300_000)];
        assert_eq!(acls.map(kept), [EARLIER_MAX, 9, 6, 1]);
    }

    #[test]
    fn the_earlier_rights_of_a_client_share_the_names_that_they_use() {
        let (mut history, grace) = (AclHistory::new(), Duration::from_secs(600));
        for topic in ["a/%c", "b/%c"] {
            let rules = vec![rule(Permission::Allow, Who::All, "s", &[topic])];
            history.record(&Arc::new(Acl::of(rules)), grace);
        }
        let earlier = history.rights(subject(Some("user"), "client"), grace);
        let [(_, one), (_, other)] = &earlier.rights[..] else {
            panic!("{earlier:?}");
        };
        let [first, second] = [one, other].map(|it| it.names.get(Placeholder::ClientId).unwrap());
        assert!(std::ptr::eq(first, second));
        assert_eq!(one.names.get(Placeholder::User), None);
    }
}
