//! Checks that no two sockets of a node bind the same address.

use std::net::{IpAddr, SocketAddr};

use super::reader::Reader;
use super::{AdminConfig, ClusterConfig, ListenerConfig};

/// Reports every address that conflicts with an earlier one.
pub(super) fn check(
    reader: &mut Reader,
    listeners: &[ListenerConfig],
    cluster: &ClusterConfig,
    admin: &AdminConfig,
) {
    let listeners = listeners.iter().enumerate();
    let mut sockets: Vec<(String, SocketAddr)> = listeners
        .filter_map(|(index, listener)| {
            Some((format!("listener.{index}.bind"), listener.bind.address()?))
        })
        .collect();
    if !cluster.is_single_node() {
        sockets.push(("cluster.listen".to_owned(), cluster.listen));
    }
    sockets.push(("admin.bind".to_owned(), admin.bind));
    for (index, (key, address)) in sockets.iter().enumerate() {
        let mut earlier = sockets.iter().take(index);
        if let Some((earlier_key, _)) = earlier.find(|(_, earlier)| overlap(*earlier, *address)) {
            reader.conflict(
                &[earlier_key, key],
                "two sockets of this node use the same address: choose a different port",
            );
        }
    }
}

/// Returns whether binding both addresses would fail. `0.0.0.0` covers every IPv4 address. Whether
/// `[::]` does too depends on the host, so that case is not reported.
fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let is_any = |address: IpAddr| address.is_unspecified();
    one.port() == other.port()
        && one.port() != 0
        && one.is_ipv4() == other.is_ipv4()
        && (one.ip() == other.ip() || is_any(one.ip()) || is_any(other.ip()))
}
