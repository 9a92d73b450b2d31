//! Watches the members of shared subscriptions on this node. One that is behind is asked to return
//! the messages that it has not sent, and one that stays stalled is disconnected, which frees them all.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_store::{CloseReason, ConnectionId};
use router::Strategy;

use super::STALLED_AFTER;
use crate::api::UnknownFields;
use crate::api::groups::{GroupMember, MemberState};
use crate::base::ticks;
use crate::cluster::broker::Broker;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::mailbox::Mail;
use crate::delivery::registry::LocalMember;
use crate::metrics::count;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A member of a round-robin group is behind if it needs more than this many checks for its messages.
const BEHIND_CHECKS: u64 = 3;
/// The most memberships that a node reports.
const REPORTED_MAX: usize = 1_000;

/// The acknowledgements of a member at the last check, and since when it has owed the next.
#[derive(Clone, Copy)]
struct Progress {
    acknowledged: u64,
    since: Instant,
    backoff: Backoff,
}

/// Spaces out the returns of a stalled member to other nodes. Each is exposed to the failure of the
/// holder, and achieves nothing while the other members are stalled too.
#[derive(Clone, Copy, Default)]
struct Backoff {
    /// The number of members in the member's groups.
    members: u64,
    /// The checks since the stall began or that number changed.
    checks: u32,
}

impl Backoff {
    /// Returns whether a return is due at this check. The intervals double.
    fn check(&mut self, is_stalled: bool, members: u64) -> bool {
        if !is_stalled || members != self.members {
            *self = Self { members, checks: 0 };
        }
        self.checks = self.checks.saturating_add(is_stalled.into());
        self.checks.is_power_of_two()
    }
}

/// Checks the local members until the node stops.
pub(crate) async fn watch(broker: Arc<Broker>) {
    let mut known: BTreeMap<ConnectionId, Progress> = BTreeMap::new();
    loop {
        ticks::pause(CHECK_INTERVAL).await;
        let before = std::mem::take(&mut known);
        let mut reported = Vec::new();
        // Without a lease, acknowledgements may wait unread.
        if let Some(local) = broker.serving() {
            for member in local.registry.shared_members() {
                let progress = check(&broker, &local, &member, before.get(&member.connection));
                known.insert(member.connection, progress);
                reported.extend(describe(&broker, &member));
            }
        }
        reported.sort_by_key(|member| member.state != MemberState::Stalled);
        count::groups::stalled_members(
            reported.partition_point(|it| it.state == MemberState::Stalled),
        );
        reported.truncate(REPORTED_MAX);
        *broker.groups.members.lock() = reported;
    }
}

fn check(
    broker: &Broker,
    local: &LocalIncarnation,
    member: &LocalMember,
    before: Option<&Progress>,
) -> Progress {
    let load = &member.mailbox.member;
    let (acknowledged, owes) = load.progress();
    let waiting = before.filter(|before| owes && before.acknowledged == acknowledged);
    let since = waiting.map_or_else(Instant::now, |before| before.since);
    let (client_id, is_stalled) = (member.client_id.as_str(), since.elapsed() >= STALLED_AFTER);
    if is_stalled && !load.is_stalled() {
        tracing::warn!(
            client_id,
            "a member of a shared subscription has stopped acknowledging"
        );
    }
    if is_stalled != load.is_stalled() {
        load.set_stalled(is_stalled);
        member.mailbox.announce();
    }
    let size = |group: &Arc<codec::TopicFilter>| {
        let members = local.routes.group_members(group);
        members.persistent.saturating_add(members.on_live_plane())
    };
    let has_others = |group: &Arc<codec::TopicFilter>| size(group) > 1;
    let mut backoff = before.map(|before| before.backoff).unwrap_or_default();
    load.set_remote_return_due(backoff.check(is_stalled, member.groups.iter().map(size).sum()));
    let is_round_robin = || {
        member
            .groups
            .iter()
            .all(|it| local.routes.strategies.of(it) == Strategy::Turns)
    };
    let rate = before.map(|before| acknowledged.wrapping_sub(before.acknowledged));
    let is_behind =
        owes && rate.is_some_and(|rate| load.unsettled() > rate.saturating_mul(BEHIND_CHECKS));
    let timeout = broker.config.mqtt.shared_ack_timeout;
    if !timeout.is_zero() && since.elapsed() >= timeout && member.groups.iter().any(has_others) {
        tracing::warn!(
            client_id,
            "disconnecting a member that has exceeded mqtt.shared_ack_timeout"
        );
        member.mailbox.push(Mail::Close(CloseReason::QueueFull));
    } else if is_behind && (is_stalled || is_round_robin()) && member.groups.iter().all(has_others)
    {
        member.mailbox.request_return();
    }
    Progress {
        acknowledged,
        since,
        backoff,
    }
}

fn describe(broker: &Broker, member: &LocalMember) -> impl Iterator<Item = GroupMember> {
    let load = &member.mailbox.member;
    let groups = member
        .groups
        .iter()
        .filter(|_| !member.is_hosted || load.is_stalled());
    groups.map(|group| GroupMember {
        group: group.as_str().to_owned(),
        client_id: member.client_id.as_str().to_owned(),
        state: if load.is_stalled() {
            MemberState::Stalled
        } else {
            MemberState::Connected
        },
        node: Some(broker.node.0),
        is_persistent: member.is_hosted,
        messages: load.unsettled(),
        other: UnknownFields::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_become_rarer_until_the_stall_ends_or_the_group_changes() {
        let mut backoff = Backoff::default();
        let mut due = |is_stalled, members| {
            Vec::from_iter((1..=20).filter(|_| backoff.check(is_stalled, members)))
        };
        assert_eq!(due(true, 2), [1, 2, 4, 8, 16]);
        assert_eq!(due(true, 2), [12]);
        assert_eq!(due(true, 3), [1, 2, 4, 8, 16]);
        assert!(due(false, 3).is_empty());
        assert_eq!(due(true, 3), [1, 2, 4, 8, 16]);
    }
}
