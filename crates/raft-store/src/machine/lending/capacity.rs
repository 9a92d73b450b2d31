//! PURE. The capacity of a migrated group. Each of its persistent members had a queue with its own
//! limits, so the group keeps the sum of those limits until its queue has drained.

use codec::ClientId;
use session::group::Group;

use crate::machine::Machine;
use crate::model::state::StateKey;

impl Machine {
    /// Returns whether backlogs are moving to their groups, whose limits are not known until the
    /// end.
    pub(super) fn is_migrating_groups(&self) -> bool {
        self.lending
            .status
            .as_ref()
            .is_some_and(|it| it.is_migrating)
    }

    /// Ends the migration, and gives each group the capacity of its members. O(members).
    pub(super) fn finish_migration(&mut self) {
        if let Some(status) = &mut self.lending.status {
            status.is_migrating = false;
        }
        let capacities = self.lending.queues.iter().filter_map(|(group, queue)| {
            let extra_queues = self.extra_queues_for(group, &queue.client_id)?;
            Some((queue.client_id.clone(), extra_queues))
        });
        for (client_id, extra_queues) in Vec::from_iter(capacities) {
            self.set_extra_queues(&client_id, extra_queues);
        }
    }

    /// Returns how many additional queues' worth of capacity a migrated group gets: one for each
    /// queue that it has lost, or more if its backlog needs that. The backlog can exceed the old
    /// limits, because messages on their way to a member were in no queue.
    fn extra_queues_for(&self, group: &Group, client_id: &ClientId) -> Option<u32> {
        let record = self.sessions.get(client_id)?;
        let logged = self.queue_limits()?;
        let members = self.lending.lender.members_of(group);
        let mut had = u64::try_from(members.filter(|(id, ..)| id.is_hosted).count()).ok()?;
        if !self.lending.declared.contains_key(group) {
            had = had.saturating_sub(1);
        }
        let (messages_max, bytes_max) = record.room(self.group_queue_limits(client_id)?, logged);
        let excess_messages = record.counted_len().saturating_sub(messages_max.into());
        let excess_bytes = record.queue_bytes().saturating_sub(bytes_max);
        let for_messages = excess_messages.div_ceil(logged.messages_max.max(1).into());
        let for_bytes = excess_bytes.div_ceil(logged.bytes_max.max(1));
        Some(
            had.max(for_messages)
                .max(for_bytes)
                .try_into()
                .unwrap_or(u32::MAX),
        )
    }

    pub(super) fn set_extra_queues(&mut self, client_id: &ClientId, extra_queues: u32) {
        if let Some(record) = self.sessions.get_mut(client_id)
            && record.extra_queues != extra_queues
        {
            record.extra_queues = extra_queues;
            self.changes.insert(StateKey::Session(client_id.clone()));
        }
    }
}
