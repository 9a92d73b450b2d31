//! Reads the keys that an identity provider publishes at `auth.jwt.jwks_url`.

use std::time::Duration;

use codec::Utf8;
use ureq::Agent;

use super::error::KeySetError;
use super::key_set;
use crate::access::credentials::Fingerprint;
use crate::base::secret_url::SecretUrl;
use crate::base::text_file;
use crate::config::JwtConfig;
use crate::transport::trust::{self, CaSource, HttpLimits, TrustError};

/// The names of the settings that hold the last good keys of a URL start with this.
pub(crate) const SETTING_PREFIX: &str = "jwks/";
/// The timeout of a request, for which a login may wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(4);
const RESPONSE_BYTES_MAX: u64 = 1024 * 1024;

/// A client of the provider.
#[derive(Debug)]
pub(crate) struct Provider {
    agent: Agent,
    pub(crate) url: SecretUrl,
    /// `auth.jwt.jwks_refresh`.
    pub(crate) interval: Duration,
}

/// Why a provider has supplied no keys. No message has the URL, which may contain a secret.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error(
        "the request failed: {0}; check auth.jwt.jwks_url, and auth.jwt.jwks_ca for a private CA"
    )]
    Request(#[from] ureq::Error),
    #[error(
        "the response has status {0}; set auth.jwt.jwks_url to the provider's jwks_uri, without a redirect"
    )]
    Status(u16),
    #[error("the response is not text")]
    Encoding,
    #[error("{0}; set auth.jwt.jwks_url to the provider's jwks_uri")]
    KeySet(#[from] KeySetError),
}

/// Returns the name of the setting for a URL, whose credentials do not matter. The name is stored,
/// so it must not depend on how a URL is normalized.
pub(crate) fn setting(url: &SecretUrl) -> Utf8 {
    let url: http::Uri = url.expose().parse().unwrap_or_default();
    let place = [
        url.scheme_str(),
        url.host(),
        url.path_and_query().map(|it| it.as_str()),
    ];
    let place = format!(
        "{} {}",
        place.map(Option::unwrap_or_default).join(" "),
        url.port_u16().unwrap_or(0)
    );
    let name = format!("{SETTING_PREFIX}{:016x}", Fingerprint::of(place).short());
    Utf8::try_from(name.as_str()).unwrap_or_default()
}

impl Provider {
    /// Creates the client without contacting the provider. Returns `None` if there is no URL.
    ///
    /// # Errors
    /// The CA certificates cannot be loaded.
    pub(crate) fn new(config: &JwtConfig) -> Result<Option<Self>, TrustError> {
        let Some(url) = config.jwks_url.clone() else {
            return Ok(None);
        };
        let ca = CaSource {
            setting: "auth.jwt.jwks_ca",
            file: config.jwks_ca.as_deref(),
        };
        let agent = trust::http_agent(url.expose(), ca, HttpLimits::new(TIMEOUT))?;
        Ok(Some(Self {
            agent,
            url,
            interval: config.jwks_refresh,
        }))
    }

    /// Returns the provider's keys in the form that the cluster stores. Blocks.
    ///
    /// # Errors
    /// The request fails, or the response has no usable key.
    pub(crate) fn fetch(&self) -> Result<String, FetchError> {
        // An idle connection would not outlast the interval.
        let request = self
            .agent
            .get(self.url.expose())
            .header("connection", "close");
        let (head, mut body) = request
            .header("cache-control", "no-cache")
            .call()?
            .into_parts();
        if head.status != http::StatusCode::OK {
            return Err(FetchError::Status(head.status.as_u16()));
        }
        let body = body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?;
        let text = text_file::decode(&body).map_err(|_problem| FetchError::Encoding)?;
        Ok(key_set::reduce(&text)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_credentials_of_a_url_do_not_select_its_keys() {
        let name = |url: &str| setting(&url.into());
        let plain = name("https://example.com/keys");
        assert_eq!(name("https://x:pencil@example.com/keys"), plain);
        for other in [
            "http://example.com/keys",
            "https://example.com:444/keys",
            "https://example.com/keys?p=2",
        ] {
            assert_ne!(name(other), plain, "{other}");
        }
    }
}
