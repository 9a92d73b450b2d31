//! A node's right to serve: a majority answered its heartbeats recently enough, and it has applied
//! what they listed (DESIGN section 6).
//!
//! Counted from the sending of each heartbeat, so that the lease ends here before a majority may
//! believe that it has ended. A node that was stopped for a while (SIGSTOP, a stalled host) must
//! hear a majority again before it does anything: its clients may have gone on elsewhere meanwhile.
//!
//! Its own clock does not always tell: that of a virtual machine may stand still while the host has
//! paused it. So each answer brings the peer's clock, and what has passed there must have passed
//! here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use raft_store::{Incarnation, MemberTable, NodeId};
use tokio::sync::watch;

use crate::base::clock;
use crate::delivery::seen::Seen;

/// Whether the node may serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseState {
    /// The node may serve.
    Held,
    /// It must not; connections stay open for now.
    Lost,
    /// It has not for `quorum_lost_after`: connections are closed.
    Closing,
}

/// The lease of one node.
#[derive(Debug)]
pub(crate) struct Lease {
    duration: Duration,
    quorum_lost_after: Duration,
    /// The nodes whose answers are counted.
    electorate: RwLock<Electorate>,
    created: Duration,
    /// The node has served since it started.
    was_held: AtomicBool,
    /// When the lease was last looked at, milliseconds of `clock::now`. Long ago: the node slept.
    looked_at_ms: AtomicU64,
    /// End of the lease, milliseconds of `clock::now`; `u64::MAX` for a cluster of one.
    until_ms: AtomicU64,
    answers: Mutex<Answers>,
    state: watch::Sender<LeaseState>,
}

/// The nodes that majorities are counted with, as this node knows them.
#[derive(Debug, Default)]
struct Electorate {
    /// Answers needed besides our own; `None`: this node is not counted yet, and has no lease.
    needed: Option<usize>,
    /// The others whose answers count.
    peers: BTreeSet<NodeId>,
}

/// What has been answered.
#[derive(Debug, Default)]
struct Answers {
    /// Heartbeats sent before this count for nothing: the node slept, or a new incarnation began.
    not_before: Duration,
    peers: BTreeMap<NodeId, PeerAnswers>,
    clocks: BTreeMap<NodeId, PeerClock>,
}

/// What a peer's clock said in an answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerClock {
    /// The peer's incarnation: another one may run on another machine.
    pub(crate) incarnation: Incarnation,
    /// When the heartbeat was sent that it answers, by the own clock.
    pub(crate) sent: Duration,
    /// Time since the peer's boot.
    pub(crate) time: Duration,
}

impl Answers {
    /// Whatever was answered to heartbeats sent before `now` counts for nothing.
    fn forget(&mut self, now: Duration) {
        *self = Self {
            not_before: now,
            ..Self::default()
        };
    }
}

/// The answers of one peer.
#[derive(Debug, Default)]
struct PeerAnswers {
    /// When the newest heartbeat was sent whose answer counts.
    counted: Option<Duration>,
    /// The newest answer that lists something not yet applied here.
    waiting: Option<(Duration, Seen)>,
}

