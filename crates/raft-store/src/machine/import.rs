//! PURE. Import of a session from another broker. One command connects, subscribes and disconnects
//! as the client would, and then fills the queue.

use codec::Qos;
use session::{Body, Delivery};

use super::Machine;
use super::bodies::Referrers;
use crate::model::command::{
    Connect, Disconnect, Effect, Ending, ImportSession, Refusal, Response, Subscribe,
};
use crate::model::ids::{ConnectionId, Holder, Incarnation, NodeId};

/// Placeholder holder during the import. No node has id 0, so no node executes its effects.
const PLACEHOLDER_HOLDER: Holder = Holder {
    node: NodeId(0),
    incarnation: Incarnation(0),
    connection: ConnectionId(0),
};

impl Machine {
    pub(super) fn import_session(
        &mut self,
        import: ImportSession,
        effects: &mut Vec<Effect>,
    ) -> Response {
        let client_id = import.client_id;
        if self.sessions.contains_key(&client_id) {
            return Response::Refused(Refusal::NotOwner);
        }
        let connect = Connect {
            client_id: client_id.clone(),
            holder: PLACEHOLDER_HOLDER,
            clean_start: true,
            session_expiry_interval_s: import.session_expiry_interval_s,
            receive_maximum: 1,
            limits: import.limits,
            will: None,
            will_author: None,
            owner: import.owner,
        };
        let Response::Connected { epoch, .. } = self.connect(connect, effects) else {
            return Response::Refused(Refusal::Malformed);
        };
        let subscribe = Subscribe {
            client_id: client_id.clone(),
            epoch,
            filters: import.filters,
            reads_retained: false,
        };
        self.subscribe(subscribe, effects);
        let disconnect = Disconnect {
            client_id: client_id.clone(),
            epoch,
            session_expiry_interval_s: None,
            ending: Ending::Normal,
        };
        self.disconnect(&disconnect, effects);
        let queue = import.queue.into_iter();
        for queued in queue.filter(|queued| queued.message.qos != Qos::AtMostOnce) {
            let expires_at = self.expiry_of(&queued.message);
            let body = self.begin_body(&queued.message, expires_at, None, Referrers::One);
            let delivery = Delivery {
                body: Body::Stored(body.reference),
                qos: queued.message.qos,
                retain: queued.message.retain,
                identifiers: queued.identifiers,
                share: None,
            };
            self.offer(&client_id, delivery, false, effects);
            self.finish_body(&body);
        }
        Response::Done
    }
}
