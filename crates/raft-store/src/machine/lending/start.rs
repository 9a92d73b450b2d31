//! PURE. The change from assigning shared messages to lending them, which recovery repeats.
//!
//! Shard 0 starts first, and keeps every group until all shards and nodes have joined: their
//! members have reported, and their declarations have arrived. Messages that were assigned before
//! reach the queues through the unplaced items of the outbox.

use std::collections::BTreeSet;
use std::sync::Arc;

use codec::ClientId;
use session::group::{Group, Input, MemberId, Policy, Report, Status};

use super::borrowers::HostedBorrower;
use crate::machine::groups::{QUEUE_PREFIX, group_of_queue};
use crate::machine::{Machine, SessionRecord, is_group_queue};
use crate::model::command::Effect;
use crate::model::feature::Feature;
use crate::model::ids::ShardId;
use crate::model::lending::{Joiner, LendingKey, LendingStatus};

impl Machine {
    /// Returns whether the shard has yet to start, and can.
    #[must_use]
    pub fn may_start_lending(&self) -> bool {
        let is_unpaged = |client_id| {
            self.sessions
                .get(client_id)
                .is_some_and(|it| it.is_unpaged())
        };
        if self.is_lending() || !self.has(Feature::GroupQueues) {
            return false;
        }
        if self.queue_limits().is_none() || self.unpaged.iter().any(is_unpaged) {
            return false;
        }
        // A queue without a session belongs to a declaration whose removal must finish first.
        self.queue_records().all(|(_, it)| it.session.is_some())
    }

    pub(super) fn start_lending(&mut self, shards: u16, effects: &mut Vec<Effect>) {
        self.lending.status = Some(LendingStatus {
            is_migrating: self.shard == ShardId::ZERO && self.has(Feature::KeptRoom),
            ..LendingStatus::default()
        });
        self.lending.changed.insert(LendingKey::Status);
        if !self.is_lender() {
            return;
        }
        let live = self.incarnations().filter(|(_, _, is_down)| !is_down);
        let nodes = live.map(|(node, incarnation, _)| Joiner::Node(node, incarnation));
        self.await_members(
            (0..shards)
                .map(ShardId)
                .map(Joiner::Shard)
                .chain(nodes)
                .collect(),
            effects,
        );
        for (client_id, group) in self.declared_queues() {
            // Before lending, redeclaring a group connected to its queue's session, which put a
            // message in flight. No client will acknowledge that message, so it is queued again.
            for delivery in self.take_sent(&client_id, &group, u64::MAX, effects) {
                self.reassign(&client_id, delivery);
            }
            self.lending.declared.insert(Arc::clone(&group), None);
            self.apply_to_lender(
                Input::SetPolicy(
                    group,
                    Policy {
                        is_kept: true,
                        deliveries_max: None,
                    },
                ),
                effects,
            );
        }
        effects.extend(self.lending_effect());
    }

    fn queue_records(&self) -> impl Iterator<Item = (&ClientId, &SessionRecord)> {
        let first = ClientId::new(&format!("{QUEUE_PREFIX}$share/")).ok();
        self.records_after(first.as_ref())
            .take_while(|(id, _)| is_group_queue(id))
    }

    /// Returns the queues of the declared groups in this shard.
    #[must_use]
    pub fn declared_queues(&self) -> Vec<(ClientId, Group)> {
        let declared = self
            .queue_records()
            .filter(|(id, it)| it.session.is_some() && !it.is_hidden(id));
        declared
            .filter_map(|(id, _)| Some((id.clone(), group_of_queue(id)?)))
            .collect()
    }

    /// Returns up to `max` members that have no borrower yet. O(members).
    #[must_use]
    pub fn unenrolled(&self, max: usize) -> Vec<ClientId> {
        let members = self.shared.groups().flat_map(|(_, members)| members);
        let missing =
            members.filter(|it| !self.lending.borrowers.contains_key(*it) && !is_group_queue(it));
        missing.take(max).cloned().collect()
    }