/// A pause of this part of the lease makes the answers from before it worthless: long enough not to
/// happen on a busy machine, short enough to notice a pause in which clients could move.
const SLEPT_FRACTION: u32 = 4;
/// A shorter pause is a busy machine, whatever the lease.
const SLEPT_MIN: Duration = Duration::from_millis(200);
/// How long after its start a node that has not served yet is expected to.
const START_PATIENCE: Duration = Duration::from_secs(60);

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Lease {
    /// No lease yet, and nobody to count with before [`Self::count_with`].
    pub(crate) fn new(duration: Duration, quorum_lost_after: Duration) -> Self {
        Self {
            duration,
            quorum_lost_after,
            electorate: RwLock::default(),
            created: clock::now(),
            was_held: AtomicBool::new(false),
            looked_at_ms: AtomicU64::new(0),
            until_ms: AtomicU64::new(0),
            answers: Mutex::new(Answers::default()),
            state: watch::Sender::new(LeaseState::Lost),
        }
    }

    /// From now on majorities are counted with these nodes. To be called with what is known after what
    /// [`Self::renew`] is told to have been seen.
    pub(crate) fn count_with(&self, members: &MemberTable, own: NodeId) {
        let mut peers: BTreeSet<NodeId> = members.counted().collect();
        let counted = peers.len();
        let needed = peers.remove(&own).then_some(counted / 2);
        *self.electorate_mut() = Electorate { needed, peers };
    }

    fn electorate(&self) -> RwLockReadGuard<'_, Electorate> {
        self.electorate.read()
    }

    fn electorate_mut(&self) -> RwLockWriteGuard<'_, Electorate> {
        self.electorate.write()
    }

    /// How long one answered heartbeat is good for.
    pub(crate) fn duration(&self) -> Duration {
        self.duration
    }

    /// The node may serve at this instant.
    pub(crate) fn is_held(&self) -> bool {
        let now = millis(clock::now());
        now < self.until_ms.load(Ordering::Acquire) && !self.slept(now)
    }

    /// The task that looks at the lease has not run for longer than a busy machine explains.
    fn slept(&self, now_ms: u64) -> bool {
        let looked_at = self.looked_at_ms.load(Ordering::Acquire);
        now_ms.saturating_sub(looked_at) > millis(self.sleep_min())
    }

    /// The shortest pause that counts.
    fn sleep_min(&self) -> Duration {
        (self.duration / SLEPT_FRACTION).max(SLEPT_MIN)
    }

    /// The node will serve soon, as far as it can know: it did until a moment ago, or has just
    /// started.
    pub(crate) fn is_expected(&self) -> bool {
        *self.state.borrow() != LeaseState::Closing || self.is_starting()
    }

    /// A cluster of one waits for nobody. Another node that does not find the others soon is none
    /// to wait for.
    fn is_starting(&self) -> bool {
        let since = clock::now().saturating_sub(self.created);
        !self.was_held.load(Ordering::Acquire)
            && (self.electorate().needed == Some(0) || since < START_PATIENCE)
    }

    /// Changes of the state, for those who must act on them.
    pub(crate) fn watch(&self) -> watch::Receiver<LeaseState> {
        self.state.subscribe()
    }

    /// A peer answered the heartbeat sent at `sent`, listing `needed`.
    pub(crate) fn answered(&self, peer: NodeId, sent: Duration, needed: Seen, seen: &Seen) {
        let mut all = self.lock();
        if sent < all.not_before {
            return;
        }
        let answers = all.peers.entry(peer).or_default();
        if seen.covers(&needed) {
            answers.counted = answers.counted.max(Some(sent));
            answers.waiting = None;
        } else {
            // The oldest one: it is the first to be covered, also while new changes keep coming.
            answers.waiting.get_or_insert((sent, needed));
        }
    }

    /// Notes the clock of a peer that has just answered. If more has passed there than here, this
    /// node stood still and its clock with it: it has no lease until it is answered anew.
    pub(crate) fn compare(&self, peer: NodeId, clock: PeerClock) {
        let now = clock::now();
        let mut answers = self.lock();
        let before = answers.clocks.insert(peer, clock);
        let Some(before) = before.filter(|before| before.incarnation == clock.incarnation) else {
            return;
        };
        // The peer read its clock after the one heartbeat was sent, and before the other was
        // answered.
        let at_most = now.saturating_sub(before.sent);
        let missed = clock
            .time
            .saturating_sub(before.time)
            .saturating_sub(at_most);
        if missed <= self.sleep_min() {
            return;
        }
        tracing::warn!(%peer, missed_ms = millis(missed), "this machine stood still, and its clock did not notice: waiting for a majority");
        self.give_up(&mut answers, now);
        answers.clocks.insert(peer, clock);
    }

    /// Forgets all answers: a new incarnation begins without a lease.
    pub(crate) fn reset(&self) {
        self.give_up(&mut self.lock(), clock::now());
    }

    fn give_up(&self, answers: &mut Answers, now: Duration) {
        answers.forget(now);
        let until = self.until_ms.load(Ordering::Acquire).min(millis(now));
        self.until_ms.store(until, Ordering::Release);
        self.publish();
    }

    /// Renews the lease from what has been answered; `seen` is what this node has applied by now.
    /// `ready`: this incarnation has caught up and may serve at all.
    pub(crate) fn renew(&self, seen: &Seen, ready: bool) {
        let mut answers = self.lock();
        // A lease that has run out is seen by those who wait before it is renewed.
        self.publish();
        let now = clock::now();
        if self.slept(millis(now)) {
            answers.forget(now);
        }
        let end = if ready {
            self.end(&mut answers, seen)
        } else {
            0
        };
        // Lost now, not long ago: `quorum_lost_after` counts from here.
        let until = end.max(self.until_ms.load(Ordering::Acquire).min(millis(now)));
        self.until_ms.store(until, Ordering::Release);
        self.looked_at_ms.store(millis(now), Ordering::Release);
        self.publish();
    }

    fn end(&self, answers: &mut Answers, seen: &Seen) -> u64 {
        let electorate = self.electorate();
        let index = match electorate.needed {
            Some(0) => return u64::MAX,
            Some(needed) => needed.saturating_sub(1),
            None => return 0,
        };
        for peer in answers.peers.values_mut() {
            let applied = peer.waiting.take_if(|(_, needed)| seen.covers(needed));
            if let Some((sent, _)) = applied {
                peer.counted = peer.counted.max(Some(sent));
            }
        }
        let peers = answers.peers.iter();
        let peers = peers.filter(|(peer, _)| electorate.peers.contains(peer));
        let counted = peers.filter_map(|(_, answers)| answers.counted);
        let mut counted: Vec<Duration> = counted.collect();
        counted.sort_unstable_by(|a, b| b.cmp(a));
        counted
            .get(index)
            .map_or(0, |sent| millis(sent.saturating_add(self.duration)))
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Answers> {
        self.answers.lock()
    }

    /// Tells those who wait when the state has changed.
    fn publish(&self) {
        let now = millis(clock::now());
        let until = self.until_ms.load(Ordering::Acquire);
        self.state.send_if_modified(|state| {
            let new = if now < until && !self.slept(now) {
                LeaseState::Held
            } else if now.saturating_sub(until) < millis(self.quorum_lost_after) {
                LeaseState::Lost
            } else {
                LeaseState::Closing
            };
            if new == LeaseState::Held {
                self.was_held.store(true, Ordering::Release);
            }
            let changed = *state != new;
            *state = new;
            changed
        });
    }
}

