//! PURE. Wills: kept from CONNECT on, published once when their connection is lost
//! [MQTT-3.1.2-8].
//!
//! A will is named by the epoch of the connection that set it, so that a client which connects many
//! times may have several that wait. Its fate is decided by the log:
//!
//! | what happens | the will |
//! |---|---|
//! | DISCONNECT with 0x00 | goes [MQTT-3.14.4-3] |
//! | any other end, also the node's | is due after its delay, or when the session ends if that is sooner |
//! | a connection resumes the session before it is due | goes [MQTT-3.1.3-9] |
//! | it resumes the session of an open connection | goes if it has a delay, else is due when that connection is recorded closed, unless it ended with 0x00 |
//! | the session ends | is due now |
//! | `PublishWill` | goes, with its message on its way |
//!
//! A node asks for [`Machine::former_will`] before it lets a new connection publish: the wills of
//! the client's earlier connections come first (decision 0038).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use codec::{ClientId, Message, Timestamp, Will};
use session::will::{SessionEnd, due_at};

use super::Machine;
use crate::model::command::{Effect, Ending, PublishWill, Response};
use crate::model::ids::Epoch;
use crate::model::state::{StateKey, StateRecord};

/// For how long a published will counts as such. By then whoever serves has applied it, and taken
/// what it left in the outbox.
const JUST_PUBLISHED: Duration = Duration::from_secs(10);

/// All wills of a shard.
#[derive(Debug, Default)]
pub(super) struct Wills {
    kept: BTreeMap<Epoch, KeptWill>,
    /// Wills that wait to be published, by time. Derived from `kept`.
    due: BTreeSet<(Timestamp, Epoch)>,
    /// Wills that wait to be published, by client. Derived from `kept`.
    due_of: BTreeSet<(ClientId, Epoch)>,
    published: Published,
    /// How often a will became due or went, since this replica was loaded.
    changes: u64,
}

/// The will of one connection, until it is published or discarded.
#[derive(Debug)]
struct KeptWill {
    client_id: ClientId,
    will: Will,
    /// `None`: the connection is open, or not recorded closed.
    due: Option<Timestamp>,
}

/// Where the will of an earlier connection of a client is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormerWill {
    /// It is due; or its connection is not recorded closed, and it is not known whether it will be.
    Waits,
    /// It was published a short time ago: not everybody need have it yet.
    Published,
}

/// Clients of which a will was published within [`JUST_PUBLISHED`]. In no table: after a load
/// everybody counts of whom something waits in the outbox.
#[derive(Debug, Default)]
struct Published {
    in_order: VecDeque<(Timestamp, ClientId)>,
    newest: BTreeMap<ClientId, Timestamp>,
}

impl Published {
    fn note(&mut self, client_id: &ClientId, now: Timestamp) {
        if self.newest.get(client_id) == Some(&now) {
            return;
        }
        self.newest.insert(client_id.clone(), now);
        self.in_order.push_back((now, client_id.clone()));
    }

    fn forget_old(&mut self, now: Timestamp) {
        let is_old = |(at, _): &mut (Timestamp, ClientId)| now.since(*at) > JUST_PUBLISHED;
        while let Some((at, client_id)) = self.in_order.pop_front_if(is_old) {
            if self.newest.get(&client_id) == Some(&at) {
                self.newest.remove(&client_id);
            }
        }
    }

    fn contains(&self, client_id: &ClientId, now: Timestamp) -> bool {
        let newest = self.newest.get(client_id);
        newest.is_some_and(|at| now.since(*at) <= JUST_PUBLISHED)
    }
}

/// A will that is to be published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueWill {
    /// The connection that set it.
    pub epoch: Epoch,
    /// Its client, the publisher.
    pub client_id: ClientId,
    /// The message that is to be published.
    pub message: Message,
}

impl Wills {
    fn remove(&mut self, epoch: Epoch) -> Option<KeptWill> {
        let kept = self.kept.remove(&epoch)?;
        if let Some(due) = kept.due {
            self.due.remove(&(due, epoch));
            self.due_of.remove(&(kept.client_id.clone(), epoch));
        }
        self.changes = self.changes.wrapping_add(1);
        Some(kept)
    }

    /// Sets when a will is due; an earlier time that was set before stays.
    fn set_due(&mut self, epoch: Epoch, due: Timestamp) -> bool {
        let Some(kept) = self.kept.get_mut(&epoch) else {
            return false;
        };
        if let Some(before) = kept.due {
            if before <= due {
                return false;
            }
            self.due.remove(&(before, epoch));
        }
        kept.due = Some(due);
        self.due.insert((due, epoch));
        self.due_of.insert((kept.client_id.clone(), epoch));
        self.changes = self.changes.wrapping_add(1);
        true
    }

    pub(super) fn restore(
        &mut self,
        epoch: Epoch,
        client_id: ClientId,
        will: Will,
        due: Option<Timestamp>,
    ) {
        if let Some(due) = due {
            self.due.insert((due, epoch));
            self.due_of.insert((client_id.clone(), epoch));
        }
        let kept = KeptWill {
            client_id,
            will,
            due,
        };
        self.kept.insert(epoch, kept);
    }

    /// This client's will was published, or may have been.
    pub(super) fn note_published(&mut self, client_id: &ClientId, now: Timestamp) {
        self.published.forget_old(now);
        self.published.note(client_id, now);
    }

