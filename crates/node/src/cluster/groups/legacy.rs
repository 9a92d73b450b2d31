//! Below cluster version 8: messages are assigned to members, and moved if those do not take them
//! (decision 0017).

pub(super) mod backlog;
pub(super) mod mover;
mod receivers;
pub(super) mod returns;
