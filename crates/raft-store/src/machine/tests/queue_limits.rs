//! The limits that the log sets apply to sessions that connected earlier.

use session::QueueOverflow;

use super::queues::{drain, numbers, queue};
use super::*;
use crate::model::paging::QueueLimits;

const LIMITS: QueueLimits = QueueLimits {
    messages_max: 1_000,
    bytes_max: 1 << 20,
    overflow: QueueOverflow::DropNewest,
    disk_share_bytes: None,
};

/// Queues messages 0 to 19, sets the limits, restarts, and offers 20 to 29. Returns what is left.
fn queued_under(limits: QueueLimits) -> Vec<String> {
    let mut tested = Tested::paged(4, 100);
    queue(&mut tested, 20, None);
    let set = Command::SetQueueLimits(limits);
    assert!(matches!(tested.answer(&set), Response::Refused(_)));
    tested.answer(&Command::RaiseVersion { version: 7 });
    assert_eq!(tested.answer(&set), Response::Done);
    tested.restart();
    for number in numbers(20..30) {
        tested.publish(message("t", &number, Qos::AtLeastOnce), None);
    }
    drain(&mut tested)
}

#[test]
fn a_lower_limit_applies_to_an_offline_session() {
    let messages_max = 25;
    let newest = QueueLimits {
        messages_max,
        ..LIMITS
    };
    assert_eq!(queued_under(newest), numbers(0..25));
    let overflow = QueueOverflow::DropOldest;
    assert_eq!(
        queued_under(QueueLimits { overflow, ..newest }),
        numbers(5..30)
    );
}

#[test]
fn the_disk_share_stops_growth_and_deletes_no_backlog() {
    let disk_share_bytes = Some(1);
    let newest = QueueLimits {
        disk_share_bytes,
        ..LIMITS
    };
    assert_eq!(queued_under(newest), numbers(0..20));
    let overflow = QueueOverflow::DropOldest;
    let left = queued_under(QueueLimits { overflow, ..newest });
    // Messages 0 to 9 are one byte shorter than those that replace them.
    assert!((10..=20).contains(&left.len()), "{left:?}");
    assert_eq!(left, numbers(30 - left.len()..30));
}