#[cfg(test)]
mod tests {
    use raft_store::ShardId;

    use super::*;

    fn seen(index: u64) -> Seen {
        Seen {
            subscription_index: BTreeMap::from([(ShardId(0), index)]),
            announced: BTreeMap::new(),
        }
    }

    /// The lease of node 1 of so many.
    fn lease_of(members: u16, duration: Duration, quorum_lost_after: Duration) -> Lease {
        let member = || raft_store::Member {
            address: String::new(),
            counts: true,
            leaves: false,
        };
        let members = (1..=members).map(|node| (NodeId(node), member()));
        let table = MemberTable {
            change: 0,
            members: members.collect(),
        };
        let lease = Lease::new(duration, quorum_lost_after);
        lease.count_with(&table, NodeId(1));
        lease
    }

    fn lease() -> Lease {
        lease_of(3, Duration::from_secs(60), Duration::from_secs(3))
    }

    /// DESIGN section 6, lease
    #[test]
    fn a_majority_of_answers_gives_the_lease_and_a_minority_does_not() {
        let lease = lease();
        lease.renew(&seen(5), true);
        assert!(!lease.is_held());
        lease.answered(NodeId(2), clock::now(), seen(5), &seen(5));
        lease.renew(&seen(5), true);
        assert!(lease.is_held());
    }

    /// DESIGN section 6, lease: "and it has applied all that they listed"
    #[test]
    fn an_answer_counts_only_once_what_it_lists_is_applied() {
        let lease = lease();
        lease.renew(&seen(5), true);
        lease.answered(NodeId(2), clock::now(), seen(6), &seen(5));
        lease.renew(&seen(5), true);
        assert!(!lease.is_held());
        lease.renew(&seen(6), true);
        assert!(lease.is_held());
    }

    /// DESIGN section 6, lease: "counted from sending"
    #[test]
    fn a_late_answer_gives_no_lease() {
        let lease = lease_of(3, Duration::from_millis(1), Duration::from_secs(3));
        lease.renew(&seen(0), true);
        let long_ago = clock::now().saturating_sub(Duration::from_millis(5));
        lease.answered(NodeId(2), long_ago, seen(0), &seen(0));
        lease.renew(&seen(0), true);
        assert!(!lease.is_held());
    }

