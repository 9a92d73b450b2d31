//! Shard time on this node: the source of a leader's `leader_time` (DESIGN section 5).
//!
//! Shard time advances with the host's monotonic clock, including while the host is suspended. The
//! wall clock is not used. The value is only a proposal: the state machine clamps the time of each
//! entry, so that shard time never goes backward.
//!
//! A leader's clock keeps running across its own entries, so that commit latency is not lost. A
//! follower's clock is reset by each entry. If the leader's clock is behind (it was restarted, and
//! does not know how long it was down), the next leader must not jump ahead to compensate, because
//! sessions would expire and wills would be published early by that amount.
//!
//! A restarted node resumes its clocks unless the host was rebooted ([`kept`]). Replayed entries
//! come from the leader whose time the node had, or from earlier leaders, and do not set the clock
//! back. An entry of a later leader does.

pub(crate) mod kept;

use std::time::Duration;

use codec::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use rustix::time::{ClockId, clock_gettime};

use kept::KeptClock;

use crate::storage::type_config::{LeaderId, LogId};

/// The most time that a new leader adds beyond the last applied entry and the time for which it has
/// served clients since. A replica that was partitioned or suspended for hours must not expire sessions
/// whose clients could not reach it: late is safer than early.
pub const TAKEOVER_GAP_MAX: Duration = Duration::from_secs(10);

/// Returns the time since the host booted, including time suspended.
#[must_use]
pub fn since_boot() -> Duration {
    let now = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanoseconds = u32::try_from(now.tv_nsec).unwrap_or(0);
    Duration::new(seconds, nanoseconds)
}

/// One shard's clock on this node.
#[derive(Debug, Default)]
pub(crate) struct ShardClock(Mutex<Anchor>);

#[derive(Debug, Default)]
struct Anchor {
    /// Shard time at `at`, which is time since boot. Zero until the first observation.
    time: Timestamp,
    at: Option<Duration>,
    /// The source of the time: the leader of the last entry, or this node when it last offered one.
    leader: Option<LeaderId>,
    /// The last time that was applied.
    applied: Timestamp,
    /// How long this node has served clients since then.
    served: Duration,
    /// When an idle leader logs the time next. A restarted node does not know how long it had served, but it
    /// would have applied an entry by then.
    idle_until: Timestamp,
    /// The leader id under which this node last offered a time. A term may have two successive
    /// leaders.
    offered: Option<LeaderId>,
    /// Set from offering a time until an entry of that leadership is applied. Until then, entries
    /// of earlier leaders, with unknown times, may still be pending.
    opening: bool,
    /// Set if the clock was resumed from an earlier process, and no other leader's entry was seen
    /// since.
    resumed: bool,
}

impl Anchor {
    /// Returns shard time. After a takeover or a resume, it is at most [`Self::latest`].
    fn time(&self, now: Duration) -> Timestamp {
        let time = self.unbounded_time(now);
        if self.resumed || self.opening {
            time.min(self.latest())
        } else {
            time
        }
    }

    fn latest(&self) -> Timestamp {
        let served_from = if self.resumed {
            self.applied.max(self.idle_until)
        } else {
            self.applied
        };
        served_from.plus(self.served).plus(TAKEOVER_GAP_MAX)
    }

    fn unbounded_time(&self, now: Duration) -> Timestamp {
        self.at
            .map_or(self.time, |at| self.time.plus(now.saturating_sub(at)))
    }

    fn set(&mut self, time: Timestamp, now: Duration) {
        self.time = time;
        self.at = Some(now);
    }
}

impl ShardClock {
    /// Records that an entry with this time and leader was applied. `leader` is `None` for a time
    /// loaded from the tables.
    pub(crate) fn observe(&self, applied: Timestamp, leader: Option<LeaderId>) {
        self.observe_at(applied, leader, since_boot());
    }

    /// Records that this node has served clients for a further `time`.
    pub(crate) fn count_served(&self, time: Duration) {
        let mut anchor = self.lock();
        anchor.served = anchor.served.saturating_add(time);
    }

    /// Records the time until which the log may stay without an entry although the cluster serves.
    pub(crate) fn expect_entry(&self, idle_until: Timestamp) {
        let mut anchor = self.lock();
        if !anchor.resumed || idle_until > anchor.idle_until {
            anchor.idle_until = idle_until;
        }
    }

    /// Resumes the clock of an earlier process. `applied_by` is the leader of the last entry in the
    /// tables.
    pub(crate) fn resume(&self, kept: KeptClock, applied_by: Option<LeaderId>) {
        self.resume_at(kept, applied_by, since_boot());
    }

