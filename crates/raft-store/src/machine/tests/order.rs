//! What a connection waits for after its client changed the kind of its session.

use super::*;

fn publish_to_other_shard(shard: &mut Tested, client_id: &str, epoch: Epoch) {
    let client_id = client(client_id);
    let received = shard.answer(&Command::ReceiveExactlyOnce(command::ReceiveExactlyOnce {
        client_id: client_id.clone(),
        epoch,
        packet_id: id(1),
        message: message("t", "m", Qos::ExactlyOnce),
        retained_version: None,
        targets: command::Targets {
            shards: vec![OTHER],
            nodes: Vec::new(),
            shared: Vec::new(),
        },
        logging: None,
    }));
    assert_eq!(received, Response::Received { first: true });
    shard.apply(&Command::Release {
        client_id,
        epoch,
        packet_id: id(1),
    });
}

fn take(shard: &mut Tested, upto: u64) {
    shard.apply(&Command::Taken {
        target: OutboxTarget::Shard(OTHER),
        upto,
        refused: Vec::new(),
    });
}

fn connect_transient(shard: &mut Tested) -> Epoch {
    let transient = |connect: &mut Connect| {
        connect.clean_start = true;
        connect.session_expiry_interval_s = 0;
    };
    shard.connect_with(transient).0
}

#[test]
fn a_publisher_waits_for_its_own_outbox_items_only() {
    let mut shard = Tested::new();
    let (own, other) = (shard.connect("c"), shard.connect("other"));
    for (client_id, epoch) in [("c", own), ("c", own), ("other", other)] {
        publish_to_other_shard(&mut shard, client_id, epoch);
    }
    assert_eq!(shard.machine.outbox_marks(&client("stranger")), None);
    let marks = shard.machine.outbox_marks(&client("c")).unwrap();
    take(&mut shard, 1);
    assert!(!shard.machine.has_forwarded(&marks));
    take(&mut shard, 2);
    assert!(shard.machine.has_forwarded(&marks));
    assert_eq!(shard.machine.outbox_marks(&client("c")), None);
}

#[test]
fn an_item_behind_a_long_backlog_is_still_waited_for() {
    let mut shard = Tested::new();
    let (own, other) = (shard.connect("c"), shard.connect("other"));
    publish_to_other_shard(&mut shard, "c", own);
    for _ in 0..5_000 {
        publish_to_other_shard(&mut shard, "other", other);
    }
    let marks = shard.machine.outbox_marks(&client("c")).unwrap();
    assert!(!shard.machine.has_forwarded(&marks));
    take(&mut shard, 1_000);
    assert!(shard.machine.has_forwarded(&marks));
}

#[test]
fn a_transient_connection_is_waited_for_across_takeovers_and_a_restart() {
    let mut shard = Tested::new();
    let transient = connect_transient(&mut shard);
    assert!(!shard.machine.has_transient_former(&client("c")));
    for _ in 0..2 {
        shard.connect("c");
        assert!(shard.machine.has_transient_former(&client("c")));
    }
    assert!(shard.reload().has_transient_former(&client("c")));
    shard.disconnect("c", transient, Ending::Abnormal);
    assert!(!shard.machine.has_transient_former(&client("c")));
}

#[test]
fn the_takeover_of_a_persistent_session_waits_for_nothing() {
    let mut shard = Tested::new();
    shard.connect("c");
    shard.connect("c");
    assert!(!shard.machine.has_transient_former(&client("c")));
}

#[test]
fn only_incarnations_that_were_declared_down_have_ended() {
    let mut shard = Tested::new();
    let (node, incarnation) = (NodeId(2), Incarnation(5));
    shard.apply(&Command::NodeDown { node, incarnation });
    let live = vec![
        (node, incarnation),
        (node, Incarnation(6)),
        (NodeId(3), incarnation),
    ];
    assert_eq!(shard.machine.ended_among(live), [(node, incarnation)]);
}
