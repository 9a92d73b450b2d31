//! The migration to lending merges the queues of a group's members into one. This module finds a
//! group whose backlog could exceed the limits of that queue.

use std::collections::BTreeMap;

use codec::TopicFilter;
use raft_store::{Machine, ShardId, Shards, is_group_queue};

/// When several queues are merged, the new limits must be this many times their backlog.
const HEADROOM_FACTOR: u64 = 10;

/// What a group has before its migration, and the limits of the queue that it gets.
#[derive(Clone, Copy, Debug, Default)]
struct Backlog {
    /// The number of persistent members, plus one if the group is declared.
    queues: usize,
    messages: u64,
    bytes: u64,
    messages_max: u64,
    bytes_max: u64,
}

impl Backlog {
    /// Returns whether the backlog exceeds its new limits, or leaves too little headroom.
    fn needs_capacity(self) -> bool {
        let factor = if self.queues > 1 { HEADROOM_FACTOR } else { 1 };
        self.messages.saturating_mul(factor) > self.messages_max
            || self.bytes.saturating_mul(factor) > self.bytes_max
    }
}

/// Returns a group that must keep the combined capacity of its members. A member's whole queue
/// counts for each of its groups, because attributing the messages would require reading them.
/// O(members + outbox items).
pub(super) fn group_short_of_capacity(shards: &Shards) -> Option<TopicFilter> {
    let limits = shards
        .shard(ShardId::ZERO)?
        .with_machine(Machine::queue_limits)?;
    let empty = Backlog {
        messages_max: limits.messages_max.into(),
        bytes_max: limits.bytes_max.min(limits.disk_limit(0, 0)),
        ..Backlog::default()
    };
    let mut groups = BTreeMap::new();
    for shard in shards.iter() {
        shard.with_machine(|machine| add_shard(machine, &mut groups, empty));
    }
    let (group, _) = groups.into_iter().find(|(_, it)| it.needs_capacity())?;
    Some(group)
}

fn add_shard(machine: &Machine, groups: &mut BTreeMap<TopicFilter, Backlog>, empty: Backlog) {
    for group in machine.shared_groups() {
        let backlog = groups.entry(group.filter).or_insert(empty);
        for member in group.members {
            backlog.queues += 1;
            backlog.messages += member.queued + member.in_flight;
            backlog.bytes += member.queued_bytes;
            if is_group_queue(&member.client_id)
                && let Some(declared) = machine.group_queue_limits(&member.client_id)
            {
                backlog.messages_max = backlog.messages_max.min(declared.queue_messages_max.into());
                backlog.bytes_max = backlog.bytes_max.min(declared.queue_bytes_max);
            }
        }
    }
    for target in machine.outbox_targets() {
        for item in machine.shared_items(target, usize::MAX) {
            let backlog = groups
                .entry(TopicFilter::clone(&item.filter))
                .or_insert(empty);
            backlog.messages += 1;
            backlog.bytes += u64::from(item.size_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_backlog_that_is_near_its_limits_needs_capacity() {
        for (queues, messages, bytes, expected) in [
            (3, 100, 500, false),
            (3, 101, 500, true),
            (3, 100, 501, true),
            (1, 1_000, 5_000, false),
            (1, 1_001, 5_000, true),
        ] {
            let backlog = Backlog {
                queues,
                messages,
                bytes,
                messages_max: 1_000,
                bytes_max: 5_000,
            };
            assert_eq!(backlog.needs_capacity(), expected, "{backlog:?}");
        }
    }
}