    /// Returns the state that a later process needs to resume; `None` before the first entry.
    pub(crate) fn kept(&self) -> Option<KeptClock> {
        let anchor = self.lock();
        Some(KeptClock {
            time: anchor.time,
            at: anchor.at?,
            term: anchor.leader.map_or(0, |leader| leader.term),
            applied: anchor.applied,
            idle_until: anchor.idle_until,
        })
    }

    /// Returns shard time by this node's clock. For reads, on any replica.
    pub(crate) fn time(&self) -> Timestamp {
        self.lock().time(since_boot())
    }

    /// Returns the time for an entry that this node accepts now as leader `own`. `log_end` returns the
    /// last applied index and the last entry of the log.
    pub(crate) fn leader_time(
        &self,
        own: LeaderId,
        log_end: impl FnOnce() -> (u64, Option<LogId>),
    ) -> Timestamp {
        if self.lock().offered != Some(own) {
            self.take_over(own, log_end());
        }
        self.leader_time_at(Some(own), since_boot())
    }

    /// Discards the time served unless all entries of earlier leaders are applied. One of them may have
    /// lost that time, and set deadlines since.
    fn take_over(&self, own: LeaderId, (applied, last): (u64, Option<LogId>)) {
        // A leadership begins with an entry that has no time.
        let inherited = last.map_or(0, |last| {
            last.index.saturating_sub((last.leader_id == own).into())
        });
        if inherited > applied {
            self.lock().served = Duration::ZERO;
        }
    }

    fn observe_at(&self, applied: Timestamp, leader: Option<LeaderId>, now: Duration) {
        let mut anchor = self.lock();
        let latest = anchor.latest();
        anchor.applied = anchor.applied.max(applied);
        anchor.served = Duration::ZERO;
        if anchor.opening && anchor.offered == leader {
            // All entries of earlier leaders are applied: from here on, the clock runs freely.
            let time = anchor.unbounded_time(now).min(latest).max(applied);
            anchor.set(time, now);
            anchor.leader = leader;
            (anchor.opening, anchor.resumed) = (false, false);
            return;
        }
        anchor.opening &= leader < anchor.offered;
        // The replay at startup may begin long before the saved clock, with earlier leaders.
        let same_clock = anchor.offered == leader || (anchor.resumed && leader <= anchor.leader);
        if anchor.at.is_none() || !same_clock || applied > anchor.unbounded_time(now) {
            anchor.set(applied, now);
        }
        anchor.leader = match anchor.resumed && same_clock {
            true => anchor.leader,
            false => leader,
        };
        anchor.resumed &= same_clock;
    }

    fn resume_at(&self, kept: KeptClock, applied_by: Option<LeaderId>, now: Duration) {
        let mut anchor = self.lock();
        // The saved clock is stale if the tables have a later leader's time. A leader that was just
        // elected has not supplied a time, because its first entry is empty. If time since boot
        // went backward, the saved value is from a different clock.
        let has_later_leader = kept.leader() < applied_by && anchor.applied > kept.applied;
        if has_later_leader || kept.at > now {
            return;
        }
        if kept.time.plus(now.saturating_sub(kept.at)) > anchor.time(now) {
            anchor.set(kept.time, kept.at);
            anchor.leader = kept.leader();
            anchor.resumed = true;
            anchor.idle_until = kept.idle_until;
        }
    }

    fn leader_time_at(&self, own: Option<LeaderId>, now: Duration) -> Timestamp {
        let mut anchor = self.lock();
        if anchor.at.is_none() {
            anchor.at = Some(now);
        }
        if anchor.offered != own {
            anchor.offered = own;
            anchor.opening = true;
        }
        anchor.time(now)
    }

    fn lock(&self) -> MutexGuard<'_, Anchor> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;

    use super::*;

    const fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    const fn at(seconds: u64) -> Timestamp {
        Timestamp::from_millis(seconds * 1000)
    }

    /// Returns node 1 as the leader of this term; `None` for term 0.
    fn leader(term: u64) -> Option<LeaderId> {
        (term > 0).then(|| LeaderId::new(term, 1))
    }

    #[test]
    fn time_runs_on_between_entries_and_does_not_lose_the_time_a_commit_takes() {
        let clock = ShardClock::default();
        clock.observe_at(at(100), leader(0), seconds(5));
        let stamped = clock.leader_time_at(leader(1), seconds(7));
        assert_eq!(stamped, at(102));
        // Applied two seconds after it was stamped.
        clock.observe_at(stamped, leader(1), seconds(9));
        assert_eq!(clock.leader_time_at(leader(1), seconds(9)), at(104));
    }

