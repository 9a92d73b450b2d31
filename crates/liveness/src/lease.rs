//! A node's right to serve: a majority has recently responded to its heartbeats, and it has applied
//! all changes that the responses listed (DESIGN section 6).
//!
//! The lease is measured from the time a heartbeat was sent, so it expires here before a majority
//! can consider it expired. A node that was paused (SIGSTOP, a stalled host) must hear from a
//! majority again before it serves, because its clients may have moved to other nodes.
//!
//! Nodes may differ in `cluster.lease`. A lease is no longer than that of any peer that has
//! responded, so a node that waits for leases to expire needs only the durations of a majority.
//!
//! The local clock does not always reveal a pause: the clock of a virtual machine may stop while
//! the host suspends it. Each response therefore carries the peer's clock, and the time elapsed
//! there is compared with the time elapsed here.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use raft_store::{Incarnation, MemberTable, NodeId};
use tokio::sync::watch;

use crate::Clock;
use crate::seen::Seen;

/// Whether the node may serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseState {
    /// The node may serve.
    Held,
    /// The node must not serve, but connections stay open.
    Lost,
    /// The lease has been lost for `quorum_lost_after`, and connections are closed.
    Closing,
}

/// The lease of one node.
#[derive(Debug)]
pub struct Lease {
    duration: Duration,
    quorum_lost_after: Duration,
    /// The nodes whose responses count.
    electorate: RwLock<Electorate>,
    clock: Clock,
    created: Duration,
    /// Whether the lease has been held since the node started.
    was_held: AtomicBool,
    /// When the lease was last evaluated, in milliseconds of the clock. An old value means that
    /// the node was paused.
    checked_at_ms: AtomicU64,
    /// Expiry of the lease, in milliseconds of the clock; `u64::MAX` for a single node.
    until_ms: AtomicU64,
    responses: Mutex<Responses>,
    /// The lease duration that each peer last reported.
    granted: Mutex<BTreeMap<NodeId, Duration>>,
    /// How often the lease was lost after it had been held.
    losses: AtomicU64,
    state: watch::Sender<LeaseState>,
}

/// The nodes that count toward a majority, as known to this node.
#[derive(Debug, Default)]
struct Electorate {
    /// Peer responses needed for a majority; `None` if this node is not counted and so has no
    /// lease.
    needed: Option<usize>,
    /// The peers whose responses count.
    peers: BTreeSet<NodeId>,
}

/// The heartbeat responses received so far.
#[derive(Debug, Default)]
struct Responses {
    /// Heartbeats sent before this time are ignored: the node was paused, or a new incarnation
    /// started.
    not_before: Duration,
    peers: BTreeMap<NodeId, PeerResponses>,
    clocks: BTreeMap<NodeId, PeerClock>,
}

/// A peer's clock reading from a heartbeat response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerClock {
    /// The peer's incarnation. A different incarnation may run on a different machine.
    pub(crate) incarnation: Incarnation,
    /// When the heartbeat was sent, on the local clock.
    pub(crate) sent: Duration,
    /// Time since the peer's boot.
    pub(crate) time: Duration,
}

impl Responses {
    /// Discards all responses, including future ones to heartbeats sent before `now`.
    fn forget(&mut self, now: Duration) {
        *self = Self {
            not_before: now,
            ..Self::default()
        };
    }
}

/// The responses of one peer.
#[derive(Debug, Default)]
struct PeerResponses {
    /// Send time of the newest heartbeat whose response counts.
    counted: Option<Duration>,
    /// The unexpired responses that list changes not yet applied here, oldest first, with their send
    /// times.
    waiting: VecDeque<(Duration, Seen)>,
}

