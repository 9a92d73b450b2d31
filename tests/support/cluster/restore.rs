//! A cluster that starts from a backup.

use std::path::Path;

use tokio::process::Command;

use super::{Cluster, ClusterOptions};

impl Cluster {
    /// Creates node 1's data directory with `holdfast backup restore`, and starts all nodes.
    ///
    /// # Panics
    /// When the command fails, or the nodes do not become ready.
    pub async fn restored(name: &'static str, options: ClusterOptions, backup: &Path) -> Self {
        let mut cluster = Self::start(name, options).await;
        cluster.restore(backup).await;
        cluster
    }

    /// Replaces the data of all nodes with a backup.
    ///
    /// # Panics
    /// When the backup cannot be restored.
    pub async fn restore(&mut self, backup: &Path) {
        self.kill_all();
        let mut peers = Vec::new();
        for node in self.ids() {
            self.empty_disk(node);
            peers.push(self.peer(node));
        }
        let mut command = Command::new(&self.options.binary);
        command.args(["backup", "restore"]).arg(backup);
        command.arg("--data-dir").arg(self.data_dir(1));
        command.args(["--new-cluster", &peers.join(",")]);
        let output = command.output().await.expect("the binary starts");
        assert!(output.status.success(), "{output:?}");
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.contains("Start node 1"), "{said}");
        self.restart_all().await;
    }
}
