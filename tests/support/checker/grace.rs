//! The earliest time at which the broker may have started `mqtt.shared_grace` for a session.
//!
//! The grace period starts when a connection first ends with a job, and a reconnect does not start it
//! again. A client cannot see which jobs the broker still counts as open, so this module assumes the
//! earliest start that the client's packets allow.

use std::collections::BTreeMap;
use std::time::Duration;

use codec::PacketId;

use super::Story;

/// The default `mqtt.shared_grace`, less a second by which a client may read a packet late.
const SHARED_GRACE: Duration = Duration::from_secs(4);

/// The messages of shared subscriptions that the broker may still count as open for one session.
#[derive(Debug, Default)]
pub(super) struct OpenJobs {
    jobs: BTreeMap<PacketId, Job>,
    /// When the grace period may have started for a job that the client has not read yet.
    unread_since: Option<Duration>,
}

#[derive(Debug)]
struct Job {
    /// The last connection that brought the PUBLISH or carried its acknowledgement.
    connection: usize,
    grace_started: Option<Duration>,
    /// When the client sent PUBACK or PUBREC, which may not have arrived.
    acknowledged: Option<Duration>,
}

impl OpenJobs {
    /// Records a job that the broker has sent without DUP.
    pub(super) fn on_sent(&mut self, id: PacketId, connection: usize) {
        self.insert(id, connection, None);
    }

    /// Records a job that the broker has sent with DUP.
    pub(super) fn on_resent(&mut self, id: PacketId, connection: usize) {
        let grace_started = match self.jobs.get(&id) {
            Some(known) => known.grace_started,
            None => self.unread_since,
        };
        self.insert(id, connection, grace_started);
    }

    fn insert(&mut self, id: PacketId, connection: usize, grace_started: Option<Duration>) {
        let job = Job {
            connection,
            grace_started,
            acknowledged: None,
        };
        self.jobs.insert(id, job);
    }

    /// Records that a packet ID now belongs to a message that is no job.
    pub(super) fn forget(&mut self, id: PacketId) {
        self.jobs.remove(&id);
    }

    pub(super) fn contains(&self, id: PacketId) -> bool {
        self.jobs.contains_key(&id)
    }

    /// Returns whether the session has already resumed with a job that may still be open.
    pub(super) fn has_resumed_job(&self) -> bool {
        self.jobs.values().any(|job| job.grace_started.is_some())
    }

    pub(super) fn on_acknowledged(&mut self, id: PacketId, connection: usize, at: Duration) {
        if let Some(job) = self.jobs.get_mut(&id) {
            job.connection = connection;
            job.acknowledged.get_or_insert(at);
        }
    }

    /// Records the first new message of a connection. A job that was neither resent nor acknowledged
    /// on this connection is no longer open.
    pub(super) fn on_resends_ended(&mut self, connection: usize) {
        self.jobs.retain(|_, job| job.connection == connection);
        self.unread_since = None;
    }

    /// Records a resumption at `now`, and returns whether the grace period may have ended by then.
    /// The client last received a packet at `last_served`, and an acknowledgement has certainly
    /// arrived after `slack`.
    pub(super) fn on_resumed(
        &mut self,
        last_served: Duration,
        now: Duration,
        slack: Duration,
    ) -> bool {
        self.jobs
            .retain(|_, job| job.acknowledged.is_none_or(|at| at + slack >= last_served));
        self.unread_since.get_or_insert(last_served);
        let mut earliest = last_served;
        for job in self.jobs.values_mut() {
            earliest = earliest.min(*job.grace_started.get_or_insert(last_served));
        }
        now >= earliest + SHARED_GRACE
    }
}

/// Returns whether another session has ever subscribed to a group of this one.
pub(super) fn has_other_member(story: &Story<'_>, session: usize) -> bool {
    let filters = story.sessions[session].filters.values();
    filters.filter(|it| it.is_shared()).any(|group| {
        let sessions = story.sessions.iter();
        let members = sessions.filter(|it| it.filters.contains_key(group.text.as_str()));
        members.count() > 1
    })
}

/// Returns whether the client's attempt before this connection got no CONNACK. Such an attempt may
/// still have resumed the session.
pub(super) fn follows_failed_attempt(story: &Story<'_>, connection: usize) -> bool {
    let attempts = &story.clients[story.connections[connection].client];
    let previous = attempts.iter().rfind(|it| **it < connection);
    previous.is_some_and(|it| story.connections[*it].connack.is_none())
}
