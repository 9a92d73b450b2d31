//! Clients and their connections: `/clients`.

use serde::{Deserialize, Serialize};

use super::sessions::Session;

/// One page of `GET /clients`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct ClientPage {
    pub(crate) clients: Vec<Client>,
    /// The nodes that did not respond. Data that only they hold is missing.
    pub(crate) incomplete: Vec<u16>,
    /// Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next_cursor: Option<String>,
}

/// A client that is connected or has a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Client {
    pub(crate) client_id: String,
    /// The user that owns the session; null for a client without a username.
    pub(crate) user: Option<String>,
    pub(crate) connected: bool,
    /// The node that holds the connection.
    pub(crate) node: Option<u16>,
    pub(crate) shard: u16,
    /// `None` if the session ends with its connection.
    pub(crate) session: Option<Session>,
    /// `None` if the client is offline or its node did not respond.
    pub(crate) connection: Option<Connection>,
    pub(crate) losses: Losses,
}

/// The response to `GET /clients/{id}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[cfg_attr(test, schemars(rename = "ClientAlone"))]
pub(crate) struct ClientDetails {
    #[serde(flatten)]
    pub(crate) client: Client,
    /// The nodes that did not respond. Data that only they hold is missing.
    pub(crate) incomplete: Vec<u16>,
    /// The most recent disconnection; null if no node has a record of it.
    pub(crate) last_end: Option<Disconnection>,
}

/// An open connection of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Connection {
    /// The remote address of the client.
    pub(crate) address: String,
    pub(crate) listener: String,
    pub(crate) since: String,
    /// The MQTT version: `3.1`, `3.1.1` or `5.0`.
    pub(crate) protocol: String,
    pub(crate) keep_alive_s: u32,
    pub(crate) user: Option<String>,
    pub(crate) bytes_received: u64,
    pub(crate) bytes_sent: u64,
    /// Memory that the node holds for this connection.
    pub(crate) held_bytes: u64,
}

/// Where, when and why a connection ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Disconnection {
    pub(crate) node: u16,
    pub(crate) at: String,
    pub(crate) reason: String,
}

/// The lost messages of a client, as counted by the responding nodes since they started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Losses {
    /// Messages to the client that were dropped.
    pub(crate) dropped: u64,
    /// Messages from the client that were rejected.
    pub(crate) refused: u64,
    /// The `reason` label of `holdfast_messages_dropped_total`.
    pub(crate) last_reason: Option<String>,
    /// Truncated to 128 characters.
    pub(crate) last_topic: Option<String>,
    pub(crate) last_at: Option<String>,
}

/// The response to `DELETE /clients/{id}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Kicked {
    /// The node that held the connection.
    pub(crate) node: u16,
    /// Whether the disconnection was recorded before the request returned.
    pub(crate) closed: bool,
}
