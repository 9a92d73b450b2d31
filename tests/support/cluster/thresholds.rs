//! Draws the broker's internal thresholds from a test's seed, so that a few clients reach the paths
//! that otherwise need thousands.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::time::Duration;

use super::{Cluster, NodeId};
use crate::http;
use crate::scale::Random;
use crate::wait::let_pass;

/// The values that each threshold is drawn from.
const CHOICES: [(&str, &[u64]); 10] = [
    ("broadcast_recipients", &[1, 2, 3]),
    ("turn_recipients", &[1, 2, 64]),
    ("pass_messages", &[1, 2, 32]),
    ("publisher_work", &[1, 200, 600]),
    ("receipt_window_bytes", &[1, 10_000]),
    // Without a tiny value, so that messages stay in the queue. Node 1 has one.
    ("fan_out_bytes", &[2_000, 10_000, 32 << 20]),
    ("replay_page_messages", &[1, 2, 64]),
    ("held_messages", &[1, 2, 4_096]),
    ("lookahead_acks", &[1, 2]),
    // With the lower value, a connection waits for a turn after each packet.
    ("turn_micros", &[1, 10_000]),
];
/// The thresholds that a run must reach to be conclusive.
const REQUIRED: [&str; 3] = ["broadcast_recipients", "publisher_work", "fan_out_bytes"];
/// Counters restart with their node, so they are read often.
const SCRAPE_INTERVAL: Duration = Duration::from_secs(2);

/// The internal thresholds of a cluster's nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Thresholds {
    /// The defaults.
    Production,
    /// Drawn for each node from the seed.
    Drawn,
}

impl Thresholds {
    /// The environment variable for a node, if it needs one.
    pub(super) fn variable(self, seed: u64, node: NodeId) -> Option<(OsString, OsString)> {
        let mut random = Random::new(seed.wrapping_add(node.into()));
        let drawn = CHOICES.map(|(name, values)| match (name, node) {
            ("fan_out_bytes", 1) => format!("{name}=1"),
            _ => format!("{name}={}", random.choose(values)),
        });
        (self == Self::Drawn).then(|| ("HOLDFAST_TEST_THRESHOLDS".into(), drawn.join(",").into()))
    }
}

/// The thresholds that any node of a cluster has reported as reached.
#[derive(Debug)]
pub struct ReachedThresholds {
    admins: Vec<SocketAddr>,
    names: BTreeSet<String>,
}

impl ReachedThresholds {
    /// Starts without any.
    #[must_use]
    pub fn of(cluster: &Cluster) -> Self {
        let ids = cluster.ids().into_iter();
        Self {
            admins: ids.map(|id| cluster.admin(id)).collect(),
            names: BTreeSet::new(),
        }
    }

    /// Scrapes the nodes until it is canceled.
    pub async fn keep_scraping(&mut self) {
        loop {
            for admin in &self.admins {
                let (_, text) = http::get(*admin, "/metrics").await.unwrap_or_default();
                let samples = http::parse_metrics(&text).into_iter();
                let reached = samples.filter(|it| it.name == "holdfast_thresholds_reached_total");
                (self.names).extend(reached.filter_map(|mut it| it.labels.remove("threshold")));
            }
            let_pass(SCRAPE_INTERVAL).await;
        }
    }

    /// Reports the thresholds that were reached.
    ///
    /// # Panics
    /// When a required one was not.
    pub fn judge(&self) {
        crate::skip::report(&format!("thresholds reached: {:?}", self.names));
        let missing = REQUIRED.iter().filter(|name| !self.names.contains(**name));
        let missing: Vec<_> = missing.collect();
        assert!(missing.is_empty(), "inconclusive: not reached: {missing:?}");
    }
}
