//! Whether a shard waits for time to pass: then its leader keeps the time in the log.

use super::*;
use crate::model::command::{self, RetainedLimits};

/// Whether the shard waits for time to pass, which a restart must not change.
fn waits(tested: &Tested) -> bool {
    let waits = tested.machine.waits_for_time();
    assert_eq!(tested.reload().waits_for_time(), waits);
    waits
}

#[test]
fn a_shard_without_deadlines_does_not_wait_for_time() {
    let mut tested = Tested::new();
    assert!(!waits(&tested));
    let epoch = tested.connect("c");
    tested.subscribe("c", epoch, "t", Qos::AtLeastOnce);
    tested.publish(message("t", "lives for ever", Qos::AtLeastOnce), None);
    assert!(!waits(&tested));
}

#[test]
fn a_session_without_connection_waits_for_its_end() {
    let mut tested = Tested::new();
    let epoch = tested.connect("c");
    tested.disconnect("c", epoch, Ending::Normal);
    assert!(waits(&tested));
    tested.connect("c");
    assert!(!waits(&tested));
}

#[test]
fn a_will_waits_from_the_end_of_its_connection_on() {
    let mut tested = Tested::new();
    let (epoch, _) = tested.connect_with(|connect| {
        connect.will = Some(will(30));
        connect.session_expiry_interval_s = u32::MAX;
    });
    assert!(!waits(&tested));
    tested.disconnect("c", epoch, Ending::Abnormal);
    assert!(waits(&tested));
    tested.connect_with(|connect| connect.session_expiry_interval_s = u32::MAX);
    assert!(!waits(&tested));
}

#[test]
fn a_message_that_expires_waits_until_it_is_gone() {
    let mut tested = Tested::new();
    let epoch = tested.connect("c");
    tested.subscribe("c", epoch, "t", Qos::AtLeastOnce);
    let mut expires = message("t", "expires", Qos::AtLeastOnce);
    expires.properties.message_expiry_interval = Some(30);
    tested.publish(expires.clone(), None);
    assert!(waits(&tested));
    tested.puback("c", epoch, 1);
    assert!(!waits(&tested));
    // No session subscribes to it.
    expires.topic = topic("nobody");
    tested.publish(expires, None);
    assert!(!waits(&tested));
}

#[test]
fn a_retained_message_that_expires_waits_until_it_is_purged() {
    let mut tested = Tested::new();
    let mut expires = message("t", "expires", Qos::AtLeastOnce);
    expires.retain = true;
    expires.properties.message_expiry_interval = Some(30);
    tested.answer(&Command::SetRetained(command::SetRetained {
        client_id: client("p"),
        epoch: Some(Epoch(1)),
        message: expires,
        limits: RetainedLimits {
            messages_max: 3,
            bytes_max: 100,
        },
    }));
    assert!(waits(&tested));
    tested.wait_s(30);
    tested.answer(&Command::Barrier);
    assert!(!waits(&tested));
}

/// Lets seconds pass as a leader would, and returns those at which it logged the time.
fn logged_in(tested: &mut Tested, seconds: u64) -> Vec<u64> {
    let start = tested.machine.time();
    let mut logged = Vec::new();
    for second in 1..=seconds {
        tested.wait_s(1);
        let now = start.plus(std::time::Duration::from_secs(second));
        if tested.machine.is_time_due(now) {
            tested.answer(&Command::Barrier);
            logged.push(second);
        }
    }
    logged
}

fn with_offline_session() -> Tested {
    let mut tested = Tested::new();
    let (epoch, _) = tested.connect_with(|connect| connect.session_expiry_interval_s = 1_000_000);
    tested.disconnect("c", epoch, Ending::Normal);
    tested
}

fn retain(tested: &mut Tested, expiry_s: Option<u32>) {
    let mut message = message("t", "value", Qos::AtMostOnce);
    (message.retain, message.properties.message_expiry_interval) = (true, expiry_s);
    tested.answer(&Command::SetRetained(command::SetRetained {
        client_id: client("p"),
        epoch: None,
        message,
        limits: RetainedLimits {
            messages_max: 3,
            bytes_max: 100,
        },
    }));
}

#[test]
fn the_time_is_logged_less_often_the_longer_a_deadline_has_waited() {
    assert!(logged_in(&mut Tested::new(), 1_000).is_empty());
    let logged = logged_in(&mut with_offline_session(), 86_400);
    assert_eq!(logged[..3], [5, 10, 15]);
    for pair in logged.windows(2) {
        assert_eq!(pair[1] - pair[0], pair[0].div_ceil(10).clamp(5, 300));
    }
    assert!(logged.len() < 340, "{} entries in a day", logged.len());
}

#[test]
fn only_a_command_that_may_set_a_deadline_ends_the_idle_time() {
    let mut tested = with_offline_session();
    logged_in(&mut tested, 4_000);
    retain(&mut tested, None);
    tested.answer(&Command::Compare);
    assert_eq!(logged_in(&mut tested, 600), [300, 600]);
    let (reloaded, now) = (tested.reload(), tested.machine.time());
    assert!(reloaded.is_time_due(now.plus(std::time::Duration::from_secs(5))));
    retain(&mut tested, Some(9_000));
    assert_eq!(logged_in(&mut tested, 10), [5, 10]);
}

#[test]
fn an_expired_retained_message_is_removed_at_once_after_a_long_idle_time() {
    let mut tested = Tested::new();
    retain(&mut tested, Some(5_000));
    let logged = logged_in(&mut tested, 6_000);
    assert!(
        (5_000..5_005).contains(logged.last().unwrap()),
        "{logged:?}"
    );
    assert!(!waits(&tested));
}

#[test]
fn a_view_counts_the_time_since_the_last_entry() {
    let mut tested = with_offline_session();
    let left_ms = |tested: &Tested| {
        let view = tested.machine.session_view(&client("c")).unwrap();
        view.stored.unwrap().expires_in_ms
    };
    assert_eq!(left_ms(&tested), Some(1_000_000_000));
    let now = (tested.machine.time()).plus(std::time::Duration::from_secs(200));
    tested.machine.estimate_time(now);
    assert_eq!(left_ms(&tested), Some(999_800_000));
}
