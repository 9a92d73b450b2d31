//! Upgrades from earlier releases.

mod earlier_releases;
mod finalize;
mod migration;
mod rolling_groups;
mod rolling_retained;
pub(crate) mod rolling_upgrade;
