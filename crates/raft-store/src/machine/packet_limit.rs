//! PURE. Records the largest packet that a session's connections could have been sent.
//!
//! A QoS 2 job that may have been sent must stay with its session [MQTT-4.8.2-4]. After a node has failed,
//! only this limit shows that a job in flight was too large to send, and may go to another member.

use std::num::NonZeroU32;

use codec::ClientId;

use super::Machine;
use crate::model::command::Connect;
use crate::model::feature::Feature;

impl Machine {
    /// Returns the size above which no message in flight can have been sent, if there is one.
    #[must_use]
    pub fn packet_limit(&self, client_id: &ClientId) -> Option<NonZeroU32> {
        self.sessions.get(client_id)?.packet_bytes_max
    }

    /// Returns that size once a connection has resumed or created the session.
    pub(super) fn packet_limit_after(&self, connect: &Connect) -> Option<NonZeroU32> {
        if !self.has(Feature::PacketLimits) {
            return None;
        }
        let own = connect.packet_bytes_max?;
        let session = self.session(&connect.client_id);
        if connect.clean_start || session.is_none_or(|it| it.resume().is_empty()) {
            return Some(own);
        }
        Some(own.max(self.packet_limit(&connect.client_id)?))
    }
}
