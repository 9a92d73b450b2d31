//! Upgrades from earlier releases.

mod earlier_releases;
mod finalize;
pub(crate) mod rolling_upgrade;
