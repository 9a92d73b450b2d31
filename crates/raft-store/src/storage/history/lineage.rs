//! Records which leader wrote each committed entry of a shard, even after log compaction.
//!
//! Raft assumes that all logs agree below the commit index. That fails when a majority loses
//! entries that it acknowledged, for example because a disk was reverted to a snapshot. The two
//! sides then have entries of different leaders at one index, or different [`Marks`].

use std::fmt;

use openraft::EntryPayload;

use super::Marks;
use crate::model::ids::ReplicaId;
use crate::proto::holdfast::raft::v1 as wire;
use crate::storage::entry::Proposal;
use crate::storage::type_config::{Entry, LogId};

/// Maximum number of leaders in a lineage; older ones are dropped.
pub(super) const LEADERS_MAX: usize = 256;

/// The id of a log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryId {
    /// The term in which it was written.
    pub term: u64,
    /// The replica ID of the leader that wrote it.
    pub leader: u64,
    /// Its position in the log.
    pub index: u64,
}

impl EntryId {
    /// Orders leaders as Raft does.
    fn writer(self) -> (u64, u64) {
        (self.term, self.leader)
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = ReplicaId(self.leader).node();
        write!(f, "entry {} (term {}, node {node})", self.index, self.term)
    }
}

impl From<LogId> for EntryId {
    fn from(id: LogId) -> Self {
        Self {
            term: id.leader_id.term,
            leader: id.leader_id.node_id,
            index: id.index,
        }
    }
}

impl From<wire::LogId> for EntryId {
    fn from(
        wire::LogId {
            term,
            leader,
            index,
        }: wire::LogId,
    ) -> Self {
        Self {
            term,
            leader,
            index,
        }
    }
}

impl From<EntryId> for wire::LogId {
    fn from(
        EntryId {
            term,
            leader,
            index,
        }: EntryId,
    ) -> Self {
        Self {
            term,
            leader,
            index,
        }
    }
}

/// The leaders of the committed entries of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The first known entry of each leader, oldest first.
    leaders: Vec<EntryId>,
    marks: Marks,
    last: Option<EntryId>,
}

impl Lineage {
    /// Creates the lineage up to `last`. If `leaders` is inconsistent with `last` (earlier releases
    /// record none), only the leader of `last` is known.
    #[must_use]
    pub fn new(mut leaders: Vec<EntryId>, marks: Marks, last: EntryId) -> Self {
        let ascends = leaders.is_sorted_by(|a, b| a.index < b.index && a.writer() < b.writer());
        let newest = leaders.last();
        let leads_there =
            newest.is_some_and(|id| id.writer() == last.writer() && id.index <= last.index);
        if !(ascends && leads_there) {
            leaders = vec![last];
        }
        Self {
            leaders,
            marks,
            last: Some(last),
        }
    }

    /// Records the next committed entry.
    pub(crate) fn push(&mut self, entry: &Entry) {
        let hash = content(entry).map(|proposal| || proposal.hash());
        self.push_id(entry.log_id.into(), hash);
    }

    fn push_id(&mut self, id: EntryId, hash: Option<impl FnOnce() -> u64>) {
        if self.last.is_none_or(|last| last.writer() != id.writer()) {
            if self.leaders.len() >= LEADERS_MAX {
                self.leaders.remove(0);
            }
            self.leaders.push(id);
        }
        if let Some((first, hash)) = self.leaders.last().zip(hash) {
            self.marks.record(first.index, id.index, hash);
        }
        self.last = Some(id);
    }

    /// Returns the last committed entry.
    #[must_use]
    pub fn last(&self) -> Option<EntryId> {
        self.last
    }

    pub(crate) fn leaders(&self) -> &[EntryId] {
        &self.leaders
    }

    pub(crate) fn marks(&self) -> &Marks {
        &self.marks
    }

    /// Returns whether an entry has the id of a committed one, but is known to have different
    /// content.
    pub(crate) fn is_altered(&self, entry: &Entry) -> bool {
        let id = EntryId::from(entry.log_id);
        self.admits(id)
            && content(entry)
                .is_some_and(|proposal| self.marks.contradicts(id.index, || proposal.hash()))
    }

    /// Returns whether no log can contain both `id` and these committed entries.
    #[must_use]
    pub fn contradicts(&self, id: EntryId) -> bool {
        let (Some(first), Some(last)) = (self.leaders.first(), self.last) else {
            return false;
        };
        if id.index > last.index {
            return id.writer() < last.writer();
        }
        match self.leaders.iter().rfind(|start| start.index <= id.index) {
            Some(start) => start.writer() != id.writer(),
            None => id.writer() > first.writer(),
        }
    }