    #[test]
    fn an_entry_that_is_ahead_moves_the_clock_forward() {
        let clock = ShardClock::default();
        clock.observe_at(at(100), leader(1), seconds(5));
        clock.observe_at(at(200), leader(1), seconds(6));
        assert_eq!(clock.leader_time_at(leader(1), seconds(6)), at(200));
    }

    #[test]
    fn a_follower_of_a_slow_leader_does_not_make_up_for_it_when_it_leads() {
        let clock = ShardClock::default();
        clock.observe_at(at(100), leader(1), seconds(0));
        // The leader of term 2 was down for six seconds and does not know it.
        clock.observe_at(at(101), leader(2), seconds(7));
        assert_eq!(clock.leader_time_at(leader(3), seconds(8)), at(102));
    }

    #[test]
    fn another_leader_of_the_same_term_is_another_clock() {
        let clock = ShardClock::default();
        clock.observe_at(at(100), leader(1), seconds(0));
        let own = clock.leader_time_at(leader(2), seconds(1));
        clock.observe_at(own, leader(2), seconds(1));
        // Node 2 won the same term after it, and its clock is five seconds behind.
        clock.observe_at(at(103), Some(LeaderId::new(2, 2)), seconds(8));
        assert_eq!(clock.leader_time_at(leader(3), seconds(9)), at(104));
    }

    #[test]
    fn a_takeover_adds_at_most_the_capped_gap_and_an_established_leader_adds_all() {
        let clock = ShardClock::default();
        clock.observe_at(at(100), leader(1), seconds(0));
        assert_eq!(clock.leader_time_at(leader(2), seconds(3600)), at(110));
        clock.observe_at(at(110), leader(2), seconds(3600));
        assert_eq!(clock.leader_time_at(leader(2), seconds(7200)), at(3710));
    }

    #[test]
    fn a_takeover_also_adds_the_time_served_since_the_last_entry() {
        let clock = ShardClock::default();
        clock.observe_at(at(50), leader(1), seconds(0));
        clock.count_served(seconds(50));
        clock.observe_at(at(100), leader(1), seconds(50));
        clock.count_served(seconds(200));
        assert_eq!(clock.leader_time_at(leader(2), seconds(252)), at(302));
        // It was then cut off for an hour.
        assert_eq!(clock.leader_time_at(leader(3), seconds(3850)), at(310));
        clock.observe_at(at(310), leader(3), seconds(3850));
        assert_eq!(clock.leader_time_at(leader(3), seconds(3851)), at(311));
    }

    #[test]
    fn the_time_served_counts_only_if_no_earlier_leader_has_an_unapplied_entry() {
        let offered = |term, index| {
            let clock = ShardClock::default();
            clock.observe_at(at(100), leader(1), seconds(0));
            clock.count_served(seconds(200));
            let last = LogId::new(LeaderId::new(term, 1), index);
            clock.take_over(LeaderId::new(3, 1), (7, Some(last)));
            clock.leader_time_at(leader(3), seconds(200))
        };
        assert_eq!([offered(1, 7), offered(3, 8)], [at(300); 2]);
        assert_eq!([offered(2, 8), offered(3, 9)], [at(110); 2]);
    }

    #[test]
    fn a_resumed_clock_runs_on_while_its_node_serves() {
        let clock = restarted(at(100), 1, kept(100, 5, 1), 8);
        clock.count_served(seconds(200));
        assert_eq!(clock.lock().time(seconds(208)), at(303));
    }

    #[test]
    fn a_shard_without_entries_starts_at_zero() {
        let clock = ShardClock::default();
        assert_eq!(clock.leader_time_at(leader(1), seconds(50)), at(0));
        clock.observe_at(at(0), leader(1), seconds(50));
        assert_eq!(clock.leader_time_at(leader(1), seconds(51)), at(1));
    }

    const fn kept(time_s: u64, at_s: u64, term: u64) -> KeptClock {
        KeptClock {
            time: at(time_s),
            at: seconds(at_s),
            term,
            applied: at(time_s),
            idle_until: Timestamp::ZERO,
        }
    }

    /// Simulates a restart in which the tables hold the time `tables`, from this term.
    fn restarted(tables: Timestamp, term: u64, kept: KeptClock, now_s: u64) -> ShardClock {
        let clock = ShardClock::default();
        clock.observe_at(tables, leader(0), seconds(now_s));
        clock.resume_at(kept, leader(term), seconds(now_s));
        clock
    }

