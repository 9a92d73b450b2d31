//! A `Connect` that is committed after a newer connection of its client.

use super::*;
use crate::model::command::Refusal;

#[test]
fn an_overtaken_connect_is_refused_only_from_version_7() {
    for (version, is_overtaken, is_refused) in
        [(6, true, false), (7, true, true), (7, false, false)]
    {
        let mut shard = Tested::new();
        shard.answer(&Command::RaiseVersion { version });
        let (older, newer) = (shard.connect("c"), shard.connect("c"));
        shard.connect("other");
        shard.machine = shard.reload();
        let (response, _) = shard.connect_answered(|connect| {
            connect.clean_start = true;
            connect.newest_known = Some(if is_overtaken { older } else { newer });
        });
        assert_eq!(
            response == Response::Refused(Refusal::StaleEpoch),
            is_refused
        );
        let session = shard.machine.session_view(&client("c")).unwrap();
        assert_eq!(session.epoch == newer, is_refused);
    }
}

#[test]
fn the_packet_limit_covers_every_connection_that_had_a_message_in_flight() {
    let mut tested = Tested::paged(4, 20);
    let connect = |tested: &mut Tested, bytes: u32| {
        let (epoch, _) = tested.connect_with(|it| it.packet_bytes_max = bytes.try_into().ok());
        tested.subscribe_and_read("c", epoch, "t", Qos::ExactlyOnce, false);
        tested.restart();
        tested
            .machine
            .packet_limit(&client("c"))
            .map_or(0, u32::from)
    };
    tested.answer(&Command::RaiseVersion { version: 8 });
    assert_eq!(connect(&mut tested, 900), 0);
    tested.answer(&Command::RaiseVersion { version: 9 });
    assert_eq!([900, 500].map(|it| connect(&mut tested, it)), [900, 500]);
    tested.publish(message("t", "x", Qos::ExactlyOnce), None);
    assert_eq!(
        [100, 700, 0, 100].map(|it| connect(&mut tested, it)),
        [500, 700, 0, 0]
    );
}
