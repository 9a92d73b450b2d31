//! Reads the names, the validity period and the key of an X.509 certificate.

use std::io;

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{Any, FromDer as _, ParseResult};
use x509_parser::extensions::{DistributionPointName, GeneralName, ParsedExtension};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

use crate::config::IdentityFrom;

/// The maximum length of an identity, which keeps it short enough to log as a username.
const IDENTITY_BYTES_MAX: usize = 256;

/// The fields of a certificate that the broker uses (RFC 5280, section 4.1).
#[derive(Debug)]
pub(super) struct Certificate {
    /// The issuer name, in DER.
    pub(super) issuer: Vec<u8>,
    /// The serial number, as the contents of its DER integer.
    pub(super) serial: Vec<u8>,
    /// The start and end of the validity period, in Unix seconds.
    pub(super) validity: (i64, i64),
    /// The subject name, in DER.
    pub(super) subject: Vec<u8>,
    /// The SubjectPublicKeyInfo, in DER.
    pub(super) public_key: Vec<u8>,
    /// The common name of the subject.
    pub(super) common_name: Option<String>,
    /// The first subject alternative name that is text.
    pub(super) alternative_name: Option<String>,
}

/// Returns the identity of a client from its verified certificate.
///
/// # Errors
/// The certificate lacks the name that `from` selects, or the name is not usable.
pub(super) fn identity(certificate: &CertificateDer<'_>, from: IdentityFrom) -> io::Result<String> {
    let certificate = parse(certificate)?;
    let name = match from {
        IdentityFrom::Username => None,
        IdentityFrom::CertificateCn => certificate.common_name,
        IdentityFrom::CertificateSan => certificate.alternative_name,
    };
    name.filter(|name| is_usable(name)).ok_or_else(|| {
        invalid("the client certificate has no usable name of the type that identity_from selects")
    })
}

/// Returns whether a name can serve as a username.
pub(super) fn is_usable(name: &str) -> bool {
    !name.is_empty() && name.len() <= IDENTITY_BYTES_MAX && !name.chars().any(char::is_control)
}

/// Returns the start and end of the validity period, in Unix seconds.
///
/// # Errors
/// The certificate is malformed.
pub(super) fn validity(certificate: &CertificateDer<'_>) -> io::Result<(i64, i64)> {
    parse(certificate).map(|certificate| certificate.validity)
}

/// Returns the SubjectPublicKeyInfo of a certificate, in DER.
///
/// # Errors
/// The certificate is malformed.
pub(crate) fn key_of_certificate(certificate: &[u8]) -> io::Result<Vec<u8>> {
    parse(&certificate.into()).map(|certificate| certificate.public_key)
}

/// How to replace a certificate of X.509 version 1.
pub(crate) const REISSUE_AS_VERSION_3: &str = "X.509 version 1 is not supported: sign the request again with extensions, such as `openssl x509 -req ... -extfile <(echo subjectAltName=DNS:NAME)`";

/// Returns the subject of a certificate if it is older than X.509 version 3, which TLS requires of
/// every certificate except that of a root CA.
pub(crate) fn subject_if_outdated(certificate: &[u8]) -> Option<String> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    (parsed.version() != X509Version::V3).then(|| parsed.subject().to_string())
}

/// Parses a certificate without verifying it.
///
/// # Errors
/// The certificate is malformed.
pub(super) fn parse(certificate: &CertificateDer<'_>) -> io::Result<Certificate> {
    let malformed =
        |error: &dyn std::fmt::Display| invalid(&format!("malformed certificate: {error}"));
    let (rest, parsed) = parse_x509_certificate(certificate).map_err(|error| malformed(&error))?;
    if !rest.is_empty() {
        return Err(malformed(&"trailing data"));
    }
    let names = parsed.subject_alternative_name();
    let names = names.map_err(|error| malformed(&error))?;
    let names = names.map_or(&[][..], |extension| &extension.value.general_names);
    let common_name = parsed.subject().iter_common_name().next();
    let validity = parsed.validity();
    Ok(Certificate {
        issuer: parsed.issuer().as_raw().to_vec(),
        serial: parsed.raw_serial().to_vec(),
        validity: (
            validity.not_before.timestamp(),
            validity.not_after.timestamp(),
        ),
        subject: parsed.subject().as_raw().to_vec(),
        public_key: parsed.public_key().raw.to_vec(),
        common_name: common_name.and_then(|name| name.as_str().ok().map(str::to_owned)),
        alternative_name: names.iter().find_map(text_of),
    })
}

