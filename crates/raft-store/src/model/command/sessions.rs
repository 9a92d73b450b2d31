//! What the commands carry that change a session.

use codec::{ClientId, Message, Qos, SubscriptionIdentifier, TopicFilter, TopicName, Utf8, Will};
use session::{SessionLimits, Subscription};

use crate::model::ids::{Epoch, Holder, ShardId};

/// CONNECT as the shard sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connect {
    /// Client identifier from the CONNECT packet.
    pub client_id: ClientId,
    /// Where its new connection lives.
    pub holder: Holder,
    /// Discard an existing session [MQTT-3.1.2-4].
    pub clean_start: bool,
    /// Seconds; 0 ends the session with the connection, `u32::MAX` never.
    pub session_expiry_interval_s: u32,
    /// The client's Receive Maximum.
    pub receive_maximum: u16,
    /// Bounds that the accepting node gives the session.
    pub limits: SessionLimits,
    /// To be published when the connection is lost.
    pub will: Option<Will>,
    /// The user name that the client has shown to be; `None`: it is anonymous. A session that is
    /// there must belong to the same, or the command is refused.
    pub owner: Option<Utf8>,
}

/// A connection is closed and all that it sent was answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disconnect {
    /// Client whose connection is closed.
    pub client_id: ClientId,
    /// Epoch of the closed connection.
    pub epoch: Epoch,
    /// Overrides CONNECT's interval (v5 DISCONNECT).
    pub session_expiry_interval_s: Option<u32>,
    /// What becomes of its will.
    pub ending: Ending,
}

/// SUBSCRIBE of a session that this shard hosts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscribe {
    /// Client whose session gets the subscriptions.
    pub client_id: ClientId,
    /// Epoch of the connection that sent SUBSCRIBE.
    pub epoch: Epoch,
    /// Topic filters with their subscription options, in packet order.
    pub filters: Vec<(TopicFilter, Subscription)>,
    /// Retained messages will be read for it: from now until its `DeliverRetained { last }` the
    /// session notes which versions it got live.
    pub reads_retained: bool,
}

/// A session that comes from another broker, whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportSession {
    /// Client whose session it is.
    pub client_id: ClientId,
    /// The user that it belongs to; `None`: the first one that connects.
    pub owner: Option<Utf8>,
    /// Seconds from now until the session ends, unless its client comes.
    pub session_expiry_interval_s: u32,
    /// Bounds that the importing node gives the session.
    pub limits: SessionLimits,
    /// Topic filters with their subscription options.
    pub filters: Vec<(TopicFilter, Subscription)>,
    /// What waits for the client, oldest first.
    pub queue: Vec<QueuedMessage>,
}

/// A message in the queue of an imported session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedMessage {
    /// The message, with the QoS and RETAIN flag that the client is to get.
    pub message: Message,
    /// Identifiers of the subscriptions that it has matched.
    pub identifiers: Vec<SubscriptionIdentifier>,
}

/// Retained messages that were read for a new subscription of a session that this shard hosts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeliverRetained {
    /// Client whose session gets the retained messages.
    pub client_id: ClientId,
    /// Epoch of the connection for which the retained messages were read.
    pub epoch: Epoch,
    /// Retained messages in the order in which the client gets them.
    pub copies: Vec<RetainedCopy>,
    /// The read that `Subscribe` announced is over.
    pub last: bool,
    /// Per filter what is left to read behind these copies, `None` for nothing: where the
    /// session's next connection goes on. Says nothing below cluster version 4.
    pub rests: Vec<(TopicFilter, Option<RetainedRest>)>,
}

/// How a connection ended, for its will.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// DISCONNECT with 0x00: the will goes unpublished [MQTT-3.14.4-3].
    Normal,
    /// Anything else: the will is published when it is due [MQTT-3.1.2-8].
    Abnormal,
}

/// A retained message on its way to a new subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedCopy {
    /// The message as stored.
    pub message: Message,
    /// Version under which the retained message was stored.
    pub version: u64,
    /// The effective QoS, 1 or 2.
    pub qos: Qos,
    /// Of the subscription that it is for.
    pub identifier: Option<SubscriptionIdentifier>,
    /// What is left of its lifetime.
    pub expires_in_ms: Option<u64>,
}

/// What is left to read of the retained messages for a subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetainedRest {
    /// Per shard, from 0 on, the newest version that is read: what is newer comes live. Empty as
    /// long as no barrier has told.
    pub newest: Vec<u64>,
    /// The shard that is read next.
    pub shard: ShardId,
    /// The topic there behind which the next page begins; `None`: at the first one.
    pub after: Option<TopicName>,
}