    /// Returns whether `id` can be one of these committed entries.
    pub(crate) fn admits(&self, id: EntryId) -> bool {
        self.last.is_some_and(|last| id.index <= last.index) && !self.contradicts(id)
    }

    /// Returns the index of the last entry that precedes the newest `LEADERS_MAX / 2` leaders.
    pub(crate) fn outdated(&self) -> Option<u64> {
        let older = self.leaders.len().checked_sub(LEADERS_MAX / 2)?;
        self.leaders.get(older)?.index.checked_sub(1)
    }

    /// Returns whether `other` ends before the oldest leader in this lineage, so that it is
    /// impossible to verify that this one continues it.
    pub(crate) fn has_outlived(&self, other: &Self) -> bool {
        let ends = self.leaders.first().zip(other.last);
        self.leaders.len() >= LEADERS_MAX
            && ends.is_some_and(|(oldest, last)| last.index < oldest.index)
    }

    /// Returns whether neither lineage is a continuation of the other.
    #[must_use]
    pub fn diverges_from(&self, other: &Self) -> bool {
        self.last.is_some_and(|last| other.contradicts(last))
            || other.last.is_some_and(|last| self.contradicts(last))
            || self.marks.diverges_from(&other.marks)
    }
}

fn content(entry: &Entry) -> Option<&Proposal> {
    match &entry.payload {
        EntryPayload::Normal(proposal) => Some(proposal),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The lineage of a log whose entries have these terms.
    fn lineage(terms: &[u64]) -> Lineage {
        with_content(terms, |_| 0)
    }

    fn with_content(terms: &[u64], hash: impl Fn(u64) -> u64) -> Lineage {
        let mut lineage = Lineage::default();
        for (index, term) in (0..).zip(terms) {
            let (term, leader) = (*term, 1);
            let id = EntryId {
                term,
                leader,
                index,
            };
            lineage.push_id(id, Some(|| hash(index)));
        }
        lineage
    }

    fn terms(from: u64) -> impl Strategy<Value = Vec<u64>> {
        proptest::collection::vec(from..from + 5, 1..12).prop_map(|mut terms| {
            terms.sort_unstable();
            terms
        })
    }

    proptest! {
        #[test]
        fn a_log_never_diverges_from_its_prefix(terms in terms(1), cut in 0..12_usize) {
            let (whole, prefix) = (lineage(&terms), lineage(&terms[..cut.min(terms.len())]));
            prop_assert!(!whole.diverges_from(&prefix));
            // Also when an earlier release recorded no leaders.
            let bare = Lineage::new(Vec::new(), Marks::default(), whole.last().unwrap());
            prop_assert!(!bare.diverges_from(&prefix));
        }

        #[test]
        fn two_continuations_by_different_leaders_diverge(
            common in terms(1),
            one in terms(5),
            other in terms(10),
        ) {
            let one = lineage(&[common.clone(), one].concat());
            let other = lineage(&[common, other].concat());
            prop_assert!(one.diverges_from(&other) && other.diverges_from(&one));
        }
    }

    #[test]
    fn two_leaderships_with_one_term_diverge_however_long_one_lasts() {
        let short = [vec![1; 10], vec![2; 2]].concat();
        let long = [vec![1; 10], vec![2; 1000], vec![3; 1000]].concat();
        let other = with_content(&long, |index| u64::from(index >= 10));
        assert!(lineage(&short).diverges_from(&other) && other.diverges_from(&lineage(&short)));
        assert!(!lineage(&short[..10]).diverges_from(&other));
    }

    #[test]
    fn only_the_most_recent_leaders_are_kept() {
        let terms: Vec<u64> = (1..1000).collect();
        let long = lineage(&terms);
        assert_eq!(long.leaders().len(), LEADERS_MAX);
        assert!(!long.diverges_from(&lineage(&terms[..10])));
        assert!(long.diverges_from(&lineage(&[1, 2000])));
        assert!(long.has_outlived(&lineage(&terms[..10])));
        assert!(!long.has_outlived(&lineage(&terms[..900])));
        assert!(!long.has_outlived(&Lineage::default()));
        let outdated = usize::try_from(long.outdated().unwrap()).unwrap();
        assert!(!long.has_outlived(&lineage(&terms[..outdated])));
        assert_eq!(lineage(&terms[..10]).outdated(), None);
    }
}
