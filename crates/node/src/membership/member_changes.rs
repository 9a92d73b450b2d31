//! Operator requests to add and remove cluster members.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_store::{Member, MemberTable, NodeId, Refusal, Response, SERVING_VERSION_MIN, ShardId};
use tokio::time::{sleep, timeout};

use crate::cluster::change_error::ChangeError;
use crate::config::Peer;
use crate::membership::members::set_members;
use crate::membership::{Membership, upgrade};

/// Maximum cluster size. Every node stores every shard and votes in it.
const MEMBERS_MAX: usize = 7;
/// Timeout of a membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);

type Members = BTreeMap<NodeId, Member>;

impl Membership {
    /// Adds nodes, or changes the addresses of existing ones. A new node becomes a full member once
    /// it has been started and has received all data.
    ///
    /// # Errors
    /// The change is invalid, or was not confirmed in time and may still take effect.
    pub(crate) async fn add_members(&self, added: &[Peer]) -> Result<(), ChangeError> {
        self.change_members(|table| self.with_added(table, added))
            .await
    }

    /// Removes a node: it is drained, and then removed from every shard.
    ///
    /// # Errors
    /// The change is invalid, or was not confirmed in time and may still take effect.
    pub(crate) async fn remove_member(&self, node: NodeId) -> Result<(), ChangeError> {
        self.change_members(|table| self.with_removed(table, node))
            .await
    }

    async fn change_members(
        &self,
        change: impl Fn(&MemberTable) -> Result<Members, ChangeError>,
    ) -> Result<(), ChangeError> {
        let changed = async {
            loop {
                let table = self.cluster.members();
                let next = change(&table)?;
                // Compare with the stored table: `table` may have addresses known only to this
                // node.
                let zero = self.cluster.shards.shard(ShardId::ZERO);
                if zero.is_some_and(|zero| {
                    zero.with_machine(|machine| machine.members().members == next)
                }) {
                    return Ok(());
                }
                // Older data may not support the command.
                self.cluster
                    .dispatch
                    .routes
                    .until(|| upgrade::version(&self.cluster).active >= SERVING_VERSION_MIN)
                    .await;
                let command = [set_members(table.change, next)];
                if let Ok(responses) = self
                    .cluster
                    .propose_idempotent(ShardId::ZERO, &command)
                    .await
                    && responses.first() != Some(&Response::Refused(Refusal::OtherMembers))
                {
                    let mut members = self.cluster.dispatch.watch_members();
                    let is_known =
                        |known: &std::sync::Arc<MemberTable>| known.change > table.change;
                    // The sender lives as long as the broker.
                    drop(members.wait_for(is_known).await);
                    return Ok(());
                }
                // Another change was committed first, or there is no quorum.
                sleep(RETRY_DELAY).await;
            }
        };
        timeout(CHANGE_TIMEOUT, changed)
            .await
            .map_err(|_elapsed| ChangeError::MembersTimeout)?
    }

    fn with_added(&self, table: &MemberTable, added: &[Peer]) -> Result<Members, ChangeError> {
        let mut next = table.members.clone();
        if table.members.len() == 1 {
            self.check_single_node(added)?;
        }
        let is_up = |node: NodeId| {
            node == self.cluster.node
                || (self.is_responding(node)
                    && !self.cluster.liveness.reachability.is_failing(node))
        };
        for peer in added {
            let (node, address) = (NodeId(peer.id), peer.address.to_string());
            // A new node may replace a stopped one at its address.
            let is_meant = |other: NodeId| {
                added
                    .iter()
                    .any(|it| NodeId(it.id) == other && it.address == peer.address)
            };
            let owner = next.iter().find(|(other, it)| {
                **other != node
                    && it.address.eq_ignore_ascii_case(&address)
                    && (is_up(**other) || is_meant(**other))
            });
            if let Some((&node, _)) = owner {
                return Err(ChangeError::AddressInUse { node, address });
            }
            let Some(known) = next.get_mut(&node) else {
                let member = Member {
                    address,
                    counts: false,
                    leaves: false,
                };
                next.insert(node, member);
                continue;
            };
            if known.address != address && is_up(node) {
                let address = known.address.clone();
                return Err(ChangeError::MemberRunning { node, address });
            }
            (known.address, known.leaves) = (address, false);
        }
        if next.len() > MEMBERS_MAX {
            return Err(ChangeError::TooManyMembers { max: MEMBERS_MAX });
        }
        Ok(next)
    }

    /// Checks that a single node lists the added nodes in `cluster.peers`. Without peers it has no
    /// cluster port, and could not find the other nodes after losing its disk.
    fn check_single_node(&self, added: &[Peer]) -> Result<(), ChangeError> {
        let listed = &self.cluster.config.cluster.peers;
        let missing = added.iter().find(|peer| !listed.contains(peer));
        let Some(missing) = missing else {
            return Ok(());
        };
        Err(ChangeError::PeerNotListed {
            peer: missing.clone(),
        })
    }

    fn with_removed(&self, table: &MemberTable, node: NodeId) -> Result<Members, ChangeError> {
        let mut next = table.members.clone();
        let Some(removed) = next.get_mut(&node) else {
            return Err(ChangeError::UnknownNode { node });
        };
        removed.leaves = true;
        let rest = next
            .iter()
            .filter(|(_, member)| member.counts && !member.leaves);
        let rest: Vec<NodeId> = rest.map(|(node, _)| *node).collect();
        let is_up = |node: &&NodeId| {
            (**node == self.cluster.node || self.is_responding(**node))
                && !self.cluster.liveness.reachability.is_stalled(**node)
        };
        let up = rest.iter().filter(is_up).count();
        if rest.is_empty() {
            return Err(ChangeError::LastMember { node });
        }
        if up * 2 <= rest.len() {
            let remaining = rest.len();
            return Err(ChangeError::RemovalLosesQuorum {
                node,
                remaining,
                up,
            });
        }
        Ok(next)
    }
}