    #[test]
    fn a_restart_loses_neither_the_idle_time_before_it_nor_the_time_of_the_restart() {
        let before = ShardClock::default();
        before.observe_at(at(100), leader(1), seconds(5));
        let stamped = before.leader_time_at(leader(2), seconds(7));
        before.observe_at(stamped, leader(2), seconds(8));
        // Idle for three seconds, then down for two.
        let clock = restarted(at(100), 1, before.kept().unwrap(), 13);
        // The log replays what the tables lack.
        clock.observe_at(stamped, leader(2), seconds(14));
        assert_eq!(clock.leader_time_at(leader(3), seconds(15)), at(110));
    }

    #[test]
    fn a_resumed_clock_adds_at_most_the_capped_gap() {
        let clock = restarted(at(100), 1, kept(100, 5, 1), 3605);
        assert_eq!(clock.lock().time(seconds(3605)), at(110));
        clock.observe_at(at(101), leader(1), seconds(3605));
        assert_eq!(clock.leader_time_at(leader(2), seconds(3605)), at(111));
        clock.observe_at(at(111), leader(2), seconds(3605));
        assert_eq!(clock.leader_time_at(leader(2), seconds(3606)), at(112));
    }

    #[test]
    fn a_crashed_leader_keeps_the_minutes_since_the_last_entry_of_an_idle_log() {
        let before = ShardClock::default();
        before.observe_at(at(100), leader(1), seconds(5));
        before.expect_entry(at(395));
        for (now_s, wanted_s) in [(245, 340), (3_605, 405)] {
            let clock = restarted(at(100), 1, before.kept().unwrap(), now_s);
            assert_eq!(
                clock.leader_time_at(leader(2), seconds(now_s)),
                at(wanted_s)
            );
        }
    }

    #[test]
    fn a_resumed_clock_follows_another_leader_that_is_behind() {
        let clock = restarted(at(100), 1, kept(100, 5, 1), 12);
        // The leader of term 2 has lost the time in between.
        clock.observe_at(at(101), leader(2), seconds(13));
        assert_eq!(clock.leader_time_at(leader(3), seconds(14)), at(102));
    }

    #[test]
    fn a_stale_or_foreign_saved_clock_is_ignored() {
        // The tables have the time of term 2, for which no clock was saved.
        let clock = restarted(at(101), 2, kept(100, 5, 1), 12);
        assert_eq!(clock.leader_time_at(leader(3), seconds(12)), at(101));
        // Time since boot went back.
        let clock = restarted(at(100), 1, kept(100, 50, 1), 12);
        assert_eq!(clock.leader_time_at(leader(2), seconds(12)), at(100));
        // The tables are ahead: time never goes back.
        let clock = restarted(at(200), 1, kept(100, 5, 1), 12);
        assert_eq!(clock.leader_time_at(leader(2), seconds(12)), at(200));
    }

    #[test]
    fn the_entries_of_earlier_leaders_that_a_start_replays_do_not_set_the_clock_back() {
        // The tables are as of the last flush; the clock is of term 3.
        let clock = restarted(at(50), 1, kept(100, 5, 3), 12);
        for (time_s, term) in [(60, 1), (80, 2), (100, 3)] {
            clock.observe_at(at(time_s), leader(term), seconds(13));
        }
        assert_eq!(clock.leader_time_at(leader(4), seconds(13)), at(108));
    }

    #[test]
    fn a_leader_that_has_not_replayed_its_log_yet_offers_less_and_loses_nothing() {
        let clock = restarted(at(0), 0, kept(100, 5, 2), 12);
        // It has not applied the log yet; the state machine never lets time go backward.
        assert_eq!(clock.leader_time_at(leader(3), seconds(12)), at(10));
        for (time_s, term) in [(60, 1), (100, 2)] {
            clock.observe_at(at(time_s), leader(term), seconds(12));
        }
        clock.observe_at(at(100), leader(3), seconds(13));
        assert_eq!(clock.leader_time_at(leader(3), seconds(13)), at(108));
    }

    #[test]
    fn a_leader_that_gave_no_time_yet_does_not_set_the_clock_back() {
        // The last entry in the tables is the empty one with which term 2 began.
        let clock = restarted(at(100), 2, kept(100, 5, 1), 12);
        assert_eq!(clock.leader_time_at(leader(3), seconds(12)), at(107));
    }

    #[test]
    fn a_second_restart_also_resumes_the_clock() {
        let first = restarted(at(100), 1, kept(100, 5, 1), 8);
        first.observe_at(at(101), leader(1), seconds(9));
        let clock = restarted(at(101), 1, first.kept().unwrap(), 12);
        assert_eq!(clock.leader_time_at(leader(2), seconds(12)), at(107));
    }

    #[test]
    fn a_shard_without_entries_keeps_nothing() {
        assert_eq!(ShardClock::default().kept(), None);
    }
}
