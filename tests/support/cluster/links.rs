//! Links between nodes that can be partitioned. Each node is reached through its own proxy, which
//! identifies the node that opened a connection.
//!
//! Nodes learn addresses from each other, so all peers must use the same address for a node.
//! Connections are therefore distinguished by source address: a node's are in 127.ID.0.0/16.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};

use super::NodeId;
use super::processes::Processes;
use super::resolver::{Resolver, host_name};
use crate::ports::Port;
use crate::proxy::{Link, Mode, Proxy, Way};

/// The proxy at the address of one machine.
#[derive(Debug)]
pub(super) struct Endpoint {
    proxy: Proxy,
    ip: Ipv4Addr,
    /// Set once the machine is gone: the stalled link of all further connections.
    abandoned: Arc<OnceLock<Link>>,
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        if let Some(link) = self.abandoned.get() {
            link.cut();
        }
    }
}

/// The proxies of a cluster, and the links between its nodes.
#[derive(Debug)]
pub(super) struct Links {
    pub(super) processes: Processes,
    endpoints: BTreeMap<NodeId, Endpoint>,
    /// Former addresses that a DNS record may still name.
    abandoned: Vec<(NodeId, Endpoint)>,
    /// Former ports stay reserved too: a node that still dials one must not reach another test.
    ports: Vec<Port>,
    /// From who opens the connection to who accepts it.
    links: BTreeMap<(NodeId, NodeId), Link>,
    resolver: Resolver,
    /// The nodes know each other by host name, not by IP address.
    are_named: bool,
}

impl Links {
    /// A proxy in front of each node.
    pub(super) fn new(nodes: &[(NodeId, SocketAddr)], resolver: Resolver, are_named: bool) -> Self {
        let ids = nodes.iter().map(|(id, _)| *id);
        let pairs = ids
            .clone()
            .flat_map(|from| ids.clone().map(move |to| (from, to)));
        let mut links = Self {
            processes: Processes::default(),
            endpoints: BTreeMap::new(),
            abandoned: Vec::new(),
            ports: Vec::new(),
            links: pairs.map(|pair| (pair, Link::default())).collect(),
            resolver,
            are_named,
        };
        for (id, target) in nodes {
            let ip = Ipv4Addr::new(127, u8::try_from(*id).expect("a few nodes"), 0, 1);
            links.resolver.set(*id, ip);
            let port = links.reserve_port();
            links.open(*id, (ip, port), *target);
        }
        links
    }

    /// `HOST:PORT` under which the other nodes know this one.
    pub(super) fn address(&self, id: NodeId) -> String {
        let address = self.endpoint(id).proxy.address();
        if self.are_named {
            return format!("{}:{}", host_name(id), address.port());
        }
        address.to_string()
    }

    pub(super) fn ip(&self, id: NodeId) -> Ipv4Addr {
        self.endpoint(id).ip
    }

    /// Adds the variables that put a process on its node's host.
    pub(super) fn extend(&self, id: NodeId, environment: &mut Vec<(OsString, OsString)>) {
        self.resolver.extend(environment, self.ip(id));
    }

    /// The proxy of a node that is dead refuses connections, as its host would.
    pub(super) fn listen(&self, id: NodeId, listens: bool) {
        self.endpoint(id).proxy.listen(listens);
    }

    /// Moves a node to another port; returns its former endpoint.
    pub(super) fn change_port(&mut self, id: NodeId, target: SocketAddr) -> Endpoint {
        let port = self.reserve_port();
        let former = self.open(id, (self.ip(id), port), target);
        former.expect("every node has an endpoint")
    }

    /// Moves a node to an IP address that it never had; returns its former endpoint.
    pub(super) fn change_ip(&mut self, id: NodeId, target: SocketAddr) -> Endpoint {
        assert!(self.are_named, "this cluster has no host names");
        let ip = Ipv4Addr::from_bits(self.ip(id).to_bits() + 1);
        let port = self.endpoint(id).proxy.address().port();
        let former = self.open(id, (ip, port), target);
        former.expect("every node has an endpoint")
    }

    /// Turns a former endpoint into an address that never responds.
    pub(super) fn abandon(&mut self, id: NodeId, endpoint: Endpoint) {
        let link = endpoint.abandoned.get_or_init(Link::default);
        link.set(Way::There, Mode::Stall);
        endpoint.proxy.listen(true);
        self.abandoned.push((id, endpoint));
    }

    pub(super) fn update_dns(&mut self, id: NodeId) {
        let ip = self.ip(id);
        self.resolver.set(id, ip);
        self.abandoned.retain(|(node, _)| *node != id);
    }

    /// Connections that `from` opens to `to`.
    pub(super) fn link(&self, from: NodeId, to: NodeId) -> &Link {
        self.links
            .get(&(from, to))
            .unwrap_or_else(|| panic!("there is no link from {from} to {to}"))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Link> {
        self.links.values()
    }

    fn reserve_port(&mut self) -> u16 {
        let port = Port::reserve();
        let number = port.address().port();
        self.ports.push(port);
        number
    }

    /// Starts a proxy that refuses connections until its node starts; returns the one before.
    fn open(
        &mut self,
        to: NodeId,
        (ip, port): (Ipv4Addr, u16),
        target: SocketAddr,
    ) -> Option<Endpoint> {
        let address = SocketAddr::from((ip, port));
        let abandoned = Arc::new(OnceLock::<Link>::new());
        let (links, processes) = (self.links.clone(), self.processes.clone());
        let stalled = Arc::clone(&abandoned);
        let proxy = Proxy::start_at(address, target, move |origin| {
            if let Some(stalled) = stalled.get() {
                return Some(stalled.clone());
            }
            let from = node_of_ip(origin).or_else(|| processes.node_at(origin, address))?;
            links.get(&(from, to)).cloned()
        });
        proxy.listen(false);
        let endpoint = Endpoint {
            proxy,
            ip,
            abandoned,
        };
        self.endpoints.insert(to, endpoint)
    }

    fn endpoint(&self, id: NodeId) -> &Endpoint {
        self.endpoints
            .get(&id)
            .unwrap_or_else(|| panic!("there is no node {id}"))
    }
}

fn node_of_ip(origin: SocketAddr) -> Option<NodeId> {
    let SocketAddr::V4(origin) = origin else {
        return None;
    };
    let [_, id, _, _] = origin.ip().octets();
    (id != 0).then(|| id.into())
}
