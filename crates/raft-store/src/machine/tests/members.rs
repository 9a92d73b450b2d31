//! Changes to cluster members and their replicas.

use std::collections::BTreeMap;

use super::*;
use crate::model::command::{Refusal, SetMembers};
use crate::model::ids::ReplicaId;
use crate::model::member_table::Member;
use crate::model::state::StateKey;

const NODE: NodeId = NodeId(2);

impl Tested {
    fn admit(&mut self, instead_of: ReplicaId, replica: ReplicaId, unix_s: u64) -> ReplicaId {
        self.answer(&Command::Admit {
            instead_of,
            replica,
            unix_s,
        });
        self.machine.replica_of(NODE)
    }
}

#[test]
fn a_new_log_takes_the_place_of_the_one_before_it_and_of_no_other() {
    let mut shard = Tested::new();
    let (lost, one, two) = (
        ReplicaId::first(NODE),
        ReplicaId::later(NODE, 1),
        ReplicaId::later(NODE, 2),
    );
    assert_eq!(shard.machine.replica_of(NODE), lost);
    assert_eq!(shard.admit(lost, ReplicaId::later(NodeId(3), 1), 5), lost);
    assert_eq!(shard.admit(lost, one, 10), one);
    shard.machine = shard.reload();
    // The second of two that were proposed for the same lost log.
    assert_eq!(shard.admit(lost, two, 11), one);
    assert_eq!(shard.admit(one, one, 12), one);
    let later = shard.machine.later_replica(NODE).unwrap();
    assert_eq!((later.replica, later.unix_s), (one, 10));
    // The clock was set back, but the newest replica still gets the latest timestamp.
    assert_eq!(shard.admit(one, two, 3), two);
    assert_eq!(shard.machine.later_replica(NODE).unwrap().unix_s, 11);
    assert!(shard.machine.keys().contains(&StateKey::Replica(NODE)));
}

#[test]
fn a_node_that_serves_keeps_its_log() {
    let mut shard = Tested::new();
    let (lost, new) = (ReplicaId::first(NODE), ReplicaId::later(NODE, 1));
    let Response::NodeUp { incarnation } = shard.answer(&Command::NodeUp {
        node: NODE,
        replica: None,
    }) else {
        panic!("no incarnation")
    };
    assert_eq!(shard.admit(lost, new, 10), lost);
    let node = NODE;
    shard.answer(&Command::NodeDown { node, incarnation });
    assert_eq!(shard.admit(lost, new, 10), new);
}

fn table(rows: &[(u16, bool)]) -> BTreeMap<NodeId, Member> {
    let rows = rows.iter().map(|(node, counts)| {
        let member = Member {
            address: format!("node-{node}:7400"),
            counts: *counts,
            leaves: false,
        };
        (NodeId(*node), member)
    });
    rows.collect()
}

impl Tested {
    /// Whether the members are these now.
    fn set_members(&mut self, after: u64, rows: &[(u16, bool)]) -> bool {
        let members = table(rows);
        let answer = self.answer(&Command::SetMembers(SetMembers {
            after,
            members: members.clone(),
            unix_s: 7,
        }));
        let is_done = answer == Response::Done;
        assert!(is_done || answer == Response::Refused(Refusal::OtherMembers));
        assert!(!is_done || self.machine.members().members == members);
        is_done
    }
}

#[test]
fn members_change_one_counted_node_at_a_time_and_the_second_of_two_changes_is_refused() {
    let mut shard = Tested::new();
    let three = [(1, true), (2, true), (3, true)];
    assert!(!shard.set_members(0, &[]));
    assert!(shard.set_members(0, &three));
    assert!(!shard.set_members(0, &three));
    shard.machine = shard.reload();
    let more = [(1, true), (2, true), (3, true), (4, false), (5, false)];
    assert!(shard.set_members(1, &more));
    assert!(!shard.set_members(1, &three));
    // Two majorities of three nodes and of five need not have one in common.
    assert!(!shard.set_members(2, &more.map(|(node, _)| (node, true))));
    assert!(!shard.set_members(2, &[(1, true)]));
    assert!(shard.set_members(2, &[(1, true), (2, true)]));
}

#[test]
fn a_removed_node_does_not_serve_and_its_log_never_counts_again() {
    let mut shard = Tested::new();
    assert!(shard.set_members(0, &[(1, true), (2, true)]));
    assert!(shard.set_members(1, &[(1, true)]));
    let up = shard.answer(&Command::NodeUp {
        node: NODE,
        replica: None,
    });
    assert_eq!(up, Response::Refused(Refusal::OtherMembers));
    assert!(shard.set_members(2, &[(1, true), (2, false)]));
    let tombstone = shard.machine.replica_of(NODE);
    assert_ne!(tombstone, ReplicaId::first(NODE));
    let new = ReplicaId::later(NODE, 5);
    assert_eq!(shard.admit(ReplicaId::first(NODE), new, 8), tombstone);
    assert_eq!(shard.admit(tombstone, new, 8), new);
    let up = shard.answer(&Command::NodeUp {
        node: NODE,
        replica: None,
    });
    assert!(matches!(up, Response::NodeUp { .. }), "{up:?}");
}

#[test]
fn from_cluster_version_6_on_a_replaced_log_begins_no_incarnation() {
    let mut shard = Tested::new();
    let (lost, new) = (ReplicaId::first(NODE), ReplicaId::later(NODE, 5));
    shard.admit(lost, new, 1);
    let begins = |shard: &mut Tested, replica| {
        let up = shard.answer(&Command::NodeUp {
            node: NODE,
            replica,
        });
        matches!(up, Response::NodeUp { .. })
    };
    // Replicas of earlier releases skip the field, and all must agree.
    assert!(begins(&mut shard, Some(lost)));
    shard.answer(&Command::RaiseVersion { version: 6 });
    assert!(begins(&mut shard, Some(new)));
    assert!(!begins(&mut shard, Some(lost)));
}
