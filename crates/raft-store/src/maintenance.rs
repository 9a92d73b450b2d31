//! Backup, restore, recovery from a lost majority, and offline verification.

pub(crate) mod backup;
pub(crate) mod restore;
pub(crate) mod verify;
