//! A URL that may contain a password or a token.

use std::fmt;

use super::redaction;

/// A URL whose `Display` and `Debug` hide the username, password, query values and fragment. The
/// text is not validated, so that an invalid URL can be reported safely too.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SecretUrl(String);

impl SecretUrl {
    /// Returns the full text. Use it to connect, and never in a log or an error.
    pub(crate) fn expose(&self) -> &str {
        &self.0
    }
}

impl From<String> for SecretUrl {
    fn from(url: String) -> Self {
        Self(url)
    }
}

impl From<&str> for SecretUrl {
    fn from(url: &str) -> Self {
        Self(url.to_owned())
    }
}

impl fmt::Display for SecretUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redaction::url(&self.0))
    }
}

impl fmt::Debug for SecretUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&redaction::url(&self.0), f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_expose_returns_the_secrets() {
        let text = "https://x:swordfish@x/a?key=swordfish";
        let url = SecretUrl::from(text);
        let shown = "https://(not shown)@x/a?key=(not shown)";
        assert_eq!(url.to_string(), shown);
        assert_eq!(format!("{url:?}"), format!("{shown:?}"));
        assert_eq!(url.expose(), text);
    }
}
