//! Resource usage of a node: resident memory, disk and its own counters.

use std::path::Path;

use super::{Cluster, NodeId};

impl Cluster {
    /// Resident memory of a running node in bytes, as the system counts it.
    ///
    /// # Panics
    /// When it does not run.
    #[must_use]
    pub fn resident_bytes(&self, id: NodeId) -> u64 {
        self.status_bytes(id, "VmRSS:")
    }

    /// The peak resident memory of a node's process, in bytes.
    ///
    /// # Panics
    /// When it does not run.
    #[must_use]
    pub fn peak_resident_bytes(&self, id: NodeId) -> u64 {
        self.status_bytes(id, "VmHWM:")
    }

    /// The ID of a node's process.
    ///
    /// # Panics
    /// When it does not run.
    #[must_use]
    pub fn process_id(&self, id: NodeId) -> u32 {
        self.node(id).process.as_ref().expect("it runs").id()
    }

    fn status_bytes(&self, id: NodeId, field: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process_id(id)));
        let status = status.expect("a process that runs has a status");
        let line = status.lines().find_map(|line| line.strip_prefix(field));
        let kibibytes = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        kibibytes.expect("a line with this field") << 10
    }

    /// Bytes of all files in a node's data directory.
    #[must_use]
    pub fn disk_bytes(&self, id: NodeId) -> u64 {
        directory_bytes(&self.node(id).data_dir)
    }

    /// The sum of all samples of one metric that have this label; 0 when there is none.
    pub async fn metric(&self, id: NodeId, name: &str, label: (&str, &str)) -> f64 {
        self.reported(id, name, label).await.unwrap_or(0.0)
    }

    /// The sum of all samples of one metric that have this label, if there is one. Raft and storage
    /// gauges are refreshed about once per second, and are absent until the first refresh.
    pub async fn reported(&self, id: NodeId, name: &str, label: (&str, &str)) -> Option<f64> {
        let (label, value) = label;
        let samples = self.metrics(id).await;
        let matching = samples.iter().filter(|sample| {
            sample.name == name && sample.labels.get(label).is_some_and(|found| found == value)
        });
        let values = matching.map(|sample| sample.value);
        values.reduce(|sum, value| sum + value)
    }

    /// Whether a node has purged entry `index` from the log of a shard. A purge is seen with a
    /// delay, never early.
    pub async fn has_purged(&self, id: NodeId, shard: u16, index: f64) -> bool {
        let label = ("shard", &*shard.to_string());
        let gauge = async |name| self.reported(id, name, label).await;
        // In this order, a refresh between the two scrapes can only lower the difference.
        let applied = gauge("holdfast_raft_applied_index").await;
        let entries = gauge("holdfast_raft_log_entries").await;
        let both = applied.zip(entries);
        both.is_some_and(|(applied, entries)| applied - entries >= index)
    }
}

/// Files come and go while a node works: those that are gone count nothing.
fn directory_bytes(directory: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(directory) else {
        return 0;
    };
    let sizes = entries.flatten().map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_bytes(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    });
    sizes.sum()
}
