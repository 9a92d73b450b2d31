//! Parses certificate revocation lists (RFC 5280, section 5), and verifies their signatures.
//!
//! The CRL support of rustls is not used. It rejects version 1, which `openssl ca -gencrl` writes
//! unless a CRL number or extensions are configured, and it hashes the whole CRL in each handshake.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio_rustls::rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use webpki::RawPublicKeyEntity;
use x509_parser::extensions::{IssuingDistributionPoint, ParsedExtension, X509Extension};
use x509_parser::oid_registry::{
    OID_X509_EXT_DELTA_CRL_INDICATOR, OID_X509_EXT_ISSUER_DISTRIBUTION_POINT,
};
use x509_parser::parse_x509_crl;

use crate::base::pem::{self, PemError};
use crate::base::timestamp::rfc_3339;
use crate::transport::certificate::{self, CanonicalName, der_contents, split_der};
use crate::transport::client_certificate::Fingerprint;
use crate::transport::trust::provider;

/// A larger file is rejected. This is enough for about 400,000 entries in PEM.
const FILE_MIB_MAX: usize = 32;
/// The number of keys for which a CRL caches the result of its signature check. Further keys are
/// checked in each handshake.
const CACHED_KEYS_MAX: usize = 16;
const WARNING_MAX_S: i64 = 14 * 86_400;
const WARNING_DIVISOR: i64 = 4;

/// One revocation list.
#[derive(Debug)]
pub(super) struct Crl {
    pub(super) issuer: CanonicalName,
    pub(super) validity: CrlValidity,
    pub(super) scope: Scope,
    /// The public key of the CA in `client_ca` that has signed this CRL, if any has.
    pub(super) signer_key: Option<Vec<u8>>,
    revoked: HashSet<Fingerprint>,
    /// The bytes that the signature covers.
    signed: Vec<u8>,
    signature: Vec<u8>,
    /// The algorithms that match the signature, one per key type.
    algorithms: Vec<&'static dyn SignatureVerificationAlgorithm>,
    /// Public keys, each with whether it has signed this CRL.
    checked_keys: Mutex<Vec<(Vec<u8>, bool)>>,
}

/// The validity period of a CRL, in Unix seconds.
#[derive(Clone, Debug)]
pub(crate) struct CrlValidity {
    /// The human-readable name of the issuer.
    pub(crate) issuer: String,
    pub(crate) this_update: i64,
    /// The time at which the CRL expires.
    pub(crate) next_update: i64,
}

/// How close a CRL is to its expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CrlStage {
    Current,
    ExpiresSoon,
    Expired,
}

/// The position of a certificate in a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Position {
    Leaf,
    Intermediate,
}

/// The part of its issuer's certificates that a CRL covers (RFC 5280, section 5.2.5).
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scope {
    only: Option<Position>,
    /// The names of the distribution point; empty if the CRL is not limited to one.
    names: Vec<String>,
}

/// Why a CRL file cannot be used. `number` is the position of a CRL in the file, starting at 1.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CrlError {
    #[error(
        "the file is larger than {} MiB: remove expired certificates from the CRL",
        FILE_MIB_MAX
    )]
    TooLarge,
    #[error(transparent)]
    Pem(#[from] PemError),
    #[error("CRL {number}: {defect}")]
    Invalid { number: usize, defect: Defect },
    #[error(
        "no CRL is issued by a CA in client_ca, so every certificate would be rejected: add the CRL of such a CA"
    )]
    NoTrustedIssuer,
    #[error(
        "the CRL of {0:?} is older than the one in use, and would admit revoked certificates: generate a new CRL"
    )]
    Outdated(String),
    #[error(
        "the CRL of {0:?} is missing, which would admit the clients of a revoked CA: keep the CRL, or remove the revoked CA from client_ca"
    )]
    Removed(String),
}

/// What makes one CRL unusable.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Defect {
    #[error("malformed, or not a CRL: inspect it with `openssl crl -noout -text -in FILE`")]
    Malformed,
    #[error("the nextUpdate field is missing: generate the CRL with a validity period")]
    NoNextUpdate,
    #[error(
        "unsupported signature algorithm: sign the CRL with SHA-256 and without RSA-PSS, such as with `openssl ca -gencrl -md sha256`"
    )]
    UnsupportedAlgorithm,
    #[error("delta CRLs are not supported: use the complete CRL")]
    Delta,
    #[error(
        "indirect CRLs, and CRLs for some reasons or for attribute certificates, are not supported: use the complete CRL of each CA"
    )]
    UnsupportedScope,
    #[error("unsupported critical extension {0}: generate the CRL without it")]
    CriticalExtension(String),
    #[error(
        "the signature does not match the key of {0:?} in client_ca: generate the CRL with that key, or remove it from the file"
    )]
    Signature(String),
}

