//! The URL of a PostgreSQL database, with the values of `sslmode` that libpq has.

use tokio_postgres::Config;

/// A parsed URL.
#[derive(Clone, Debug)]
pub(crate) struct PostgresUrl {
    pub(crate) config: Config,
    /// Whether it has `sslmode=verify-full`.
    pub(crate) verifies: bool,
}

impl PostgresUrl {
    /// Returns whether a URL has a scheme of PostgreSQL.
    pub(crate) fn has_scheme(url: &str) -> bool {
        url.starts_with("postgres://") || url.starts_with("postgresql://")
    }

    /// Returns `None` if the URL is invalid or has no host. The reason could quote a password.
    pub(crate) fn parse(url: &str) -> Option<Self> {
        let (base, query) = url.split_once('?').unwrap_or((url, ""));
        let verifies = query.split('&').any(|it| it == "sslmode=verify-full");
        let query = query.replace("sslmode=verify-full", "sslmode=require");
        let config: Config = format!("{base}?{query}").parse().ok()?;
        (Self::has_scheme(url) && !config.get_hosts().is_empty())
            .then_some(Self { config, verifies })
    }
}

#[cfg(test)]
mod tests {
    use tokio_postgres::config::SslMode;

    use super::*;

    #[test]
    fn only_verify_full_verifies_and_unknown_parameters_are_invalid() {
        for (query, expected) in [
            ("", Some((SslMode::Prefer, false))),
            ("?sslmode=require", Some((SslMode::Require, false))),
            (
                "?port=1&sslmode=verify-full",
                Some((SslMode::Require, true)),
            ),
            ("?sslmode=verify-ca", None),
            ("?sslmode=verify-fully", None),
            ("?sslrootcert=a", None),
        ] {
            let url = PostgresUrl::parse(&format!("postgres://x@x/iot{query}"));
            let found = url.map(|it| (it.config.get_ssl_mode(), it.verifies));
            assert_eq!(found, expected, "{query}");
        }
        assert!(PostgresUrl::parse("postgres:///iot").is_none());
    }
}
