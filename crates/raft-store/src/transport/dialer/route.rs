//! The current and candidate addresses of one peer.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::Dialer;
use super::socket::HostPort;
use crate::transport::identify::IdentifyClient;

/// Unverified addresses that are kept per peer; the oldest is dropped.
const HINTS_MAX: usize = 4;

/// The addresses and connection state of one peer.
#[derive(Debug, Default)]
pub(super) struct Route {
    /// `host:port`, from the table of members or the configuration.
    address: String,
    /// The port, if the host is a name. An IP address in the configuration is never overridden.
    named_port: Option<u16>,
    /// An address in the table of members, and the configured one where the peer responds instead.
    moved: Option<(String, String)>,
    /// The address where the expected node responded; used instead of DNS until a connection
    /// attempt fails.
    pub(super) pinned: Option<SocketAddr>,
    /// Where the last connection was opened.
    pub(super) last: Option<SocketAddr>,
    /// The addresses of the connections that `reset` closes. At most two are kept, which is enough
    /// to detect a difference.
    opened: Vec<SocketAddr>,
    /// Reused between calls, so that a frequently queried peer is not dialed each time.
    inquiry: Option<IdentifyClient>,
    hints: VecDeque<IpAddr>,
    failing_since: Option<Instant>,
    /// Closes the connections that were opened to an earlier location.
    pub(super) reset: CancellationToken,
    pub(super) hinted: Arc<Notify>,
    /// The peer's committed entries differ from this node's.
    pub(super) is_diverged: bool,
}

impl Route {
    pub(super) fn new(address: &str) -> Self {
        let mut route = Self::default();
        route.set_address(address);
        route
    }

    pub(super) fn address(&self) -> String {
        self.address.clone()
    }

    /// Sets the address. Open connections are kept, because nodes may be configured with different
    /// addresses for one peer.
    pub(super) fn set_address(&mut self, address: &str) {
        if self.address == address {
            return;
        }
        address.clone_into(&mut self.address);
        let named = HostPort::parse(address).ok().filter(HostPort::is_name);
        self.named_port = named.map(|named| named.port);
        (self.pinned, self.last, self.inquiry) = (None, None, None);
        self.hinted.notify_one();
    }

    pub(super) fn now_at(&self, listed: &str) -> String {
        let moved = self.moved.as_ref().filter(|(from, _)| from == listed);
        moved.map_or(listed, |(_, to)| to).to_owned()
    }

    pub(super) fn found_at(&mut self, listed: String, address: String) {
        self.set_address(&address);
        self.moved = Some((listed, address));
    }

    pub(super) fn resolved(&self) -> Option<IpAddr> {
        self.named_port.and(self.last).map(|last| last.ip())
    }

    pub(super) fn hint(&mut self, ip: IpAddr) {
        let ip = ip.to_canonical();
        let is_new = self.named_port.is_some() && !self.hints.contains(&ip);
        if is_new {
            self.hints.truncate(HINTS_MAX - 1);
            self.hints.push_front(ip);
        }
        if is_new || self.failing_since.is_some() {
            self.hinted.notify_one();
        }
    }

    /// Returns the inquiry to try first. While connections are failing, only a new connection
    /// proves anything.
    pub(super) fn inquiry(&mut self, dialer: &Dialer) -> IdentifyClient {
        self.inquiry.take_if(|_| self.failing_since.is_some());
        let new = || IdentifyClient::at(dialer, &self.address, self.pinned);
        self.inquiry.get_or_insert_with(new).clone()
    }

    /// Returns a client that opens a new connection.
    pub(super) fn new_inquiry(&self, dialer: &Dialer) -> IdentifyClient {
        IdentifyClient::at(dialer, &self.address, self.pinned)
    }

    /// Returns the other possible addresses of a peer that is listed by name; `None` stands for the
    /// current DNS result.
    pub(super) fn candidates(&self) -> Vec<Option<SocketAddr>> {
        let Some(port) = self.named_port else {
            return Vec::new();
        };
        let hints = self.hints.iter().map(|ip| SocketAddr::new(*ip, port));
        let others = hints.filter(|hint| Some(*hint) != self.last);
        self.last
            .into_iter()
            .chain(others)
            .map(Some)
            .chain([None])
            .collect()
    }

    pub(super) fn connected(&mut self, at: SocketAddr) {
        if self.opened.len() < 2 && !self.opened.contains(&at) {
            self.opened.push(at);
        }
        (self.last, self.failing_since) = (Some(at), None);
    }

    /// Records a failed attempt to connect to `tried`; `None` stands for the DNS result.
    pub(super) fn failed(&mut self, tried: Option<SocketAddr>) {
        // An attempt at a stale DNS address can outlast the discovery of the right one.
        if self.pinned.is_some() && self.pinned != tried {
            return;
        }
        self.pinned = None;
        self.failing_since.get_or_insert_with(Instant::now);
    }

    pub(super) fn failing_for(&self) -> Option<Duration> {
        self.failing_since.map(|since| since.elapsed())
    }

    /// Records that the expected node responded to an inquiry for `address`.
    pub(super) fn found(&mut self, address: &str, inquiry: IdentifyClient) {
        if let Some(at) = inquiry.reached().filter(|_| self.address == address) {
            self.inquiry = Some(inquiry);
            self.pin(at);
        }
    }

    fn pin(&mut self, at: SocketAddr) {
        if self.opened.iter().any(|opened| *opened != at) {
            std::mem::take(&mut self.reset).cancel();
            self.opened.clear();
        }
        (self.pinned, self.last, self.failing_since) = (Some(at), Some(at), None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(host: u8) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, host], 7400))
    }

    #[test]
    fn only_a_peer_that_is_listed_by_name_is_looked_for_elsewhere() {
        let (mut named, mut numeric) = (Route::new("node-2:7400"), Route::new("127.0.0.2:7400"));
        for host in 1..=9 {
            named.hint(at(host).ip());
            numeric.hint(at(host).ip());
        }
        assert_eq!(
            named.candidates(),
            [Some(9), Some(8), Some(7), Some(6), None].map(|host| host.map(at))
        );
        assert_eq!(numeric.candidates(), []);
    }

    #[test]
    fn a_verified_location_replaces_open_connections_and_lasts_until_it_fails() {
        let mut route = Route::new("node-2:7400");
        route.connected(at(1));
        let open = route.reset.clone();
        route.pin(at(1));
        assert!(!open.is_cancelled());
        route.connected(at(2));
        route.pin(at(2));
        assert!(open.is_cancelled() && route.pinned == Some(at(2)));
        route.failed(None);
        route.failed(Some(at(1)));
        assert!(route.pinned == Some(at(2)) && route.failing_for().is_none());
        route.failed(Some(at(2)));
        assert!(route.pinned.is_none() && route.failing_for().is_some());
    }
}
