//! Membership, availability and recovery of the cluster.

mod availability;
mod comparison;
mod disk_replacement;
mod drain;
pub(crate) mod histories;
mod identity;
pub(crate) mod membership;
mod node_down;
mod quorum_lost;
mod recover;
mod slow_disks;
mod slowest_disk;