/// Returns the subject, issuer and serial number of a certificate, escaped for the log.
pub(super) fn describe(certificate: &[u8]) -> String {
    let Ok((_, parsed)) = parse_x509_certificate(certificate) else {
        return "malformed certificate".to_owned();
    };
    let (subject, issuer) = (parsed.subject().to_string(), parsed.issuer().to_string());
    let serial = &parsed.tbs_certificate.serial;
    format!("subject {subject:?}, issuer {issuer:?}, serial {serial:02X}")
}

/// Returns the names of the CRL distribution points of a certificate (RFC 5280, section 4.2.1.13),
/// or `None` if the certificate is malformed.
pub(super) fn distribution_points(certificate: &[u8]) -> Option<Vec<String>> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let mut names = Vec::new();
    for extension in parsed.extensions() {
        if let ParsedExtension::CRLDistributionPoints(list) = extension.parsed_extension() {
            let points = list.points.iter();
            let points = points.filter_map(|point| point.distribution_point.as_ref());
            names.extend(points.flat_map(names_of));
        }
    }
    Some(names)
}

/// Returns the names of a distribution point, in a form that is only meant for comparison.
pub(super) fn names_of(point: &DistributionPointName<'_>) -> Vec<String> {
    match point {
        DistributionPointName::FullName(names) => names.iter().map(ToString::to_string).collect(),
        DistributionPointName::NameRelativeToCRLIssuer(name) => vec![format!("{name:?}")],
    }
}

/// A distinguished name in a form for comparison (RFC 5280, section 7.1). It ignores string types,
/// ASCII case and extra spaces, because some tools encode the issuer of a CRL anew.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CanonicalName(Vec<u8>);

impl CanonicalName {
    /// Converts a name in DER, without its outer tag and length.
    pub(super) fn new(name: &[u8]) -> Self {
        let mut canonical = Vec::new();
        for attribute in der_values(name).flat_map(der_values) {
            let mut parts = der_values(attribute);
            let (oid, value) = (
                parts.next().unwrap_or_default(),
                parts.next().unwrap_or_default(),
            );
            let words = value
                .split(|byte| *byte == b' ')
                .filter(|word| !word.is_empty());
            let value = words.collect::<Vec<_>>().join(&b' ').to_ascii_lowercase();
            for part in [oid, &value] {
                canonical.extend(u64::try_from(part.len()).unwrap_or(u64::MAX).to_be_bytes());
                canonical.extend(part);
            }
        }
        Self(canonical)
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Returns the contents of consecutive DER values.
fn der_values(der: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(split_der(der), |(_, rest)| split_der(rest)).map(|(contents, _)| contents)
}

/// Returns the contents of the first DER value, and the bytes after that value.
pub(super) fn split_der(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let parsed: ParseResult<'_, Any<'_>> = Any::from_der(der);
    parsed.ok().map(|(rest, value)| (value.data, rest))
}

/// Removes the tag and length of a DER value. `webpki` represents names and keys in this form.
pub(super) fn der_contents(der: &[u8]) -> &[u8] {
    split_der(der).map_or(der, |(contents, _)| contents)
}

/// Returns an email address, DNS name or URI (RFC 5280, section 4.2.1.6).
fn text_of(name: &GeneralName<'_>) -> Option<String> {
    if let GeneralName::RFC822Name(text) | GeneralName::DNSName(text) | GeneralName::URI(text) =
        name
    {
        return Some((*text).to_owned());
    }
    None
}

fn invalid(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem.to_owned())
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, SanType};

    use super::*;

    fn certificate(common_name: Option<&str>, names: &[SanType]) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        if let Some(name) = common_name {
            params.distinguished_name.push(DnType::CommonName, name);
        }
        params.subject_alt_names = names.to_vec();
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().der().clone()
    }

    #[test]
    fn the_identity_is_the_common_name_or_the_first_textual_alternative_name() {
        let names = [
            SanType::IpAddress([127, 0, 0, 1].into()),
            SanType::Rfc822Name("a@example.com".try_into().unwrap()),
            SanType::DnsName("b.example.com".try_into().unwrap()),
        ];
        let presented = certificate(Some("Käthe"), &names);
        let of = |from| identity(&presented, from).unwrap();
        assert_eq!(of(IdentityFrom::CertificateCn), "Käthe");
        assert_eq!(of(IdentityFrom::CertificateSan), "a@example.com");
    }

    #[test]
    fn a_certificate_without_a_usable_name_is_rejected() {
        for (common_name, from) in [
            (None, IdentityFrom::CertificateCn),
            (Some(""), IdentityFrom::CertificateCn),
            (Some("a\nb"), IdentityFrom::CertificateCn),
            (Some("c"), IdentityFrom::CertificateSan),
        ] {
            let presented = certificate(common_name, &[]);
            assert!(
                identity(&presented, from).is_err(),
                "{common_name:?} {from:?}"
            );
        }
    }
}
