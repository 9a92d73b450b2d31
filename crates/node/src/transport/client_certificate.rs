//! The identifiers of a verified client certificate, which suffice to check it for revocation.
//!
//! They are stored with wills and read by other nodes and releases, so neither the JSON form nor
//! the computation of a fingerprint may change.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest as _, Sha256};

use super::certificate::CanonicalName;

const FINGERPRINT_BYTES: usize = 16;

/// The certificate chain that a client was admitted with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClientCertificate {
    /// The listener that verified the chain.
    pub(super) listener: Arc<str>,
    /// The CA in `client_ca` at which the chain ends.
    pub(super) ca: Fingerprint,
    /// The client's certificate, followed by the intermediate certificates.
    pub(super) chain: Box<[Fingerprint]>,
}

/// A truncated SHA-256 hash that identifies a certificate or a CA. Subjects and keys are given in DER,
/// without their outer tag and length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Fingerprint([u8; FINGERPRINT_BYTES]);

impl Fingerprint {
    /// Identifies a certificate as a CRL does (RFC 5280, section 4.1.2.2).
    pub(super) fn of_certificate(issuer: &CanonicalName, mut serial: &[u8]) -> Self {
        // Some CAs omit the zero byte that keeps a serial number positive.
        while let [0, rest @ ..] = serial {
            serial = rest;
        }
        Self::of_pair(issuer.as_bytes(), serial)
    }

    /// Identifies a CA. Renewing its certificate does not change the result.
    pub(super) fn of_ca(subject: &[u8], public_key: &[u8]) -> Self {
        Self::of_pair(subject, public_key)
    }

    fn of_pair(name: &[u8], value: &[u8]) -> Self {
        let mut hash = Sha256::new();
        hash.update(u64::try_from(name.len()).unwrap_or(u64::MAX).to_be_bytes());
        hash.update(name);
        hash.update(value);
        let digest: [u8; 32] = hash.finalize().into();
        let mut bytes = [0; FINGERPRINT_BYTES];
        for (byte, hashed) in bytes.iter_mut().zip(digest) {
            *byte = hashed;
        }
        Self(bytes)
    }
}

impl Serialize for Fingerprint {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&URL_SAFE_NO_PAD.encode(self.0))
    }
}

impl<'de> Deserialize<'de> for Fingerprint {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(D::Error::custom)?;
        let bytes = <[u8; FINGERPRINT_BYTES]>::try_from(bytes.as_slice());
        bytes.map(Self).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_stable() {
        // CN=CA
        let issuer = CanonicalName::new(b"\x31\x0B\x30\x09\x06\x03\x55\x04\x03\x0C\x02CA");
        let certificate = ClientCertificate {
            listener: "tls".into(),
            ca: Fingerprint::of_ca(b"ca", b"key"),
            chain: Box::new([Fingerprint::of_certificate(&issuer, &[0, 0x80])]),
        };
        let json = r#"{"listener":"tls","ca":"t7F-DrJo1X2_cGqBZzrAzw","chain":["asuyKOizq5gbFHsB8ISbIg"]}"#;
        assert_eq!(serde_json::to_string(&certificate).unwrap(), json);
        let parse = |json: &str| serde_json::from_str::<ClientCertificate>(json).ok();
        assert_eq!(parse(json), Some(certificate));
        assert_eq!(parse(r#"{"listener":"tls","ca":"AAAA","chain":[]}"#), None);
    }
}