/// A pause longer than the lease divided by this value invalidates earlier responses. That is
/// longer than the delays of a busy machine, and short enough to detect a pause in which clients
/// could move.
const PAUSE_DIVISOR: u32 = 4;
/// Shorter pauses are attributed to load, whatever the lease duration.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// How long after startup a node that has not served yet is still expected to serve.
const STARTUP_GRACE: Duration = Duration::from_secs(60);

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Lease {
    /// Creates a lease that is not held, and cannot be until [`Self::count_with`] is called.
    pub(crate) fn new(duration: Duration, quorum_lost_after: Duration, clock: Clock) -> Self {
        Self {
            duration,
            quorum_lost_after,
            electorate: RwLock::default(),
            created: clock(),
            clock,
            was_held: AtomicBool::new(false),
            checked_at_ms: AtomicU64::new(0),
            until_ms: AtomicU64::new(0),
            responses: Mutex::new(Responses::default()),
            granted: Mutex::default(),
            losses: AtomicU64::new(0),
            state: watch::Sender::new(LeaseState::Lost),
        }
    }

    /// Sets the nodes that count toward a majority. `members` must be read after the `seen` that is
    /// passed to [`Self::renew`].
    pub fn count_with(&self, members: &MemberTable, own: NodeId) {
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

    /// Returns how long a heartbeat response is valid.
    pub fn duration(&self) -> Duration {
        self.duration
    }

    /// Returns [`Self::duration`] in milliseconds, for replies to peers.
    pub fn duration_ms(&self) -> u64 {
        millis(self.duration)
    }

    /// Records the duration of the leases that a peer grants. Call it before recording the response.
    pub(crate) fn record_granted(&self, peer: NodeId, duration: Duration) {
        self.granted.lock().insert(peer, duration);
    }

    /// Returns how often the lease was lost after it had been held.
    pub fn losses(&self) -> u64 {
        self.losses.load(Ordering::Relaxed)
    }

    /// Returns whether the node may serve at this instant.
    pub fn is_held(&self) -> bool {
        let now = millis((self.clock)());
        now < self.until_ms.load(Ordering::Acquire) && !self.was_paused(now)
    }

    /// Returns whether the renewal task has been stopped for longer than load can explain.
    fn was_paused(&self, now_ms: u64) -> bool {
        let checked_at = self.checked_at_ms.load(Ordering::Acquire);
        now_ms.saturating_sub(checked_at) > millis(self.pause_min())
    }

    /// Returns the shortest delay that counts as a pause.
    fn pause_min(&self) -> Duration {
        (self.duration / PAUSE_DIVISOR).max(PAUSE_MIN)
    }

    /// Returns whether the node is likely to serve soon: it held the lease recently, or has just
    /// started.
    pub fn is_expected(&self) -> bool {
        *self.state.borrow() != LeaseState::Closing || self.is_starting()
    }

    /// Returns whether the first lease is still expected. A single node needs no peers, so it
    /// always gets one; any other node is given a limited time to find its peers.
    fn is_starting(&self) -> bool {
        let since = (self.clock)().saturating_sub(self.created);
        !self.was_held.load(Ordering::Acquire)
            && (self.electorate().needed == Some(0) || since < STARTUP_GRACE)
    }

    /// Returns whether the lease has been lost for so long that connections are closed.
    pub fn is_closing(&self) -> bool {
        *self.state.borrow() == LeaseState::Closing
    }

    /// Subscribes to changes of the lease state.
    pub fn watch(&self) -> watch::Receiver<LeaseState> {
        self.state.subscribe()
    }

    /// Records a peer's response, which lists `needed`, to the heartbeat sent at `sent`.
    pub(crate) fn record_response(&self, peer: NodeId, sent: Duration, needed: Seen, seen: &Seen) {
        let mut all = self.lock();
        if sent < all.not_before {
            return;
        }
        let responses = all.peers.entry(peer).or_default();
        if seen.covers(&needed) {
            responses.counted = responses.counted.max(Some(sent));
            responses.waiting.clear();
        } else {
            // Keep each response: while changes keep arriving, a lagging node never covers the newest.
            let waiting = &mut responses.waiting;
            waiting.retain(|(earlier, _)| sent.saturating_sub(*earlier) < self.duration);
            waiting.push_back((sent, needed));
        }
    }

    /// Records the clock of a peer that has just responded. If more time has elapsed there than
    /// here, this node was paused together with its clock, and loses its lease until a majority
    /// responds again.
    pub(crate) fn compare(&self, peer: NodeId, clock: PeerClock) {
        let now = (self.clock)();
        let mut responses = self.lock();
        let before = responses.clocks.insert(peer, clock);
        let Some(before) = before.filter(|before| before.incarnation == clock.incarnation) else {
            return;
        };
        // The peer read its clock after the earlier heartbeat was sent, and before the later
        // response arrived.
        let at_most = now.saturating_sub(before.sent);
        let missed = clock
            .time
            .saturating_sub(before.time)
            .saturating_sub(at_most);
        if missed <= self.pause_min() {
            return;
        }
        tracing::warn!(
            %peer,
            missed_ms = millis(missed),
            "machine pause detected from a peer's clock; waiting for a quorum to renew the lease"
        );
        self.revoke(&mut responses, now);
        responses.clocks.insert(peer, clock);
    }

    /// Discards all responses, so that a new incarnation starts without a lease.
    pub fn reset(&self) {
        self.revoke(&mut self.lock(), (self.clock)());
    }

    fn revoke(&self, responses: &mut Responses, now: Duration) {
        responses.forget(now);
        let until = self.until_ms.load(Ordering::Acquire).min(millis(now));
        self.until_ms.store(until, Ordering::Release);
        self.publish();
    }

    /// Renews the lease from the recorded responses. `seen` is what this node has applied, and
    /// `ready` is whether this incarnation has caught up.
    pub fn renew(&self, seen: &Seen, ready: bool) {
        let mut responses = self.lock();
        // Publish an expiry to the subscribers before renewing.
        self.publish();
        let now = (self.clock)();
        if self.was_paused(millis(now)) {
            responses.forget(now);
        }
        let end = if ready {
            self.end(&mut responses, seen)
        } else {
            0
        };
        // A lost lease ends now at the latest, because `quorum_lost_after` is measured from its
        // end.
        let until = end.max(self.until_ms.load(Ordering::Acquire).min(millis(now)));
        self.until_ms.store(until, Ordering::Release);
        self.checked_at_ms.store(millis(now), Ordering::Release);
        self.publish();
    }

    fn end(&self, responses: &mut Responses, seen: &Seen) -> u64 {
        let electorate = self.electorate();
        let index = match electorate.needed {
            Some(0) => return u64::MAX,
            Some(needed) => needed.saturating_sub(1),
            None => return 0,
        };
        for peer in responses.peers.values_mut() {
            while let Some((sent, _)) = peer.waiting.pop_front_if(|(_, needed)| seen.covers(needed))
            {
                peer.counted = peer.counted.max(Some(sent));
            }
        }
        let peers = responses.peers.iter();
        let peers = peers.filter(|(peer, _)| electorate.peers.contains(peer));
        let counted = peers.filter_map(|(_, responses)| responses.counted);
        let mut counted: Vec<Duration> = counted.collect();
        counted.sort_unstable_by(|a, b| b.cmp(a));
        let granted = self.granted.lock();
        let granted = electorate.peers.iter().filter_map(|peer| granted.get(peer));
        let duration = granted.copied().fold(self.duration, Duration::min);
        counted
            .get(index)
            .map_or(0, |sent| millis(sent.saturating_add(duration)))
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, Responses> {
        self.responses.lock()
    }

    /// Notifies the subscribers if the state has changed.
    fn publish(&self) {
        let now = millis((self.clock)());
        let until = self.until_ms.load(Ordering::Acquire);
        self.state.send_if_modified(|state| {
            let new = if now < until && !self.was_paused(now) {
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
            if changed && *state == LeaseState::Held {
                self.losses.fetch_add(1, Ordering::Relaxed);
            }
            *state = new;
            changed
        });
    }
}

#[cfg(test)]
mod tests {
    use raft_store::ShardId;

    use super::*;

    /// Advances a little with each reading.
    fn now() -> Duration {
        thread_local!(static MICROS: std::cell::Cell<u64> = const { std::cell::Cell::new(1_000_000_000) });
        Duration::from_micros(MICROS.replace(MICROS.get() + 1))
    }

    fn seen(index: u64) -> Seen {
        Seen {
            subscription_index: BTreeMap::from([(ShardId(0), index)]),
            announced: BTreeMap::new(),
        }
    }

    /// Returns the lease of node 1 in a cluster of `members` nodes.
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
        let lease = Lease::new(duration, quorum_lost_after, now);
        lease.count_with(&table, NodeId(1));
        lease
    }

    fn lease() -> Lease {
        lease_of(3, Duration::from_secs(60), Duration::from_secs(3))
    }

    /// DESIGN section 6, lease
    #[test]
    fn a_majority_of_responses_gives_the_lease_and_a_minority_does_not() {
        let lease = lease();
        lease.renew(&seen(5), true);
        assert!(!lease.is_held());
        lease.record_response(NodeId(2), now(), seen(5), &seen(5));
        lease.renew(&seen(5), true);
        assert!(lease.is_held());
    }

    /// DESIGN section 6, lease: the listed changes must be applied.
    #[test]
    fn a_response_counts_only_once_what_it_lists_is_applied() {
        let lease = lease();
        lease.renew(&seen(5), true);
        lease.record_response(NodeId(2), now(), seen(6), &seen(5));
        lease.renew(&seen(5), true);
        assert!(!lease.is_held());
        lease.renew(&seen(6), true);
        assert!(lease.is_held());
    }

    #[test]
    fn a_lagging_node_counts_the_newest_response_that_it_has_applied() {
        let lease = lease_of(3, Duration::from_secs(20), Duration::from_secs(3));
        lease.renew(&seen(5), true);
        let now = now();
        for (index, after_s) in [(6, 0), (7, 15), (8, 16), (9, 21)] {
            let sent = now + Duration::from_secs(after_s);
            lease.record_response(NodeId(2), sent, seen(index), &seen(5));
        }
        assert_eq!(lease.end(&mut lease.lock(), &seen(6)), 0, "it has expired");
        let end = millis(now + Duration::from_secs(36));
        assert_eq!(lease.end(&mut lease.lock(), &seen(8)), end);
    }

    /// DESIGN section 6, lease: measured from the send time.
    #[test]
    fn a_late_response_gives_no_lease() {
        let lease = lease_of(3, Duration::from_millis(1), Duration::from_secs(3));
        lease.renew(&seen(0), true);
        let long_ago = now().saturating_sub(Duration::from_millis(5));
        lease.record_response(NodeId(2), long_ago, seen(0), &seen(0));
        lease.renew(&seen(0), true);
        assert!(!lease.is_held());
    }

    #[test]
    fn a_paused_node_needs_new_responses() {
        let lease = lease_of(3, Duration::from_secs(60), Duration::from_secs(3));
        lease.renew(&seen(0), true);
        lease.record_response(NodeId(2), now(), seen(0), &seen(0));
        lease.renew(&seen(0), true);
        assert!(lease.is_held());
        let asleep = millis(now()).saturating_sub(15_001);
        lease.checked_at_ms.store(asleep, Ordering::Release);
        assert!(!lease.is_held());
        let before = now();
        lease.renew(&seen(0), true);
        assert!(!lease.is_held());
        assert_eq!(*lease.watch().borrow(), LeaseState::Lost);
        // The response to a heartbeat sent before the pause is ignored.
        lease.record_response(NodeId(2), before, seen(0), &seen(0));
        lease.renew(&seen(0), true);
        assert!(!lease.is_held());
        lease.record_response(NodeId(2), now(), seen(0), &seen(0));
        lease.renew(&seen(0), true);
        assert!(lease.is_held());
        assert_eq!(*lease.watch().borrow(), LeaseState::Held);
    }

    /// Simulates a virtual machine that its host has suspended.
    #[test]
    fn a_node_whose_clock_stopped_needs_new_responses() {
        let lease = lease();
        let peer_clock = |seconds| PeerClock {
            incarnation: Incarnation(7),
            sent: now(),
            time: Duration::from_secs(seconds),
        };
        lease.renew(&seen(0), true);
        lease.compare(NodeId(2), peer_clock(1000));
        lease.record_response(NodeId(2), now(), seen(0), &seen(0));
        lease.renew(&seen(0), true);
        assert!(lease.is_held());

        let before = now();
        // Twenty seconds have passed for the peer, and none here.
        lease.compare(NodeId(2), peer_clock(1020));
        assert!(!lease.is_held());
        assert_eq!(*lease.watch().borrow(), LeaseState::Lost);
        // The response to a heartbeat sent before the pause is ignored.
        lease.record_response(NodeId(2), before, seen(0), &seen(0));
        lease.renew(&seen(0), true);
        assert!(!lease.is_held());
        lease.compare(NodeId(2), peer_clock(1020));
        lease.record_response(NodeId(2), now(), seen(0), &seen(0));
        lease.renew(&seen(0), true);
        assert!(lease.is_held());
    }

    #[test]
    fn neither_a_slow_response_nor_another_machine_is_a_pause() {
        let lease = lease();
        let long_ago = now().saturating_sub(Duration::from_secs(30));
        let clock = |incarnation, sent, seconds| PeerClock {
            incarnation: Incarnation(incarnation),
            sent,
            time: Duration::from_secs(seconds),
        };
        lease.renew(&seen(0), true);
        lease.compare(NodeId(2), clock(7, long_ago, 1000));
        lease.record_response(NodeId(2), now(), seen(0), &seen(0));
        lease.renew(&seen(0), true);
        // The same time has elapsed here since the first heartbeat was sent.
        lease.compare(NodeId(2), clock(7, now(), 1030));
        assert!(lease.is_held());
        // The peer's next incarnation runs on a machine with a much longer uptime.
        lease.compare(NodeId(2), clock(8, now(), 90_000));
        // The peer's clock went backward: the peer itself was paused.
        lease.compare(NodeId(2), clock(8, now(), 80_000));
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
            let since_boot = now() + Duration::from_secs(60);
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
        let record_response = |node| lease.record_response(NodeId(node), now(), seen(0), &seen(0));
        record_response(4);
        lease.renew(&seen(0), true);
        assert!(!lease.is_held());
        record_response(2);
        lease.renew(&seen(0), true);
        assert!(lease.is_held());
        let lease = lease_of(0, Duration::from_secs(60), Duration::from_secs(3));
        lease.renew(&seen(0), true);
        assert!(!lease.is_held());
    }
}
