//! Client Identifier.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use crate::error::DecodeError;
use crate::primitive::check_utf8;

/// The Client Identifier of a session: 1 to 65,535 bytes of MQTT UTF-8 [MQTT-3.1.3-2].
///
/// Owns its text, so that a long-lived session does not pin the read buffer of its CONNECT. A clone
/// is one atomic increment. Compared byte by byte.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct ClientId(Arc<str>);

impl ClientId {
    /// Validates and copies `text`.
    ///
    /// # Errors
    /// [`DecodeError::ClientIdEmpty`] if `text` is empty, or the error for an invalid string.
    pub fn new(text: &str) -> Result<Self, DecodeError> {
        if text.is_empty() {
            return Err(DecodeError::ClientIdEmpty);
        }
        Ok(Self(Arc::from(check_utf8(text.as_bytes())?)))
    }

    /// Returns the Client Identifier as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Ord for ClientId {
    fn cmp(&self, other: &Self) -> Ordering {
        // The rows of one session are sorted by clones of its ID, which may be long.
        if Arc::ptr_eq(&self.0, &other.0) {
            return Ordering::Equal;
        }
        self.0.cmp(&other.0)
    }
}

impl PartialOrd for ClientId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl TryFrom<&str> for ClientId {
    type Error = DecodeError;

    fn try_from(text: &str) -> Result<Self, DecodeError> {
        Self::new(text)
    }
}

impl Borrow<str> for ClientId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}
