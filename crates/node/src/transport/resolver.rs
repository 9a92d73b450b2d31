//! Name lookups for HTTP clients.
//!
//! ureq's own resolver discards a lookup that outlasts its request. With a slow name server, no
//! request would succeed, and each would leave a thread and a socket behind.

use std::io;

use http::Uri;
use ureq::config::Config;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::NextTimeout;

use crate::base::server_url::HttpUrl;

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
        // Every connection passes here, including one for a redirect.
        let HttpUrl { host, port } = HttpUrl::parse(&uri.to_string())
            .map_err(|error| ureq::Error::BadUri(error.to_string()))?;
        let host = host.trim_matches(['[', ']']);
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
