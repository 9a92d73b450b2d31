//! Takes a message for a shared subscription from this node's lane in an outbox.
//!
//! At QoS 2, the node claims the item before it offers the message, so that no other member can get
//! it. At QoS 1, it claims the item only when a member has acknowledged it, so that the message
//! survives the failure of both.

use std::sync::{Arc, Weak};

use codec::Qos;
use raft_store::{Command, OutboxTarget, Response, ShardId, is_group_queue};

use super::SharedMessage;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::shared_choice::GroupTarget;
use crate::delivery::waiter::CommandWaiter;

/// An item that is still in the outbox.
#[derive(Debug)]
pub(super) struct Unclaimed {
    local: Weak<LocalIncarnation>,
    shard: ShardId,
    target: OutboxTarget,
    number: u64,
}

impl Unclaimed {
    /// Removes the item, because the message is settled.
    pub(super) fn remove(self) {
        let (target, number) = (self.target, self.number);
        self.propose(&Command::Claim { target, number });
    }

    /// Returns the item to the leader, which places it again.
    pub(super) fn refuse(self) {
        self.propose(&Command::Taken {
            target: self.target,
            upto: 0,
            refused: vec![self.number],
        });
    }

    fn propose(&self, command: &Command) {
        if let Some(local) = self.local.upgrade() {
            local.propose(self.shard, command, CommandWaiter::None);
        }
    }
}

/// A QoS 2 message whose claim has been proposed.
#[derive(Debug)]
pub(crate) struct Claimed {
    local: Weak<LocalIncarnation>,
    shared: SharedMessage,
}

impl Claimed {
    /// Takes an item from the shard, and delivers its message to a member.
    pub(crate) fn claim(
        local: &Arc<LocalIncarnation>,
        shard: ShardId,
        target: OutboxTarget,
        number: u64,
        mut shared: SharedMessage,
    ) {
        let weak = Arc::downgrade(local);
        if shared.message.qos == Qos::AtLeastOnce {
            shared.unclaimed = Some(Unclaimed {
                local: weak,
                shard,
                target,
                number,
            });
            return local.share_again(shared);
        }
        let claimed = Self {
            local: weak,
            shared,
        };
        let command = Command::Claim { target, number };
        local.propose(shard, &command, CommandWaiter::Claim(Box::new(claimed)));
    }

    /// Handles the shard's response, and delivers the message to a member if the claim succeeded.
    pub(crate) fn answered(self, response: &Response) {
        if let (Response::Claimed { claimed: true }, Some(local)) = (response, self.local.upgrade())
        {
            let target = local.first_target_of_claimed(&self.shared);
            local.share(self.shared, target);
        }
    }
}

impl LocalIncarnation {
    /// Prefers this node, which the publisher's node has chosen, unless the message has waited in the
    /// queue of a declared group.
    fn first_target_of_claimed(&self, shared: &SharedMessage) -> Option<GroupTarget> {
        let here = GroupTarget::Node(self.id.node);
        let members = self.routes.group_members(&shared.filter);
        if members
            .by_node
            .iter()
            .any(|(node, _)| *node == self.id.node)
            && !is_group_queue(&shared.publisher)
        {
            return self.balanced(shared, Some(here));
        }
        self.least_loaded_node(shared).or(Some(here))
    }
}