/// Returns how long before its expiry a CRL causes warnings: a quarter of its lifetime, which
/// ranges from hours to years, and at most 14 days.
pub(crate) fn warning_s(lifetime_s: i64) -> i64 {
    (lifetime_s / WARNING_DIVISOR).clamp(0, WARNING_MAX_S)
}

/// Returns all CRLs in a PEM or DER file, at least one. Their signatures are not verified yet.
///
/// # Errors
/// The file contains no CRL, or any CRL that is malformed or not fully understood.
pub(super) fn parse_file(content: &[u8]) -> Result<Vec<Crl>, CrlError> {
    if content.len() > FILE_MIB_MAX << 20 {
        return Err(CrlError::TooLarge);
    }
    let mut crls = Vec::new();
    for block in pem::crls(content)? {
        let mut rest = block.as_slice();
        // DER files may be concatenated too.
        loop {
            let number = crls.len().saturating_add(1);
            let parsed = Crl::parse(rest);
            let (crl, after) = parsed.map_err(|defect| CrlError::Invalid { number, defect })?;
            crls.push(crl);
            rest = after;
            if rest.trim_ascii().is_empty() {
                break;
            }
        }
    }
    Ok(crls)
}

impl Crl {
    /// Returns whether one of two CRLs replaces the other. During a key rotation, two CAs have one name.
    pub(super) fn is_in_series_of(&self, other: &Self) -> bool {
        let keys = self.signer_key.as_ref().zip(other.signer_key.as_ref());
        (&self.issuer, &self.scope) == (&other.issuer, &other.scope)
            && keys.is_none_or(|(own, other)| own == other)
    }

    /// Parses the CRL at the start of `der`, and returns it with the bytes that follow it.
    fn parse(der: &[u8]) -> Result<(Self, &[u8]), Defect> {
        let (rest, parsed) = parse_x509_crl(der).map_err(|_error| Defect::Malformed)?;
        let next_update = parsed.next_update().ok_or(Defect::NoNextUpdate)?;
        let scope = Scope::of_extensions(parsed.extensions())?;
        let issuer = CanonicalName::new(der_contents(parsed.issuer().as_raw()));
        let mut revoked = HashSet::new();
        for entry in parsed.iter_revoked_certificates() {
            entry.extensions().iter().try_for_each(reject_if_critical)?;
            revoked.insert(Fingerprint::of_certificate(&issuer, entry.raw_serial()));
        }
        let signed: &[u8] = parsed.tbs_cert_list.as_ref();
        let crl = Self {
            issuer,
            validity: CrlValidity {
                issuer: parsed.issuer().to_string(),
                this_update: parsed.last_update().timestamp(),
                next_update: next_update.timestamp(),
            },
            scope,
            revoked,
            signed: signed.to_vec(),
            signature: parsed.signature_value.data.to_vec(),
            algorithms: signature_algorithms(der)?,
            signer_key: None,
            checked_keys: Mutex::new(Vec::new()),
        };
        Ok((crl, rest))
    }

    /// Returns whether this CRL lists a certificate.
    pub(super) fn lists(&self, certificate: Fingerprint) -> bool {
        self.revoked.contains(&certificate)
    }

    /// Returns the certificates that this CRL lists.
    pub(super) fn listed(&self) -> impl Iterator<Item = Fingerprint> {
        self.revoked.iter().copied()
    }

    /// Returns whether a SubjectPublicKeyInfo verifies the signature. The first call for a key
    /// hashes the whole CRL, and concurrent calls wait for its result.
    pub(super) fn is_signed_by(&self, key: &[u8]) -> bool {
        let mut checked_keys = self.checked_keys.lock();
        if let Some((_, is_signer)) = checked_keys.iter().find(|(checked, _)| checked == key) {
            return *is_signer;
        }
        let der = SubjectPublicKeyInfoDer::from(key);
        let is_signer = RawPublicKeyEntity::try_from(&der).is_ok_and(|signer| {
            self.algorithms.iter().any(|algorithm| {
                let verified = signer.verify_signature(*algorithm, &self.signed, &self.signature);
                verified.is_ok()
            })
        });
        if checked_keys.len() < CACHED_KEYS_MAX {
            checked_keys.push((key.to_vec(), is_signer));
        }
        is_signer
    }
}

