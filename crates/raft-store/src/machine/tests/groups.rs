//! Deliveries of a shared subscription move between members without loss or duplicates.

use super::*;
use crate::model::command::{MoveShared, PublishShared, Refusal};

const SHARE: &str = "$share/g/t";

fn shard() -> Tested {
    let mut tested = Tested::paged(4, 1_000);
    tested.answer(&Command::RaiseVersion { version: 7 });
    tested
}

fn member(tested: &mut Tested, name: &str) -> Epoch {
    let epoch = tested.connect(name);
    tested.subscribe(name, epoch, SHARE, Qos::ExactlyOnce);
    epoch
}

fn publish_shared(tested: &mut Tested, payload: &str, qos: Qos) {
    tested.answer(&Command::PublishShared(PublishShared {
        client_id: client("p"),
        epoch: None,
        filter: filter(SHARE),
        message: message("t", payload, qos),
        expires_in_ms: None,
    }));
}

fn move_from(tested: &mut Tested, name: &str, epoch: Epoch, max: u32) -> Response {
    let (client_id, filter) = (client(name), filter(SHARE));
    tested.answer(&Command::MoveShared(MoveShared {
        client_id,
        epoch,
        filter,
        max,
    }))
}

fn backlog(tested: &Tested, name: &str) -> (usize, usize) {
    let stored = tested
        .machine
        .session_view(&client(name))
        .unwrap()
        .stored
        .unwrap();
    (stored.in_flight, stored.queued)
}

#[test]
fn a_move_passes_other_deliveries_and_keeps_their_order() {
    let mut tested = shard();
    let epoch = member(&mut tested, "a");
    tested.subscribe("a", epoch, "own", Qos::AtLeastOnce);
    tested.disconnect("a", epoch, Ending::Normal);
    for number in 0..30 {
        publish_shared(&mut tested, &number.to_string(), Qos::ExactlyOnce);
        if number % 3 == 0 {
            tested.publish(message("own", "x", Qos::AtLeastOnce), None);
        }
    }
    let own = |tested: &Tested| {
        let all = tested
            .machine
            .deliveries_from(&client("a"), 0, 100)
            .unwrap()
            .into_iter();
        all.filter(|(_, it)| it.share.is_none())
            .map(|(_, it)| it.body)
            .collect::<Vec<_>>()
    };
    let before = own(&tested);
    for round in 0..5 {
        move_from(&mut tested, "a", epoch, 7);
        if round % 2 == 0 {
            tested.restart();
        }
    }
    assert_eq!((own(&tested), backlog(&tested, "a")), (before, (0, 10)));
    assert_eq!(tested.waiting(OutboxTarget::Unplaced).len(), 30);
    tested.connect("a");
    tested.restart();
    assert_eq!(backlog(&tested, "a"), (10, 0));
}

#[test]
fn sent_deliveries_move_only_at_qos_1_and_from_an_offline_member() {
    let mut tested = shard();
    let epoch = member(&mut tested, "a");
    for qos in [Qos::AtLeastOnce, Qos::ExactlyOnce].repeat(8) {
        publish_shared(&mut tested, "x", qos);
    }
    move_from(&mut tested, "a", epoch, 100);
    assert_eq!(backlog(&tested, "a"), (10, 0));
    tested.disconnect("a", epoch, Ending::Normal);
    let stale = move_from(&mut tested, "a", Epoch(epoch.0 + 1), 100);
    assert_eq!(stale, Response::Refused(Refusal::StaleEpoch));
    move_from(&mut tested, "a", epoch, 100);
    tested.restart();
    assert_eq!(backlog(&tested, "a"), (5, 0));
    assert_eq!(tested.waiting(OutboxTarget::Unplaced).len(), 11);
}

#[test]
fn a_member_with_a_full_window_gets_nothing_while_another_has_capacity() {
    let mut tested = shard();
    member(&mut tested, "stalled");
    for _ in 0..10 {
        publish_shared(&mut tested, "x", Qos::AtLeastOnce);
    }
    member(&mut tested, "healthy");
    for _ in 0..10 {
        publish_shared(&mut tested, "x", Qos::AtLeastOnce);
    }
    assert_eq!(
        [backlog(&tested, "stalled"), backlog(&tested, "healthy")],
        [(10, 0); 2]
    );
}
