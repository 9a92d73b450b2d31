//! Finds out whether a change of the ACL rules takes something away from a client.
//!
//! Rules divide the topics into regions, which are intersections of their filters. One sample topic
//! is checked for each intersection of a changed filter with at most one other filter.

use std::borrow::Cow;

use codec::{Qos, TopicFilter, TopicName};
use router::{Relation, overlap};

use super::Rights;
use super::list::Rule;
use super::selection::Selection;

/// The level that stands for `+` in a sample topic.
const ANY_LEVEL: &str = "\u{fffd}";
/// The number of levels that stand for `#`, so that no filter without `#` is likely to match.
const ANY_DEPTH: usize = 32;

/// The permissions of one client before and after a change that leaves its names as they are.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RightsChange<'a> {
    pub(crate) before: &'a Rights,
    pub(crate) after: &'a Rights,
}

impl<'a> RightsChange<'a> {
    /// Returns whether the client loses the right to publish to or receive any topic.
    pub(crate) fn restricts(self) -> bool {
        self.regions().any(|region| {
            samples(&region)
                .any(|topic| self.stops_publishing(&topic) || self.stops_receiving(&topic))
        })
    }

    /// Returns whether the client gains the right to publish to or receive any topic.
    pub(crate) fn widens(self) -> bool {
        let (before, after) = (self.after, self.before);
        Self { before, after }.restricts()
    }

    /// Returns whether a subscription loses some or all of its topics.
    pub(crate) fn restricts_subscription(self, filter: &TopicFilter) -> bool {
        let inner = filter.share().map(|(_, inner)| inner);
        let filter = inner.as_ref().unwrap_or(filter).as_str();
        let parts = self
            .regions()
            .filter_map(|region| intersection(&region, filter));
        let mut parts = [filter.to_owned()].into_iter().chain(parts);
        parts.any(|part| samples(&part).any(|topic| self.stops_receiving(&topic)))
    }

    /// Returns whether the client loses the right to receive a topic.
    pub(crate) fn stops_receiving(self, topic: &TopicName) -> bool {
        self.before.may_receive(topic) && !self.after.may_receive(topic)
    }

    fn stops_publishing(self, topic: &TopicName) -> bool {
        let may = |rights: &Rights| rights.may_publish(topic, Qos::AtMostOnce, false);
        may(self.before) && !may(self.after)
    }

    /// Returns the filters in which the decisions may differ.
    fn regions(self) -> impl Iterator<Item = String> {
        let (before, after) = (in_order(self.before), in_order(self.after));
        // A common prefix and suffix decide the same.
        let same = |(one, other): &(&&Rule, &&Rule)| {
            one.effect == other.effect && one.filters == other.filters
        };
        let start = before.iter().zip(&after).take_while(same).count();
        let (old, new) = (before.iter().skip(start), after.iter().skip(start));
        let end = old
            .clone()
            .rev()
            .zip(new.clone().rev())
            .take_while(same)
            .count();
        let old = Vec::from_iter(old.rev().skip(end).map(|rule| (*rule, self.before)));
        let new = Vec::from_iter(new.rev().skip(end).map(|rule| (*rule, self.after)));
        let changed = old.into_iter().chain(new);
        let changed = changed.flat_map(|(rule, rights)| rule.filters_for(&rights.names));
        let has_other_default = self.before.are_limited() != self.after.are_limited();
        let defaults = ["#", "$SYS/#"]
            .into_iter()
            .filter(move |_| has_other_default);
        let changed = defaults.map(Cow::Borrowed).chain(changed);
        changed.flat_map(move |changed| self.parts(changed))
    }

    /// Returns a filter, and its intersection with each filter of the client.
    fn parts(self, filter: Cow<'a, str>) -> impl Iterator<Item = String> {
        let mut searches = Vec::new();
        for rights in [self.before, self.after] {
            for list in rights.lists() {
                searches.push(list.candidates(&filter, &rights.names, Relation::Overlaps));
            }
        }
        let whole = filter.clone().into_owned();
        let others = searches.into_iter().flatten();
        let parts = others.filter_map(move |(_, other)| intersection(&filter, &other));
        [whole].into_iter().chain(parts)
    }
}

