//! Name lookups for HTTP clients.
//!
//! ureq's own resolver discards a lookup that outlasts its request. With a slow name server, no
//! request would succeed, and each would leave a thread and a socket behind.

use std::io;

use http::Uri;
use ureq::config::Config;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::NextTimeout;

/// Resolves names with [`raft_store::look_up`].
#[derive(Debug)]
pub(super) struct SharedLookups;

impl Resolver for SharedLookups {
    fn resolve(
        &self,
        uri: &Uri,
        _config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let invalid = || ureq::Error::BadUri("expected http://HOST or https://HOST".to_owned());
        let default_port = match uri.scheme_str() {
            Some("http") => 80,
            Some("https") => 443,
            Some(_) | None => return Err(invalid()),
        };
        let host = uri.host().ok_or_else(invalid)?.trim_matches(['[', ']']);
        let port = uri.port_u16().unwrap_or(default_port);
        let found = raft_store::look_up(host, port, *timeout.after).map_err(io::Error::other)?;
        let mut addresses = self.empty();
        for address in found {
            if addresses.try_push(address).is_err() {
                break;
            }
        }
        Ok(addresses)
    }
}
