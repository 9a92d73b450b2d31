//! PURE. The limits that the log sets for all queues of a shard (decision 0067).

use codec::ClientId;
use session::SessionLimits;

use super::{Machine, SessionRecord, is_group_queue};
use crate::model::command::{Refusal, Response};
use crate::model::feature::Feature;
use crate::model::paging::{Paging, QueueLimits};

impl SessionRecord {
    /// Returns the limits that currently apply to the session; `None` if it is not hosted.
    pub(super) fn limits(
        &self,
        client_id: &ClientId,
        paging: Option<&Paging>,
    ) -> Option<SessionLimits> {
        let connected_with = self.session.as_deref()?.meta().limits;
        let logged = paging.and_then(|paging| paging.queue_limits);
        Some(logged.map_or(connected_with, |logged| {
            let mut limits = logged.of_session(connected_with, self.disk_limit(logged));
            if is_group_queue(client_id) || self.is_sink_queue(client_id) {
                let (messages_max, bytes_max) = self.room(connected_with, logged);
                limits.queue_messages_max = messages_max;
                limits.queue_bytes_max = bytes_max.min(self.disk_limit(logged));
            }
            limits
        }))
    }

    /// Returns the messages and bytes that a group or sink with these `declared` limits may queue, apart from
    /// the disk share.
    pub(super) fn room(&self, declared: SessionLimits, logged: QueueLimits) -> (u32, u64) {
        let messages = declared.queue_messages_max.min(logged.messages_max);
        let bytes = declared.queue_bytes_max.min(logged.bytes_max);
        (
            messages.saturating_add(logged.messages_max.saturating_mul(self.extra_queues)),
            bytes.saturating_add(logged.bytes_max.saturating_mul(self.extra_queues.into())),
        )
    }

    /// Returns the size that the disk share allows the queue.
    pub(super) fn disk_limit(&self, mut logged: QueueLimits) -> u64 {
        if let Some(share) = &mut logged.disk_share_bytes {
            *share = share.saturating_mul(u64::from(self.extra_queues).saturating_add(1));
        }
        let kept_bytes = self.queue.as_ref().map_or(0, |queue| queue.kept_bytes);
        logged.disk_limit(self.queue_bytes(), kept_bytes)
    }
}

impl Machine {
    /// Returns the limits of all queues; `None` while each session has those that it connected with.
    #[must_use]
    pub fn queue_limits(&self) -> Option<QueueLimits> {
        self.paging.as_ref()?.queue_limits
    }

    pub(super) fn set_queue_limits(&mut self, limits: QueueLimits) -> Response {
        let is_supported = self.maintains_queues()
            && (limits.in_flight_max.is_none() || self.has(Feature::InFlightBound));
        let Some(paging) = self.paging.as_mut().filter(|_| is_supported) else {
            return Response::Refused(Refusal::Malformed);
        };
        let before = paging.queue_limits.replace(limits);
        if before.is_some_and(|it| it.in_flight_max.is_some()) && limits.in_flight_max.is_none() {
            self.touch_narrowed_borrowers();
        }
        Response::Done
    }

    /// Passes the client and queued bytes of up to `max` sessions after `after` to `visit`. Returns
    /// the cursor for the next page, or `None` at the end.
    pub fn visit_queue_sizes(
        &self,
        after: Option<&ClientId>,
        max: usize,
        mut visit: impl FnMut(&ClientId, u64),
    ) -> Option<ClientId> {
        let mut last = None;
        for (client_id, record) in self.records_after(after).take(max) {
            visit(
                client_id,
                record
                    .queue_bytes()
                    .saturating_add(self.waiting_bytes(client_id)),
            );
            last = Some(client_id);
        }
        last.cloned()
    }
}
