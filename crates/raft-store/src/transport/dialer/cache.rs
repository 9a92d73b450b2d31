//! `data_dir/peer-addresses.json`: the addresses at which the peers were last reached.
//!
//! During a rolling restart on Kubernetes, DNS may still return the former address of every peer.
//! The file only provides candidates, so it is not synced, and a corrupt one is ignored.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::model::ids::NodeId;

#[derive(Debug)]
pub(super) struct AddressCache {
    path: PathBuf,
    addresses: BTreeMap<u16, IpAddr>,
}

impl AddressCache {
    pub(super) fn read(data_dir: &Path) -> Self {
        let path = data_dir.join("peer-addresses.json");
        let addresses = fs::read(&path)
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self {
            path,
            addresses: addresses.unwrap_or_default(),
        }
    }

    pub(super) fn get(&self, node: NodeId) -> Option<IpAddr> {
        self.addresses.get(&node.0).copied()
    }

    /// Writes the file if one of these addresses is new.
    pub(super) fn update(&mut self, resolved: Vec<(NodeId, IpAddr)>) -> io::Result<()> {
        if resolved
            .iter()
            .all(|(node, ip)| self.get(*node) == Some(*ip))
        {
            return Ok(());
        }
        self.addresses
            .extend(resolved.into_iter().map(|(node, ip)| (node.0, ip)));
        fs::write(&self.path, serde_json::to_vec(&self.addresses)?)
    }
}
