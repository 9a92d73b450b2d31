//! `[shutdown]`: how a node drains before it stops.

use std::time::Duration;

use super::reader::Reader;
use super::value::Table;

/// `[shutdown]`: how a node drains before it stops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ShutdownConfig {
    /// `drain_timeout`, 1s..1h: the time allowed for transferring leadership and disconnecting
    /// clients. After it, the remaining connections are closed immediately. Default 60s, because
    /// 100000 clients take 50s at the default `close_rate`.
    pub(crate) drain_timeout: Duration,
    /// `grace`, 0s..10m: how long the node keeps serving after it reports not ready, so that load
    /// balancers can react. Default 0s. Use a few seconds behind a load balancer.
    pub(crate) grace: Duration,
    /// `close_rate`, 1..1000000: clients disconnected per second. Default 2000, which two other
    /// nodes can admit at the default `limits.connect_rate`.
    pub(crate) close_rate: u32,
}

pub(super) fn read(reader: &mut Reader, root: &mut Table) -> ShutdownConfig {
    let mut section = reader.section(root, "shutdown");
    let second = Duration::from_secs(1);
    let config = ShutdownConfig {
        drain_timeout: section.duration("drain_timeout", second * 60, second..=second * 3_600),
        grace: section.duration("grace", Duration::ZERO, Duration::ZERO..=second * 600),
        close_rate: section.integer("close_rate", 2_000, 1..=1_000_000),
    };
    section.finish();
    config
}
