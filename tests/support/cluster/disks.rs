//! Data directories that are unmounted, copied, reverted, or mounted in the place of another one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Cluster, NodeId, tar};

/// A data directory that no node uses. It is deleted with its cluster.
#[derive(Debug)]
pub struct Disk(PathBuf);

impl Cluster {
    /// Detaches the data directory from a stopped node, which then starts with an empty one.
    ///
    /// # Panics
    /// When the node runs or has no directory.
    #[must_use]
    pub fn unmount(&self, id: NodeId) -> Disk {
        let disk = self.spare_disk(id, "unmounted");
        fs::rename(self.data_dir(id), &disk.0).expect("the node has a directory");
        disk
    }

    /// Copies the data directory of a stopped node, as a VM snapshot does.
    ///
    /// # Panics
    /// When the node runs or has no directory.
    #[must_use]
    pub fn copy_disk(&self, id: NodeId) -> Disk {
        let disk = self.spare_disk(id, "copied");
        let mut copy = Command::new("cp");
        let status = copy.arg("-a").arg(self.data_dir(id)).arg(&disk.0).status();
        assert!(status.expect("cp is installed").success(), "{copy:?}");
        disk
    }

    /// Gives a stopped node this data directory, and deletes the one that it had.
    ///
    /// # Panics
    /// When the node runs.
    pub fn mount(&self, id: NodeId, disk: Disk) {
        assert!(!self.is_started(id), "node {id} is running");
        self.history
            .note(format!("node {id} gets another data directory"));
        if self.data_dir(id).exists() {
            fs::remove_dir_all(self.data_dir(id)).expect("the directory is ours");
        }
        fs::rename(disk.0, self.data_dir(id)).expect("the directory is ours");
    }

    /// Replaces the data directories of all nodes with those that [`Cluster::pack_directories`] has packed.
    ///
    /// # Panics
    /// When a node runs, or `tar` fails.
    pub fn unpack_directories(&self, archive: &Path) {
        for id in self.ids() {
            assert!(!self.is_started(id), "node {id} is running");
            if self.data_dir(id).exists() {
                fs::remove_dir_all(self.data_dir(id)).expect("the directory is ours");
            }
        }
        tar(&["-xzf"], archive, self.directory.path(), &[]);
    }

    fn spare_disk(&self, id: NodeId, action: &str) -> Disk {
        assert!(!self.is_started(id), "node {id} is running");
        self.history
            .note(format!("the data directory of node {id} is {action}"));
        let parent = tempfile::tempdir_in(self.directory.path());
        let parent = parent.expect("the temporary directory is writable");
        Disk(parent.keep().join("disk"))
    }
}