    #[test]
    fn a_node_that_slept_must_be_answered_again() {
        let lease = lease_of(3, Duration::from_secs(60), Duration::from_secs(3));
        lease.renew(&seen(0), true);
        lease.answered(NodeId(2), clock::now(), seen(0), &seen(0));
        lease.renew(&seen(0), true);
        assert!(lease.is_held());
        let asleep = millis(clock::now()).saturating_sub(15_001);
        lease.looked_at_ms.store(asleep, Ordering::Release);
        assert!(!lease.is_held());
        let before = clock::now();
        lease.renew(&seen(0), true);
        assert!(!lease.is_held());
        assert_eq!(*lease.watch().borrow(), LeaseState::Lost);
        // The answer to a heartbeat from before the sleep counts for nothing.
        lease.answered(NodeId(2), before, seen(0), &seen(0));
        lease.renew(&seen(0), true);
        assert!(!lease.is_held());
        lease.answered(NodeId(2), clock::now(), seen(0), &seen(0));
        lease.renew(&seen(0), true);
        assert!(lease.is_held());
        assert_eq!(*lease.watch().borrow(), LeaseState::Held);
    }

    /// What a virtual machine sees that its host has paused.
    #[test]
    fn a_node_whose_clock_stood_still_must_be_answered_again() {
        let lease = lease();
        let says = |seconds| PeerClock {
            incarnation: Incarnation(7),
            sent: clock::now(),
            time: Duration::from_secs(seconds),
        };
        lease.renew(&seen(0), true);
        lease.compare(NodeId(2), says(1000));
        lease.answered(NodeId(2), clock::now(), seen(0), &seen(0));
        lease.renew(&seen(0), true);
        assert!(lease.is_held());

        let before = clock::now();
        // Twenty seconds have passed for the peer, and none here.
        lease.compare(NodeId(2), says(1020));
        assert!(!lease.is_held());
        assert_eq!(*lease.watch().borrow(), LeaseState::Lost);
        // The answer to a heartbeat from before the pause counts for nothing.
        lease.answered(NodeId(2), before, seen(0), &seen(0));
        lease.renew(&seen(0), true);
        assert!(!lease.is_held());
        lease.compare(NodeId(2), says(1020));
        lease.answered(NodeId(2), clock::now(), seen(0), &seen(0));
        lease.renew(&seen(0), true);
        assert!(lease.is_held());
    }

    #[test]
    fn neither_a_slow_answer_nor_another_machine_is_a_pause() {
        let lease = lease();
        let long_ago = clock::now().saturating_sub(Duration::from_secs(30));
        let clock = |incarnation, sent, seconds| PeerClock {
            incarnation: Incarnation(incarnation),
            sent,
            time: Duration::from_secs(seconds),
        };
        lease.renew(&seen(0), true);
        lease.compare(NodeId(2), clock(7, long_ago, 1000));
        lease.answered(NodeId(2), clock::now(), seen(0), &seen(0));
        lease.renew(&seen(0), true);
        // As much has passed here since the first of the two was asked.
        lease.compare(NodeId(2), clock(7, clock::now(), 1030));
        assert!(lease.is_held());
        // Its next incarnation runs on a machine that was booted long before.
        lease.compare(NodeId(2), clock(8, clock::now(), 90_000));
        // Its clock went back: it was paused itself.
        lease.compare(NodeId(2), clock(8, clock::now(), 80_000));
        assert!(lease.is_held());
    }

    #[test]
    fn clients_wait_for_a_node_that_starts_or_has_just_lost_its_lease() {
        let expected = |members, quorum_lost_after, was_held| {
            let lease = lease_of(members, Duration::ZERO, quorum_lost_after);
            lease.renew(&seen(0), false);
            if was_held {
                lease.was_held.store(true, Ordering::Release);
            }
            lease.is_expected()
        };
        for members in [1, 3] {
            assert!(
                expected(members, Duration::ZERO, false),
                "it has just started"
            );
            assert!(!expected(members, Duration::ZERO, true), "lost for long");
            let since_boot = clock::now() + Duration::from_secs(60);
            assert!(expected(members, since_boot, true), "lost a moment ago");
        }
    }

    #[test]
    fn a_single_node_holds_its_lease_as_soon_as_it_is_ready() {
        let lease = lease_of(1, Duration::from_secs(1), Duration::from_secs(3));
        lease.renew(&seen(0), false);
        assert!(!lease.is_held());
        lease.renew(&seen(0), true);
        assert!(lease.is_held());
    }

    #[test]
    fn only_nodes_that_count_give_a_lease_and_have_one() {
        let lease = lease();
        let answered = |node| lease.answered(NodeId(node), clock::now(), seen(0), &seen(0));
        answered(4);
        lease.renew(&seen(0), true);
        assert!(!lease.is_held());
        answered(2);
        lease.renew(&seen(0), true);
        assert!(lease.is_held());
        let lease = lease_of(0, Duration::from_secs(60), Duration::from_secs(3));
        lease.renew(&seen(0), true);
        assert!(!lease.is_held());
    }
}
