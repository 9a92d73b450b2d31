//! The recent activity of the whole cluster: `GET /cluster/history`.

use serde::{Deserialize, Serialize};

/// The response to `GET /cluster/history`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct ClusterHistory {
    /// The usual interval between two samples.
    pub(crate) every_s: u64,
    /// Oldest first.
    pub(crate) samples: Vec<ClusterSample>,
}

/// One interval, summed over the nodes that responded at that time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct ClusterSample {
    /// The end of the interval, in milliseconds since 1970.
    pub(crate) at_ms: u64,
    pub(crate) interval_ms: u64,
    /// The connected clients at the end of the interval.
    pub(crate) connections: u64,
    /// The messages in all stored queues at the end of the interval, without those in flight.
    pub(crate) queued: u64,
    /// The messages received during the interval.
    pub(crate) received: u64,
    /// The messages sent to clients during the interval, without those for sinks and bridges.
    pub(crate) sent: u64,
    /// The messages dropped during the interval.
    pub(crate) dropped: u64,
    /// The estimated median time to acknowledge a PUBLISH; null if there was none.
    pub(crate) ack_p50_us: Option<u64>,
    /// The estimated 99th percentile of that time.
    pub(crate) ack_p99_us: Option<u64>,
}