impl CrlValidity {
    /// Returns the length of the validity period.
    pub(crate) fn lifetime_s(&self) -> i64 {
        self.next_update.saturating_sub(self.this_update)
    }

    /// Returns the expiry time in RFC 3339 format.
    pub(crate) fn next_update_text(&self) -> String {
        let since_epoch = Duration::from_secs(u64::try_from(self.next_update).unwrap_or(0));
        rfc_3339(SystemTime::UNIX_EPOCH + since_epoch)
    }

    /// Returns the stage at a Unix time. A CRL from the future is current: the clock of its issuer
    /// may be ahead, and it cannot be outdated.
    pub(super) fn stage(&self, now_s: i64) -> CrlStage {
        let left_s = self.next_update.saturating_sub(now_s);
        if left_s <= 0 {
            CrlStage::Expired
        } else if left_s < warning_s(self.lifetime_s()) {
            CrlStage::ExpiresSoon
        } else {
            CrlStage::Current
        }
    }
}

impl Scope {
    /// Returns whether a certificate of the CRL's issuer would be listed if it were revoked.
    pub(super) fn covers(&self, der: &[u8], position: Position) -> bool {
        if self.only.is_some_and(|only| only != position) {
            return false;
        }
        // A certificate without a distribution point belongs to no particular partition.
        self.names.is_empty()
            || certificate::distribution_points(der).is_some_and(|names| {
                names.is_empty() || names.iter().any(|name| self.names.contains(name))
            })
    }

    fn of_extensions(extensions: &[X509Extension<'_>]) -> Result<Self, Defect> {
        let mut scope = Self::default();
        for extension in extensions {
            if let ParsedExtension::IssuingDistributionPoint(point) = extension.parsed_extension() {
                scope = Self::of_point(point)?;
            } else if extension.oid == OID_X509_EXT_ISSUER_DISTRIBUTION_POINT {
                return Err(Defect::Malformed);
            } else if extension.oid == OID_X509_EXT_DELTA_CRL_INDICATOR {
                return Err(Defect::Delta);
            } else {
                reject_if_critical(extension)?;
            }
        }
        Ok(scope)
    }

    fn of_point(point: &IssuingDistributionPoint<'_>) -> Result<Self, Defect> {
        if point.indirect_crl
            || point.only_some_reasons.is_some()
            || point.only_contains_attribute_certs
        {
            return Err(Defect::UnsupportedScope);
        }
        let only = match (point.only_contains_user_certs, point.only_contains_ca_certs) {
            (false, false) => None,
            (true, false) => Some(Position::Leaf),
            (false, true) => Some(Position::Intermediate),
            (true, true) => return Err(Defect::Malformed),
        };
        let name = point.distribution_point.as_ref();
        let names = name.map(certificate::names_of).unwrap_or_default();
        Ok(Self { only, names })
    }
}

/// A CRL with an unknown critical extension must not be used (RFC 5280, sections 5.2 and 5.3).
fn reject_if_critical(extension: &X509Extension<'_>) -> Result<(), Defect> {
    if extension.critical {
        return Err(Defect::CriticalExtension(extension.oid.to_id_string()));
    }
    Ok(())
}

/// Returns the supported algorithms that match the `signatureAlgorithm` of a CRL, at least one.
fn signature_algorithms(
    der: &[u8],
) -> Result<Vec<&'static dyn SignatureVerificationAlgorithm>, Defect> {
    let (_, after_list) = split_der(der_contents(der)).ok_or(Defect::Malformed)?;
    let (identifier, _) = split_der(after_list).ok_or(Defect::Malformed)?;
    let mut algorithms = provider().signature_verification_algorithms.all.to_vec();
    algorithms.retain(|algorithm| *algorithm.signature_alg_id() == *identifier);
    if algorithms.is_empty() {
        return Err(Defect::UnsupportedAlgorithm);
    }
    Ok(algorithms)
}
