//! The few connections that a node admits although it has no memory for more, because they can free some.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use codec::ClientId;
use parking_lot::Mutex;
use raft_store::CloseReason;
use tokio::time::Instant;

use crate::delivery::mailbox::{Mail, Mailbox};

/// The places of the reserve. The last connection to join may exceed them.
const PLACES: u64 = 256;
/// The memory that one place stands for, which is enough to resend a default window.
const PLACE_BYTES: u64 = 40 * 1024;
/// The most places that one connection takes, so that it cannot keep all others out.
const PLACES_PER_MEMBER_MAX: u64 = PLACES / 4;
/// The connections of a full reserve that one CONNECT checks for a place.
const CHECKS_MAX: usize = 16;
/// The shortest time for which a connection with a backlog keeps its place while others wait.
const TURN_MIN: Duration = Duration::from_secs(5);
/// How often that time is doubled at most.
const TURN_DOUBLINGS_MAX: u32 = 7;

/// Returns the turn of the connection that joins as this `number`. A client may never acknowledge, or only
/// after minutes. So every second turn is doubled, every fourth again, and so on, and a slow client that
/// retries eventually gets enough time.
fn turn(number: u64) -> Duration {
    TURN_MIN.saturating_mul(1 << number.trailing_zeros().min(TURN_DOUBLINGS_MAX))
}

/// The connections that were admitted under pressure, although there was no headroom for them.
#[derive(Debug, Default)]
pub(super) struct Reserve {
    members: Mutex<VecDeque<Member>>,
    /// The number of connections that have joined.
    joined: AtomicU64,
}

#[derive(Debug)]
struct Member {
    client_id: ClientId,
    mailbox: Weak<Mailbox>,
    places: u64,
    turn_ends_at: Instant,
}

impl Reserve {
    /// Adds a connection that takes `bytes` of memory, and returns whether there was a place. If
    /// necessary, closes connections that have no backlog left, or have had their turn.
    pub(super) fn join(
        &self,
        client_id: &ClientId,
        mailbox: &Arc<Mailbox>,
        bytes: u64,
        has_backlog: impl Fn(&ClientId) -> bool,
    ) -> bool {
        let mut members = self.members.lock();
        members.retain(|member| member.mailbox.strong_count() > 0);
        let mut taken: u64 = members.iter().map(|member| member.places).sum();
        let mut checks = 0..CHECKS_MAX.min(members.len());
        while taken >= PLACES {
            let Some(member) = checks.next().and_then(|_| members.pop_front()) else {
                return false;
            };
            if Instant::now() < member.turn_ends_at && has_backlog(&member.client_id) {
                members.push_back(member);
                continue;
            }
            taken -= member.places;
            if let Some(mailbox) = member.mailbox.upgrade() {
                mailbox.push(Mail::Close(CloseReason::QueueFull));
            }
        }
        members.push_back(Member {
            client_id: client_id.clone(),
            mailbox: Arc::downgrade(mailbox),
            places: bytes.div_ceil(PLACE_BYTES).clamp(1, PLACES_PER_MEMBER_MAX),
            turn_ends_at: Instant::now() + turn(self.joined.fetch_add(1, Ordering::Relaxed)),
        });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::backlog::LiveLimits;
    use crate::delivery::pressure::Pressure;

    fn mailbox() -> Arc<Mailbox> {
        let limits = LiveLimits {
            messages_max: 1,
            bytes_max: 1,
        };
        Arc::new(Mailbox::new(limits, &Pressure::new(1 << 20)))
    }

    fn id(number: usize) -> ClientId {
        ClientId::new(&number.to_string()).unwrap()
    }

    /// Fills a reserve with connections of this size that keep their backlogs.
    fn fill(reserve: &Reserve, bytes: u64) -> Vec<Arc<Mailbox>> {
        let mut members = Vec::new();
        loop {
            let member = mailbox();
            if !reserve.join(&id(members.len()), &member, bytes, |_| true) {
                return members;
            }
            members.push(member);
        }
    }

    #[test]
    fn the_reserve_has_fewer_places_for_larger_connections() {
        let sizes = [0, PLACE_BYTES, PLACE_BYTES + 1, u64::MAX];
        let counts = sizes.map(|bytes| fill(&Reserve::default(), bytes).len());
        assert_eq!(counts, [256, 256, 128, 4]);
    }

    #[test]
    fn a_full_reserve_closes_a_drained_connection_for_the_next_consumer() {
        let reserve = Reserve::default();
        let mut members = fill(&reserve, 1);
        let (next, later) = (mailbox(), mailbox());
        members.pop();
        assert!(reserve.join(&id(1_000), &next, 1, |_| true));

        let mut attempts = 0..members.len().div_ceil(CHECKS_MAX);
        assert!(attempts.any(|_| reserve.join(&id(1_001), &later, 1, |member| *member != id(100))));
        let mut mail = VecDeque::new();
        members[100].take(&mut mail);
        assert!(matches!(mail.pop_front(), Some(Mail::Close(_))));
    }

    #[test]
    fn a_connection_that_keeps_its_backlog_gives_way_after_its_turn() {
        let reserve = Reserve::default();
        let members = fill(&reserve, 1);
        let next = mailbox();
        assert!(!reserve.join(&id(1_000), &next, 1, |_| true));

        for member in reserve.members.lock().iter_mut() {
            member.turn_ends_at -= TURN_MIN;
        }
        assert!(reserve.join(&id(1_000), &next, 1, |_| true));
        assert_eq!(members.iter().filter(|it| it.is_closing()).count(), 1);
    }

    #[test]
    fn most_turns_are_short_and_a_few_are_long() {
        let seconds = [1, 2, 3, 4, 5, 64, 128, 256].map(|number| turn(number).as_secs());
        assert_eq!(seconds, [5, 10, 5, 20, 5, 320, 640, 640]);
    }
}
