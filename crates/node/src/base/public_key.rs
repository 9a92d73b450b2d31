//! Public keys for verifying signatures, parsed from the SubjectPublicKeyInfo of a certificate or a
//! PEM block (RFC 5280, section 4.1.2.7).

use x509_parser::asn1_rs::{Oid, oid};
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_PKCS1_RSAENCRYPTION,
    OID_SIG_ED25519,
};
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::RSAPublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

/// The supported RSA key sizes. Shorter keys are insecure, and `ring` rejects longer ones.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;

/// The names of common unsupported key types, for error messages.
const UNSUPPORTED: [(Oid<'_>, &str); 8] = [
    (oid!(1.2.840.113549.1.1.10), "RSASSA-PSS"),
    (oid!(1.2.840.10040.4.1), "DSA"),
    (oid!(1.3.101.113), "Ed448"),
    (oid!(1.3.101.110), "X25519"),
    (oid!(1.3.132.0.35), "P-521"),
    (oid!(1.3.132.0.10), "secp256k1"),
    (oid!(1.3.36.3.3.2.8.1.1.7), "brainpoolP256r1"),
    (oid!(1.3.36.3.3.2.8.1.1.11), "brainpoolP384r1"),
];

/// A public key of a supported type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PublicKey {
    /// An `RSAPublicKey` (RFC 8017, appendix A.1.1), DER.
    Rsa(Vec<u8>),
    /// An uncompressed point on the P-256 curve.
    P256(Vec<u8>),
    /// An uncompressed point on the P-384 curve.
    P384(Vec<u8>),
    /// The 32 bytes of an Ed25519 key.
    Ed25519(Vec<u8>),
}

/// Why a public key cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PublicKeyError {
    /// The bytes are not a SubjectPublicKeyInfo.
    #[error("malformed public key")]
    Malformed,
    /// The bytes are not an `RSAPublicKey`.
    #[error("malformed RSA public key")]
    MalformedRsa,
    /// The algorithm or the curve is not supported.
    #[error(
        "unsupported key type {}: expected RSA, ECDSA with P-256 or P-384, or Ed25519",
        name_of(.0)
    )]
    Unsupported(Oid<'static>),
    /// The size of the modulus is outside [`RSA_BITS`].
    #[error(
        "unsupported RSA key size of {bits} bits: expected {} to {}",
        RSA_BITS.start(),
        RSA_BITS.end()
    )]
    RsaSize { bits: usize },
}

impl PublicKey {
    /// Parses a SubjectPublicKeyInfo, the format of certificates and `BEGIN PUBLIC KEY`.
    ///
    /// # Errors
    /// The key is malformed, or its type or size is not supported.
    pub(crate) fn parse(der: &[u8]) -> Result<Self, PublicKeyError> {
        let (_, info) =
            SubjectPublicKeyInfo::from_der(der).map_err(|_why| PublicKeyError::Malformed)?;
        let kind = &info.algorithm.algorithm;
        let curve = info.algorithm.parameters.as_ref();
        let curve = curve.and_then(|parameters| Oid::try_from(parameters).ok());
        let key = info.subject_public_key.data.to_vec();
        if *kind == OID_PKCS1_RSAENCRYPTION {
            return Self::rsa(key);
        }
        if *kind == OID_SIG_ED25519 {
            return Ok(Self::Ed25519(key));
        }
        let is_on_curve = *kind == OID_KEY_TYPE_EC_PUBLIC_KEY;
        match curve.filter(|_| is_on_curve) {
            Some(curve) if curve == OID_EC_P256 => Ok(Self::P256(key)),
            Some(curve) if curve == OID_NIST_EC_P384 => Ok(Self::P384(key)),
            other => Err(PublicKeyError::Unsupported(Oid::to_owned(
                other.as_ref().unwrap_or(kind),
            ))),
        }
    }

    /// Parses an `RSAPublicKey`, the format of `BEGIN RSA PUBLIC KEY`.
    ///
    /// # Errors
    /// The key is malformed, too short or too long.
    pub(crate) fn rsa(der: Vec<u8>) -> Result<Self, PublicKeyError> {
        let (_, key) = RSAPublicKey::from_der(&der).map_err(|_why| PublicKeyError::MalformedRsa)?;
        let modulus = key.modulus;
        let bits = bits_of(modulus);
        if RSA_BITS.contains(&bits) {
            return Ok(Self::Rsa(der));
        }
        Err(PublicKeyError::RsaSize { bits })
    }
}

fn bits_of(number: &[u8]) -> usize {
    let mut bytes = number.iter().skip_while(|byte| **byte == 0);
    let first = bytes.next().copied().unwrap_or_default();
    let first_bits = usize::try_from(u8::BITS - first.leading_zeros()).unwrap_or_default();
    first_bits + 8 * bytes.count()
}

fn name_of(identifier: &Oid<'_>) -> String {
    let unsupported = UNSUPPORTED;
    let known = unsupported.iter().find(|(known, _)| known == identifier);
    known.map_or_else(|| identifier.to_id_string(), |(_, name)| (*name).to_owned())
}