    /// Returns whether messages that have left their members may have yet to be passed on.
    #[must_use]
    pub fn has_unplaced_jobs(&self) -> bool {
        self.next_to_requeue().is_some() || !self.ended_queues.is_empty()
    }

    /// Returns the number of messages in the queues of all groups. O(groups).
    #[must_use]
    pub fn queued_for_groups(&self) -> u64 {
        let queues = self.lending.queues.values();
        let records = queues.filter_map(|it| self.sessions.get(&it.client_id));
        records.map(|it| it.queue_len()).sum()
    }

    /// Returns the shards and nodes that have not joined.
    pub fn awaited(&self) -> impl Iterator<Item = Joiner> {
        self.lending
            .status
            .iter()
            .flat_map(|it| &it.awaited)
            .copied()
    }

    pub(super) fn awaits_members(&self) -> bool {
        self.awaited().next().is_some()
    }

    fn await_members(&mut self, awaited: BTreeSet<Joiner>, effects: &mut Vec<Effect>) {
        let keeps_all = !awaited.is_empty();
        if let Some(status) = &mut self.lending.status {
            status.awaited = awaited;
            self.lending.changed.insert(LendingKey::Status);
        }
        self.apply_to_lender(Input::KeepAll(keeps_all), effects);
        if self.is_migrating_groups() && !self.awaited().any(|it| matches!(it, Joiner::Shard(_))) {
            self.finish_migration();
        }
    }

    pub(super) fn stop_awaiting(
        &mut self,
        has_joined: impl Fn(&Joiner) -> bool,
        effects: &mut Vec<Effect>,
    ) {
        if self.awaited().any(|it| has_joined(&it)) {
            self.await_members(
                self.awaited().filter(|it| !has_joined(it)).collect(),
                effects,
            );
        }
    }

    pub(super) fn stop_awaiting_ended_nodes(&mut self, effects: &mut Vec<Effect>) {
        let is_ended = |it: &Joiner| match *it {
            Joiner::Node(node, incarnation) => self.is_incarnation_over(node, incarnation),
            Joiner::Shard(_) => false,
        };
        let ended = Vec::from_iter(self.awaited().filter(is_ended));
        self.stop_awaiting(|it| ended.contains(it), effects);
    }

    /// Recovery: shards may disagree about any loan. Every job therefore returns to its group, the
    /// copies of sessions are discarded, and all members join again.
    pub(in crate::machine) fn forget_loans(
        &mut self,
        others: &[ShardId],
        effects: &mut Vec<Effect>,
    ) {
        if !self.is_lending() {
            return;
        }
        self.forget_reports(u64::MAX);
        self.lending.status = Some(LendingStatus {
            is_migrating: self.is_migrating_groups(),
            ..LendingStatus::default()
        });
        self.lending.changed.insert(LendingKey::Status);
        for (client_id, HostedBorrower { borrower, .. }) in
            std::mem::take(&mut self.lending.borrowers)
        {
            let mut outputs = Vec::new();
            if let Some(session) = self
                .sessions
                .get_mut(&client_id)
                .and_then(|it| it.session.as_mut())
            {
                for position in borrower.state().loans.keys() {
                    session.purge_in_flight(*position, &mut outputs);
                }
            }
            self.process_outputs(&client_id, &mut outputs, effects);
            self.lending.changed.insert(LendingKey::Borrower(client_id));
        }
        if !self.is_lender() {
            return;
        }
        self.await_members(
            others
                .iter()
                .copied()
                .chain([self.shard])
                .map(Joiner::Shard)
                .collect(),
            effects,
        );
        let members = self.lending.lender.members_from(MemberId::first_of(0));
        for (member, generation) in Vec::from_iter(members.map(|(id, it, _)| (id, it.generation))) {
            // A new generation that has accepted nothing returns every loan without a failure.
            let unseen = Report {
                generation: generation.wrapping_add(1),
                seen: 0,
                limit: 0,
                status: Status::Ended,
                grants: None,
                outcomes: Vec::new(),
            };
            self.apply_to_lender(Input::Report(member, unseen), effects);
            self.lending.connections.remove(member);
        }
    }
}
