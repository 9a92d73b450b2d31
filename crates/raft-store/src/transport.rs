//! Connections to peers: dialing, authentication, and verification of identity and history.
//!
//! | File | Purpose |
//! |---|---|
//! | `cancellation.rs` | Ending a request stream when its caller abandons the call |
//! | `connections.rs` | The Raft clients for each peer, shared by all shards |
//! | `dialer.rs` | Tracking peer addresses, opening channels, and admitting incoming calls |
//! | `identify.rs` | The `Identify` RPC, and the decision whether a node may participate |
//! | `identity.rs` | The metadata that identifies the caller and receiver of each call |
//! | `local_history.rs` | The local history, and its comparison with the histories of peers |
//! | `lookups.rs` | Host name lookups that outlast a connection attempt |
//! | `per_peer.rs` | A lazily created client for each peer |
//! | `security.rs` | Peer authentication with a shared secret or mutual TLS |

pub(crate) mod cancellation;
pub(crate) mod connections;
pub(crate) mod dialer;
pub mod identify;
pub(crate) mod identity;
pub mod local_history;
pub(crate) mod lookups;
pub(crate) mod per_peer;
pub mod security;
pub(crate) mod tcp;
