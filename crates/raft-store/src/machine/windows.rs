//! PURE. Windows that a connection has widened, and the messages in flight beyond the client's own.

use codec::ClientId;

use super::{Machine, SessionRecord};
use crate::model::command::{Effect, Refusal, Response, SetWindow};
use crate::model::feature::Feature;

impl SessionRecord {
    /// Returns the window that the client last connected with.
    fn own_window(&self) -> u16 {
        let meta = self.session.as_deref().map(session::Session::meta);
        match (self.widening.own_window, meta) {
            (0, Some(meta)) => meta.limits.window(meta.client_receive_maximum),
            (window, _) => window,
        }
    }
}

impl Machine {
    /// Changes the window and the lookahead of an open connection, and fills them.
    pub(super) fn set_window(&mut self, set: &SetWindow, effects: &mut Vec<Effect>) -> Response {
        let (now, client_id) = (self.time, &set.client_id);
        if self.current_session(client_id, set.epoch).is_none() {
            return Response::Refused(Refusal::StaleEpoch);
        }
        let (mut outputs, assigns_ahead) = (Vec::new(), self.has(Feature::Lookahead));
        if let Some(record) = self.sessions.get_mut(client_id) {
            if assigns_ahead {
                record.widening.own_window = record.own_window();
                record.widening.lookahead = set.lookahead;
            }
            if let Some(session) = &mut record.session {
                session.set_window(now, set.window, &mut outputs);
            }
        }
        self.apply_inputs(client_id, [], &mut outputs);
        self.process_outputs(client_id, &mut outputs, effects);
        Response::Done
    }

    /// Returns the positions below `before` that a purge removes although they are in flight. A QoS 2
    /// message stays, because the client may hold its packet ID.
    fn purgeable_in_flight(&self, client_id: &ClientId, before: u64) -> impl Iterator<Item = u64> {
        let record = self
            .sessions
            .get(client_id)
            .filter(|_| self.has(Feature::Lookahead));
        let beyond =
            record.and_then(|it| Some(it.session.as_ref()?.in_flight_beyond(it.own_window())));
        beyond
            .into_iter()
            .flatten()
            .take_while(move |position| *position < before)
            .filter(|position| !self.is_spared_loan(client_id, *position))
    }

    /// Returns whether `PurgeQueue` has anything left to remove below a position.
    #[must_use]
    pub fn has_purgeable(&self, client_id: &ClientId, before: u64) -> bool {
        self.queued_positions(client_id)
            .is_some_and(|it| it.start < before)
            || self.purgeable_in_flight(client_id, before).next().is_some()
            || self.group_with_waiting(client_id, before).is_some()
    }

    /// Purges messages in flight as far as the budget allows, and returns their number. The queue comes
    /// first, because it would refill the window.
    pub(super) fn purge_in_flight(
        &mut self,
        client_id: &ClientId,
        before: u64,
        effects: &mut Vec<Effect>,
    ) -> u64 {
        let allowance = usize::try_from(self.budget.allowance()).unwrap_or(usize::MAX);
        let positions = Vec::from_iter(self.purgeable_in_flight(client_id, before).take(allowance));
        if positions.is_empty()
            || self
                .queued_positions(client_id)
                .is_some_and(|it| it.start < before)
        {
            return 0;
        }
        let (count, mut outputs) = (
            u64::try_from(positions.len()).unwrap_or(u64::MAX),
            Vec::new(),
        );
        self.budget.spend(count);
        if let Some(session) = self
            .sessions
            .get_mut(client_id)
            .and_then(|it| it.session.as_mut())
        {
            for position in positions {
                session.purge_in_flight(position, &mut outputs);
            }
        }
        self.apply_inputs(client_id, [], &mut outputs);
        self.process_outputs(client_id, &mut outputs, effects);
        let record = self.sessions.get(client_id);
        if let Some((holder, session)) = record.and_then(|it| it.holder.zip(it.session.as_deref()))
        {
            let in_flight = self.in_flight(session);
            effects.push(Effect::Resync { holder, in_flight });
        }
        count
    }
}