/// Returns the rules of a client in evaluation order.
fn in_order(rights: &Rights) -> Vec<&Rule> {
    let mut rules: Vec<&Rule> = rights.lists().flat_map(Selection::rules).collect();
    rules.sort_by_key(|rule| rule.position);
    rules
}

/// Returns the filter that matches the topics that both filters match, if there are any.
fn intersection(one: &str, other: &str) -> Option<String> {
    if !overlap(one, other) {
        return None;
    }
    let (mut one, mut other) = (one.split('/'), other.split('/'));
    let mut levels = Vec::new();
    loop {
        match (one.next(), other.next()) {
            (Some("#"), level) => {
                levels.extend(level.into_iter().chain(other));
                break;
            }
            (level, Some("#")) => {
                levels.extend(level.into_iter().chain(one));
                break;
            }
            (Some("+"), Some(level)) | (Some(level), Some(_)) => levels.push(level),
            (None, _) | (_, None) => break,
        }
    }
    Some(levels.join("/"))
}

/// Returns topics that match `filter`, and as few narrower filters as possible. `#` also matches its
/// parent level.
fn samples(filter: &str) -> impl Iterator<Item = TopicName> {
    let filter = filter.replace('+', ANY_LEVEL);
    let deep = filter.replace('#', &[ANY_LEVEL; ANY_DEPTH].join("/"));
    let parent = filter.strip_suffix("/#").map(str::to_owned);
    let topics = [deep].into_iter().chain(parent);
    topics.filter_map(|topic| TopicName::try_from(topic.as_str()).ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::acl::tests::{rights, rule};
    use crate::config::Permission::{Allow, Deny};
    use crate::config::{AclRule, Who};

    /// Returns whether the change restricts, widens, and restricts a subscription to `a/+`.
    fn effect(before: &[AclRule], after: &[AclRule]) -> (bool, bool, bool) {
        let (before, after) = (&rights(before, None, &[]), &rights(after, None, &[]));
        let change = RightsChange { before, after };
        let filter = TopicFilter::try_from("a/+").unwrap();
        (
            change.restricts(),
            change.widens(),
            change.restricts_subscription(&filter),
        )
    }

    #[test]
    fn a_change_is_judged_by_its_decisions() {
        let allow = |topic| rule(Allow, Who::All, "ps", &[topic]);
        let deny = |topic| rule(Deny, Who::All, "ps", &[topic]);
        let of_other = rule(Allow, Who::User("other".to_owned()), "ps", &["#"]);
        for (before, after, expected) in [
            (vec![], vec![of_other.clone()], (true, false, true)),
            (vec![], vec![allow("a/#")], (true, false, false)),
            (vec![allow("a/#")], vec![], (false, true, false)),
            (
                vec![allow("a/#")],
                vec![allow("a/#"), of_other],
                (false, false, false),
            ),
            (
                vec![allow("a/#")],
                vec![allow("a/#"), deny("a/b")],
                (false, false, false),
            ),
            (
                vec![allow("a/+")],
                vec![deny("+/b"), allow("a/+")],
                (true, false, true),
            ),
            (
                vec![allow("#")],
                vec![deny("b/#"), allow("#")],
                (true, false, false),
            ),
            (
                vec![allow("a/#")],
                vec![allow("a/+"), allow("b")],
                (true, true, false),
            ),
        ] {
            assert_eq!(effect(&before, &after), expected, "{before:?} to {after:?}");
        }
    }

    #[test]
    fn filters_intersect_level_by_level() {
        for (one, other, expected) in [
            ("a/+", "+/b", Some("a/b")),
            ("a/#", "+/b/#", Some("a/b/#")),
            ("a/#", "a", Some("a")),
            ("+/+", "#", Some("+/+")),
            ("a/+", "b/+", None),
            ("#", "$SYS/#", None),
        ] {
            assert_eq!(intersection(one, other).as_deref(), expected);
            assert_eq!(intersection(other, one).as_deref(), expected);
        }
    }
}
