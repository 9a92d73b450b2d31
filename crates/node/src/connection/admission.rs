//! What holds for a client from its CONNECT on, apart from the session: who it is, what it may do,
//! and its limits.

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

/// Who the client has shown to be, and by what that was decided.
pub(super) struct Admitted {
    pub(super) principal: Principal,
    pub(super) policy: Arc<AccessPolicy>,
}

impl Admitted {
    /// What it may do under its client identifier, which may be an assigned one.
    pub(super) fn rights(&self, client_id: &ClientId) -> Rights {
        self.principal.rights(&self.policy, client_id.as_str())
    }
}

/// Checks whether the rules let the client publish its will.
///
/// # Errors
/// The client may not publish what its will says.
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

/// Server Keep Alive binds v5 clients only [MQTT-3.2.2-21].
pub(super) fn keep_alive(connect: &Connect, max: Option<u16>) -> u16 {
    let asked = connect.keep_alive_s;
    match max {
        Some(max) if connect.version == ProtocolVersion::V5 && (asked == 0 || asked > max) => max,
        Some(_) | None => asked,
    }
}

/// A live mailbox holds as much as a session's queue.
pub(super) fn live_limits(broker: &Broker) -> LiveLimits {
    let limits = broker.limits();
    LiveLimits {
        messages_max: usize::try_from(limits.queue_max_messages)
            .unwrap_or(usize::MAX)
            .max(1),
        bytes_max: usize::try_from(limits.queue_max_bytes).unwrap_or(usize::MAX),
    }
}
