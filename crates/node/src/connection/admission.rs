//! The identity, permissions and limits that apply to a client from its CONNECT on.

use std::sync::Arc;

use codec::{ClientId, Connect, ProtocolVersion};

use crate::access::AccessPolicy;
use crate::access::Principal;
use crate::access::acl::Rights;
use crate::access::refused::Refused;
use crate::cluster::broker::Broker;
use crate::delivery::backlog::LiveLimits;
use crate::metrics::causes::RejectCause;
use crate::metrics::count::{self, AclAction};

/// An authenticated client and the policy that admitted it.
pub(super) struct Admitted {
    pub(super) principal: Principal,
    pub(super) policy: Arc<AccessPolicy>,
}

impl Admitted {
    /// Returns the client's permissions for its client identifier, which may be an assigned one.
    pub(super) fn rights(&self, client_id: &ClientId) -> Rights {
        self.principal.rights(&self.policy, client_id.as_str())
    }
}

/// Checks that the ACL rules allow the client to publish its will.
///
/// # Errors
/// The client may not publish to the will topic.
pub(super) fn check_will(rights: &Rights, connect: &Connect) -> Result<(), Refused> {
    let Some(will) = connect.will.as_ref().filter(|_| rights.are_limited()) else {
        return Ok(());
    };
    let is_allowed = rights.may_publish(&will.message.topic);
    if count::acl_check(AclAction::Will, is_allowed) {
        return Ok(());
    }
    Err(Refused::of(RejectCause::Acl))
}

/// Returns the effective Keep Alive. Server Keep Alive applies only to MQTT 5.0 clients
/// [MQTT-3.2.2-21].
pub(super) fn keep_alive(connect: &Connect, max: Option<u16>) -> u16 {
    let requested = connect.keep_alive_s;
    match max {
        Some(max)
            if connect.version == ProtocolVersion::V5 && (requested == 0 || requested > max) =>
        {
            max
        }
        Some(_) | None => requested,
    }
}

/// Returns the mailbox limits for live messages, which equal those of a session's queue.
pub(super) fn live_limits(broker: &Broker) -> LiveLimits {
    let limits = broker.limits();
    LiveLimits {
        messages_max: usize::try_from(limits.queue_max_messages)
            .unwrap_or(usize::MAX)
            .max(1),
        bytes_max: usize::try_from(limits.queue_max_bytes).unwrap_or(usize::MAX),
    }
}
