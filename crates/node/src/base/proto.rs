//! Generated from `proto/logins.proto`, `proto/peers.proto` and `proto/query.proto`.
#![allow(
    missing_docs,
    unnameable_types,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::allow_attributes_without_reason,
    clippy::too_many_lines,
    clippy::missing_errors_doc,
    clippy::use_self,
    clippy::or_fun_call,
    clippy::str_to_string,
    reason = "generated"
)]

tonic::include_proto!("holdfast.peers.v1");

/// The exchange of verified passwords.
pub(crate) mod logins {
    tonic::include_proto!("holdfast.logins.v1");
}

/// The queries that nodes send each other to serve the admin API.
pub(crate) mod query {
    tonic::include_proto!("holdfast.query.v1");
}
