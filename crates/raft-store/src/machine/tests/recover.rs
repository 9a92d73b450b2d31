//! Recovery of a shard from one node's data.

use std::collections::BTreeMap;

use super::*;
use crate::model::command::{OutboxProgress, Recover};
use crate::model::member_table::Member;

const OTHER: ShardId = ShardId(2);

impl Tested {
    fn receive(&mut self, epoch: Epoch, packet_id: u16) -> Response {
        self.answer(&Command::ReceiveExactlyOnce(command::ReceiveExactlyOnce {
            client_id: client("c"),
            epoch,
            packet_id: id(packet_id),
            message: message("t", &packet_id.to_string(), Qos::ExactlyOnce),
            retained_version: None,
            targets: command::Targets {
                shards: vec![OTHER],
                nodes: vec![],
                shared: vec![],
            },
            logging: None,
        }))
    }

    fn recover(&mut self, lane: OutboxProgress) {
        let answer = self.answer(&Command::Recover(Recover {
            lanes: BTreeMap::from([(OTHER, lane)]),
            members: BTreeMap::new(),
            unix_s: 0,
        }));
        assert_eq!(answer, Response::Done);
        self.machine = self.reload();
    }

    /// Reconnects, and returns the epoch, Session Present and the packet IDs that are sent.
    fn resume(&mut self) -> (Epoch, bool, Vec<u16>) {
        let (answer, effects) = self.connect_answered(|_| {});
        let Response::Connected {
            epoch,
            session_present,
            ..
        } = answer
        else {
            panic!("{answer:?}");
        };
        let ids = effects.iter().filter_map(|effect| match effect {
            Effect::Send { packet_id, .. } => Some(packet_id.get()),
            _ => None,
        });
        (epoch, session_present, ids.collect())
    }
}

/// [MQTT-4.3.3-10]: a client that has released the id meanwhile uses it for another message.
#[test]
fn packet_ids_that_only_the_client_knows_do_no_harm() {
    let mut shard = Tested::new();
    let epoch = shard.connect("c");
    shard.subscribe("c", epoch, "s", Qos::ExactlyOnce);
    assert_eq!(shard.receive(epoch, 9), Response::Received { first: true });
    assert_eq!(shard.receive(epoch, 9), Response::Received { first: false });
    shard.publish(message("s", "a", Qos::ExactlyOnce), None);
    shard.publish(message("s", "b", Qos::AtLeastOnce), None);
    shard.recover(OutboxProgress::default());

    let (epoch, is_present, ids) = shard.resume();
    assert!(!is_present, "the client is to forget its ids");
    assert_eq!(ids, [(1 << 15) + 3, (1 << 15) + 4]);
    assert_eq!(shard.receive(epoch, 9), Response::Received { first: true });
    assert!(shard.resume().1, "once is enough");
}

#[test]
fn two_shards_go_on_whichever_of_them_lacks_more() {
    let mut shard = Tested::new();
    let epoch = shard.connect("c");
    for packet_id in 1..=3 {
        shard.receive(epoch, packet_id);
    }
    let numbers = |shard: &Tested| -> Vec<u64> {
        let waiting = shard.waiting(OutboxTarget::Shard(OTHER)).into_iter();
        waiting.map(|(number, _)| number).collect()
    };
    // The other one has taken a part, and nothing is left of what it had for this one.
    shard.recover(OutboxProgress {
        taken: 2,
        refused: vec![],
        settled: 5,
    });
    assert_eq!(numbers(&shard), [3]);
    assert_eq!(shard.machine.taken_from(OTHER), 5);
    // The other shard has taken more items than this one has a record of sending.
    shard.recover(OutboxProgress {
        taken: 9,
        refused: vec![],
        settled: 0,
    });
    assert!(numbers(&shard).is_empty());
    assert_eq!(shard.machine.taken_from(OTHER), 5);
    let epoch = shard.connect("c");
    shard.receive(epoch, 1);
    assert_eq!(numbers(&shard), [10]);
}

#[test]
fn nodes_that_were_given_up_never_count_again() {
    let mut shard = Tested::new();
    for node in [1, 2].map(NodeId) {
        shard.answer(&Command::NodeUp {
            node,
            replica: None,
        });
    }
    // Node 3 is to join, with an empty log.
    let members = [1, 3].map(|node| {
        let member = Member {
            address: format!("node-{node}:7400"),
            counts: node == 1,
            leaves: false,
        };
        (NodeId(node), member)
    });
    shard.answer(&Command::Recover(Recover {
        lanes: BTreeMap::new(),
        members: members.into(),
        unix_s: 0,
    }));
    let counts = [1, 2, 3].map(|node| !shard.machine.replica_of(NodeId(node)).is_tombstone());
    assert_eq!(counts, [true, false, false]);
}
