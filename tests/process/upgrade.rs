//! Upgrades from earlier releases.

mod earlier_releases;
mod finalize;
mod migration;
mod rolling_groups;
pub(crate) mod rolling_upgrade;
