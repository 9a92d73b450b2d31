//! PURE. Returns the QoS 1 jobs of a hosted session to their groups, once its leader has found that
//! their grace has ended. A job at QoS 2 stays with the session [MQTT-4.8.2-4].

use std::collections::{BTreeMap, BTreeSet};

use codec::{ClientId, Qos};
use session::Resend;
use session::group::{Group, Outcome};

use crate::machine::Machine;
use crate::model::command::Effect;
use crate::model::feature::Feature;
use crate::model::ids::Epoch;

/// A hosted member that has unacknowledged jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberWithLoans {
    /// Its client.
    pub client_id: ClientId,
    /// The epoch of its last connection.
    pub epoch: Epoch,
    /// Whether that connection is open.
    pub is_connected: bool,
    /// The position of its oldest loan, or 0 if its jobs predate the queues of groups.
    pub oldest: u64,
}

impl Machine {
    /// Returns the members of this shard that may have jobs to return. O(members).
    #[must_use]
    pub fn hosted_members_with_loans(&self) -> Vec<MemberWithLoans> {
        let members_with_loans = self
            .lending
            .borrowers
            .iter()
            .filter_map(|(client_id, hosted)| {
                let record = self.sessions.get(client_id)?;
                let is_connected = record.holder.is_some();
                let oldest = match hosted.borrower.state().loans.keys().next() {
                    Some(position) => *position,
                    None if !is_connected && record.session.as_ref()?.inflight_len() > 0 => 0,
                    None => return None,
                };
                Some(MemberWithLoans {
                    client_id: client_id.clone(),
                    epoch: record.epoch,
                    is_connected,
                    oldest,
                })
            });
        members_with_loans.collect()
    }

    /// Returns the groups for which `Return` would change a session. O(in flight).
    #[must_use]
    pub fn returnable_groups(&self, client_id: &ClientId) -> BTreeSet<Group> {
        let jobs = self.returnable_jobs(client_id);
        if self
            .sessions
            .get(client_id)
            .is_none_or(|it| it.holder.is_none())
        {
            return jobs.into_values().collect();
        }
        // Only the oldest loan is known to have outlasted the grace.
        let oldest = self
            .oldest_loan_to_mark(client_id)
            .and_then(|position| jobs.get(&position));
        oldest.into_iter().cloned().collect()
    }

    /// Returns the position of a session's oldest loan, unless that is overdue already.
    fn oldest_loan_to_mark(&self, client_id: &ClientId) -> Option<u64> {
        let hosted = self.lending.borrowers.get(client_id)?;
        let oldest = *hosted.borrower.state().loans.keys().next()?;
        if !self.has(Feature::JobRules) || hosted.state.overdue == Some(oldest) {
            return None;
        }
        Some(oldest)
    }

    /// Returns the group of each QoS 1 job that a session has in flight, by position.
    fn returnable_jobs(&self, client_id: &ClientId) -> BTreeMap<u64, Group> {
        let mut jobs = BTreeMap::new();
        for resend in self
            .session(client_id)
            .into_iter()
            .flat_map(session::Session::resume)
        {
            if let Resend::Publish {
                position, delivery, ..
            } = resend
                && delivery.qos == Qos::AtLeastOnce
                && let Some(group) = delivery.share
            {
                jobs.insert(position, group);
            }
        }
        jobs
    }

    /// Applies `Return`. An offline session gives up its QoS 1 jobs of a group now. A connected one
    /// may still acknowledge them, so its oldest loan is only marked as overdue.
    pub(super) fn return_jobs(
        &mut self,
        client_id: &ClientId,
        epoch: Epoch,
        group: &Group,
        effects: &mut Vec<Effect>,
    ) {
        let Some(record) = self.sessions.get(client_id).filter(|it| it.epoch == epoch) else {
            return;
        };
        if record.connections().next().is_none() {
            for delivery in self.take_sent(client_id, group, self.budget.allowance(), effects) {
                self.reassign(client_id, delivery);
            }
        } else if let Some(oldest) = self.oldest_loan_to_mark(client_id)
            && let Some(hosted) = self.lending.borrowers.get_mut(client_id)
        {
            hosted.state.overdue = Some(oldest);
            self.touch(client_id);
        }
    }

    /// Runs before a new connection resumes the session. If the session still has an overdue job,
    /// all its QoS 1 jobs of that group return, so that they keep their order.
    pub(in crate::machine) fn return_overdue_jobs(
        &mut self,
        client_id: &ClientId,
        effects: &mut Vec<Effect>,
    ) {
        let Some(overdue) = self
            .lending
            .borrowers
            .get_mut(client_id)
            .and_then(|it| it.state.overdue.take())
        else {
            return;
        };
        let jobs = self.returnable_jobs(client_id);
        let mut outputs = Vec::new();
        for (position, group) in &jobs {
            // A group that the session has left may have no other member, and would end with the jobs.
            if jobs.get(&overdue) == Some(group)
                && self.granted(client_id, group).is_some()
                && self.return_loan(client_id, *position, Outcome::Failed)
                && let Some(session) = self
                    .sessions
                    .get_mut(client_id)
                    .and_then(|it| it.session.as_mut())
            {
                session.purge_in_flight(*position, &mut outputs);
            }
        }
        self.process_outputs(client_id, &mut outputs, effects);
    }
}
