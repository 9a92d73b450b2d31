//! In-memory message delivery: local connections, routes to shards and peers, and the queues
//! between them.

pub(crate) mod ahead_of_log;
pub(crate) mod backlog;
pub(crate) mod budget;
pub(crate) mod connect_order;
pub(crate) mod connection_status;
pub(crate) mod delayed_acks;
pub(crate) mod fan_out;
pub(crate) mod former_wills;
pub(crate) mod incarnation;
pub(crate) mod mail;
pub(crate) mod mailbox;
pub(crate) mod member_load;
pub(crate) mod newest;
pub(crate) mod outbox_targets;
mod overfull;
pub(crate) mod paused_publishers;
pub(crate) mod peer_stream;
pub(crate) mod peer_streams;
pub(crate) mod pressure;
pub(crate) mod progress;
pub(crate) mod receipt_window;
pub(crate) mod received;
pub(crate) mod recent_disconnects;
pub(crate) mod registry;
pub(crate) mod routes;
pub(crate) mod seen;
pub(crate) mod shared;
pub(crate) mod shared_choice;
pub(crate) mod stamp;
pub(crate) mod turn;
pub(crate) mod unacknowledged;
pub(crate) mod waiter;