    /// Whether any of them becomes due by itself.
    pub(super) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    pub(super) fn epochs(&self) -> impl Iterator<Item = Epoch> {
        self.kept.keys().copied()
    }

    pub(super) fn record(&self, epoch: Epoch) -> Option<StateRecord> {
        self.kept.get(&epoch).map(|kept| StateRecord::Will {
            client_id: kept.client_id.clone(),
            will: kept.will.clone(),
            due: kept.due,
        })
    }
}

impl Machine {
    /// Changes whenever a will becomes due or goes; not when the time of one has come.
    #[must_use]
    pub fn will_changes(&self) -> u64 {
        self.wills.changes
    }

    /// Whether a will of an earlier connection of this client is to come, or came a short time ago,
    /// as seen by the connection of `epoch`. One whose delay is not over counts for nothing: nobody
    /// knows whether it will come.
    #[must_use]
    pub fn former_will(&self, client_id: &ClientId, epoch: Epoch) -> Option<FormerWill> {
        let earlier = (client_id.clone(), Epoch(0))..(client_id.clone(), epoch);
        let is_due = self.wills.due_of.range(earlier).any(|(_, former)| {
            let due = self.wills.kept.get(former).and_then(|kept| kept.due);
            due.is_some_and(|due| due <= self.time)
        });
        let is_open = self.sessions.get(client_id).is_some_and(|record| {
            let mut formers = record.formers.iter();
            formers.any(|(former, _)| *former < epoch && self.wills.kept.contains_key(former))
        });
        if is_due || is_open {
            return Some(FormerWill::Waits);
        }
        let is_new = self.wills.published.contains(client_id, self.time);
        is_new.then_some(FormerWill::Published)
    }

    /// Wills that are due at `now`, at most `max`, in the order in which they became due.
    #[must_use]
    pub fn due_wills(&self, now: Timestamp, max: usize) -> Vec<DueWill> {
        self.wills
            .due
            .iter()
            .take_while(|(due, _)| *due <= now)
            .take(max)
            .filter_map(|(_, epoch)| {
                let kept = self.wills.kept.get(epoch)?;
                Some(DueWill {
                    epoch: *epoch,
                    client_id: kept.client_id.clone(),
                    message: kept.will.message.clone(),
                })
            })
            .collect()
    }

    /// CONNECT had a will.
    pub(super) fn keep_will(&mut self, client_id: &ClientId, epoch: Epoch, will: Will) {
        let will = Will {
            message: will.message.detached(),
            delay_interval_s: will.delay_interval_s,
        };
        self.wills.published.forget_old(self.time);
        self.wills.restore(epoch, client_id.clone(), will, None);
        self.changes.insert(StateKey::Will(epoch));
    }

    /// The client's last connection is closed.
    pub(super) fn close_will(&mut self, epoch: Epoch, ending: Ending, session_ends: SessionEnd) {
        match ending {
            Ending::Normal => self.remove_will(epoch),
            Ending::Abnormal => {
                let Some(kept) = self.wills.kept.get(&epoch) else {
                    return;
                };
                let due = due_at(self.time, kept.will.delay_interval_s, session_ends);
                self.set_will_due(epoch, due);
            }
        }
    }

    /// A former connection is recorded closed, or the session of the last one has ended. What is
    /// still there of its will is not cancelled by the connection that came after it.
    pub(super) fn will_due_now(&mut self, epoch: Epoch) {
        self.set_will_due(epoch, self.time);
    }

    /// A new connection resumes the session.
    pub(super) fn resume_cancels_will(&mut self, epoch: Epoch, was_connected: bool) {
        let Some(kept) = self.wills.kept.get(&epoch) else {
            return;
        };
        let in_time = match kept.due {
            // Of an open connection: with a delay the new one came before its end, always. Without
            // one its fate shows when it is recorded closed: it may have sent a DISCONNECT.
            None => was_connected && kept.will.delay_interval_s > 0,
            Some(due) => due > self.time,
        };
        if in_time {
            self.remove_will(epoch);
        }
    }

    pub(super) fn remove_will(&mut self, epoch: Epoch) {
        if self.wills.remove(epoch).is_some() {
            self.changes.insert(StateKey::Will(epoch));
        }
    }

    fn set_will_due(&mut self, epoch: Epoch, due: Timestamp) {
        if self.wills.set_due(epoch, due) {
            self.changes.insert(StateKey::Will(epoch));
        }
    }

    /// Consumes a due will and hands its message on, in one step: whoever leads, and however often
    /// this is proposed, it is published once [MQTT-3.1.2-10]. Its lifetime begins now.
    pub(super) fn publish_will(
        &mut self,
        will: PublishWill,
        effects: &mut Vec<Effect>,
    ) -> Response {
        let PublishWill {
            epoch,
            retained_version,
            targets,
        } = will;
        let now = self.time;
        let kept = self.wills.kept.get(&epoch);
        if kept.is_none_or(|kept| kept.due.is_none_or(|due| due > now)) {
            return Response::Claimed { claimed: false };
        }
        let Some(kept) = self.wills.remove(epoch) else {
            return Response::Claimed { claimed: false };
        };
        self.changes.insert(StateKey::Will(epoch));
        let KeptWill {
            client_id, will, ..
        } = kept;
        self.hand_on(
            &client_id,
            &will.message,
            retained_version,
            targets,
            effects,
        );
        self.wills.note_published(&client_id, now);
        Response::Claimed { claimed: true }
    }
}
