//! Backup, restore, recovery from a lost majority, and offline verification.
//!
//! | File | Purpose |
//! |---|---|
//! | `backup.rs` | The backup format and its errors; `backup/` writes and reads it |
//! | `restore.rs` | Creating a cluster from a backup, or from one surviving node |
//! | `verify.rs` | Checking the databases of a stopped node, for `holdfast check` |

pub(crate) mod backup;
pub(crate) mod restore;
pub(crate) mod verify;
