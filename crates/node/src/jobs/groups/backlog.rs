//! The backlog of each shared subscription, from this node's replicas.

use raft_store::{LentGroup, LentMember, Machine, ShardId};
use session::SessionLimits;
use session::group::Status;

use crate::api::UnknownFields;
use crate::api::groups::{Group, GroupLimits, GroupMember, MemberState};
use crate::jobs::Jobs;

/// Returns the groups in the order of their filters. A description copies the filter for each
/// member, so it is made only when the caller asks for the next group.
pub(crate) fn stored(jobs: &Jobs) -> impl Iterator<Item = Group> {
    let zero = jobs.cluster.shards.shard(ShardId::ZERO);
    let groups = zero.map(|zero| zero.with_machine(Machine::lent_groups));
    groups.into_iter().flatten().map(|it| describe(jobs, it))
}

fn describe(jobs: &Jobs, group: LentGroup) -> Group {
    let member = |it: LentMember| {
        let shard = jobs
            .cluster
            .shards
            .shard(jobs.cluster.shard_of(&it.client_id));
        let view = shard
            .and_then(|shard| shard.with_machine(|machine| machine.session_view(&it.client_id)));
        GroupMember {
            group: group.filter.as_str().to_owned(),
            client_id: it.client_id.as_str().to_owned(),
            state: match it.status {
                Status::Connected => MemberState::Connected,
                Status::Stalled => MemberState::Stalled,
                Status::Offline | Status::Ended => MemberState::Offline,
            },
            node: it
                .node
                .or_else(|| Some(view.as_ref()?.holder?.node))
                .map(|node| node.0),
            is_persistent: view.is_some_and(|view| view.stored.is_some()),
            messages: it.loans.try_into().unwrap_or(u64::MAX),
            other: UnknownFields::new(),
        }
    };
    Group {
        filter: group.filter.as_str().to_owned(),
        declared: group.declared.map(limits_of),
        messages: group.messages,
        enqueued: None,
        oldest_age_s: group
            .oldest_body
            .map(|body| jobs.ages.age_s(ShardId::ZERO, body)),
        members: group.members.into_iter().map(member).collect(),
        members_connected: 0,
        dead_letter_topic: group
            .dead_letters
            .as_ref()
            .map(|(topic, _)| topic.as_str().to_owned()),
        max_deliveries: group.dead_letters.map(|(_, max)| max.get()),
    }
}

fn limits_of(limits: SessionLimits) -> GroupLimits {
    GroupLimits {
        max_messages: match limits.queue_messages_max {
            u32::MAX => None,
            max => Some(max),
        },
        max_bytes: match limits.queue_bytes_max {
            u64::MAX => None,
            max => Some(max),
        },
    }
}
