//! PURE. Passes reports to the lender: from a connection, and from a session of any shard.

use std::collections::{BTreeMap, BTreeSet};

use session::group::{Input, MemberId, Report};

use crate::machine::Machine;
use crate::model::command::{Effect, Refusal, Response};
use crate::model::ids::{Holder, Incarnation, NodeId, ShardId};
use crate::model::lending::LendingKey;

/// The members that borrow in a connection.
#[derive(Debug, Default)]
pub(super) struct Connections {
    holders: BTreeMap<MemberId, Holder>,
    /// Derived from `holders`.
    by_incarnation: BTreeMap<(NodeId, Incarnation), BTreeSet<MemberId>>,
}

impl Connections {
    pub(super) fn holder(&self, member: MemberId) -> Option<Holder> {
        self.holders.get(&member).copied()
    }

    pub(super) fn members(&self) -> impl Iterator<Item = MemberId> {
        self.holders.keys().copied()
    }

    pub(super) fn insert(&mut self, member: MemberId, holder: Holder) {
        self.remove(member);
        self.holders.insert(member, holder);
        self.by_incarnation
            .entry((holder.node, holder.incarnation))
            .or_default()
            .insert(member);
    }

    pub(super) fn remove(&mut self, member: MemberId) {
        let Some(of) = self
            .holders
            .remove(&member)
            .map(|it| (it.node, it.incarnation))
        else {
            return;
        };
        if let Some(members) = self.by_incarnation.get_mut(&of)
            && members.remove(&member)
            && members.is_empty()
        {
            self.by_incarnation.remove(&of);
        }
    }
}

impl Machine {
    pub(super) fn on_connection_report(
        &mut self,
        holder: Holder,
        member: MemberId,
        report: Report,
        effects: &mut Vec<Effect>,
    ) {
        if member.is_hosted {
            return;
        }
        if report.grants.is_some() {
            self.lending.connections.insert(member, holder);
        }
        self.apply_to_lender(Input::Report(member, report), effects);
        if self.lending.lender.member(member).is_none() {
            self.lending.connections.remove(member);
        }
    }

    /// Returns a member whose connection has ended with its node.
    pub(super) fn lost_member(&self) -> Option<MemberId> {
        let mut all = self.lending.connections.by_incarnation.iter();
        let (_, members) = all.find(|((node, of), _)| self.is_incarnation_over(*node, *of))?;
        members.first().copied()
    }

    /// Fails the loans of a member whose node is down. Returns the units of work.
    pub(super) fn end_lost_member(&mut self, member: MemberId, effects: &mut Vec<Effect>) -> u64 {
        let loans = self
            .lending
            .lender
            .members_from(member)
            .next()
            .map_or(0, |(.., loans)| loans);
        self.apply_to_lender(Input::Lost(member), effects);
        self.lending.connections.remove(member);
        u64::try_from(loans).unwrap_or(u64::MAX).saturating_add(1)
    }

    /// Passes the report of a hosted session to the lender, or keeps it until shard 0 has taken it.
    pub(super) fn pass_report(
        &mut self,
        member: MemberId,
        report: Report,
        effects: &mut Vec<Effect>,
    ) {
        if self.is_lender() {
            self.apply_to_lender(Input::Report(member, report), effects);
        } else if let Some(status) = &mut self.lending.status {
            status.last_report = status.last_report.saturating_add(1);
            self.lending
                .reports
                .insert(status.last_report, (member, report));
            self.lending
                .changed
                .extend([LendingKey::Status, LendingKey::Report(status.last_report)]);
        }
    }

    /// Takes the reports of another shard, each once and in order.
    pub(super) fn take_reports(
        &mut self,
        source: ShardId,
        first: u64,
        reports: Vec<(MemberId, Report)>,
        effects: &mut Vec<Effect>,
    ) -> Response {
        let mut upto = self.reports_taken(source);
        if first > upto.saturating_add(1) {
            return Response::Refused(Refusal::Malformed);
        }
        for (number, (member, report)) in (first..u64::MAX).zip(reports) {
            if number > upto {
                upto = number;
                self.apply_to_lender(Input::Report(member, report), effects);
            }
        }
        if let Some(status) = &mut self.lending.status {
            status.taken.insert(source, upto);
            self.lending.changed.insert(LendingKey::Status);
        }
        Response::Done
    }

    pub(super) fn forget_reports(&mut self, upto: u64) {
        for (number, _) in self.lending.reports.extract_if(..=upto, |_, _| true) {
            if number > self.lending.saved_report {
                self.lending.changed.remove(&LendingKey::Report(number));
            } else {
                self.lending.changed.insert(LendingKey::Report(number));
            }
        }
    }
}
