//! Connections to peers: dialing, authentication, and verification of identity and history.

pub(crate) mod cancellation;
pub(crate) mod connections;
pub(crate) mod dialer;
pub mod identify;
pub(crate) mod identity;
pub mod local_history;
pub(crate) mod per_peer;
pub mod security;
