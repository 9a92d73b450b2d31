//! `[sys_topics]`: statistics published as retained messages under `$SYS/`.

use std::time::Duration;

use super::reader::Reader;
use super::value::Table;

/// `[sys_topics]`: statistics published as retained messages under `$SYS/`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SysTopicsConfig {
    /// `enabled`. Default true, so that monitoring tools for Mosquitto work unchanged.
    pub(crate) enabled: bool,
    /// `interval`, 1s..1h: how often changed values are published. Default 10s, as in Mosquitto.
    pub(crate) interval: Duration,
    /// `presence`: whether connects and disconnects are published. Default false.
    pub(crate) presence: bool,
}

pub(super) fn read(reader: &mut Reader, root: &mut Table) -> SysTopicsConfig {
    let mut section = reader.section(root, "sys_topics");
    let second = Duration::from_secs(1);
    let config = SysTopicsConfig {
        enabled: section.boolean("enabled", true),
        interval: section.duration("interval", second * 10, second..=second * 3_600),
        presence: section.boolean("presence", false),
    };
    section.finish();
    config
}
