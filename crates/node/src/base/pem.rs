//! Reads PEM files (RFC 7468).
//!
//! `rustls-pki-types` decodes the blocks. It accepts only well-formed input and reports no
//! position, so this module first locates each block and normalizes it. A block may be indented,
//! be joined into one line, or have headers. Text around the blocks is ignored.

use std::collections::BTreeSet;

use tokio_rustls::rustls::pki_types::pem::{PemObject, SectionKind};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::base::text_file::{self, EncodingError};

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";
const PRIVATE_KEY_LABELS: [&str; 3] = ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"];
const CRL_LABELS: [&str; 2] = ["X509 CRL", "CRL"];

/// The text between a `BEGIN` line and its `END` line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Block<'a> {
    /// The label of the `BEGIN` line, such as `PUBLIC KEY`.
    pub(crate) label: &'a str,
    /// The number of the `BEGIN` line, starting at 1.
    line: usize,
    body: &'a str,
}

/// Why a PEM file is invalid. No message quotes the body of a block, which may be secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PemError {
    /// The file is UTF-16.
    #[error(transparent)]
    Encoding(#[from] EncodingError),
    /// A block has no matching `END` line.
    #[error("line {line}: the PEM block has no matching -----END line")]
    MissingEnd { line: usize },
    /// An `END` line belongs to no block, so the block before it would be skipped.
    #[error("line {line}: the PEM block has no valid -----BEGIN line")]
    MissingBegin { line: usize },
    /// A PEM file also has content that may be a CRL in another format.
    #[error(
        "the file has binary data besides PEM: convert each CRL with `openssl crl -inform DER`"
    )]
    MixedCrls,
    /// A CRL file has a block that is neither a CRL nor a certificate.
    #[error("line {line}: unexpected {label} block: expected X509 CRL")]
    NotCrl { line: usize, label: String },
    /// The body of a block cannot be decoded.
    #[error("line {line}: invalid base64 after -----BEGIN {label}-----")]
    Base64 { line: usize, label: String },
    /// The file contains no certificate.
    #[error("no PEM certificate found: {0}")]
    NoCertificate(Found),
    /// The file contains no certificate revocation list.
    #[error("no PEM or DER CRL found: {0}")]
    NoCrl(Found),
    /// The file contains no private key.
    #[error("no PEM private key found: {0}")]
    NoPrivateKey(Found),
    /// The only private keys in the file require a password.
    #[error(
        "encrypted private keys are not supported: decrypt the key with `openssl pkey -in FILE -out NEW`"
    )]
    EncryptedKey,
}

/// The content of a file that lacks the expected block.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Found {
    /// PEM blocks with these labels.
    #[error("the file contains {}", .0.join(", "))]
    Labels(Vec<String>),
    /// No bytes.
    #[error("the file is empty")]
    Empty,
    /// A binary ASN.1 structure.
    #[error("the file is DER or PKCS #12; convert it to PEM with openssl")]
    Der,
    /// Anything else.
    #[error("the file has no line that starts with -----BEGIN")]
    NoBlock,
}

/// Returns all blocks in `text`. The result is empty if the text is not PEM.
///
/// # Errors
/// [`PemError::MissingEnd`].
pub(crate) fn blocks(text: &str) -> Result<Vec<Block<'_>>, PemError> {
    let mut blocks = Vec::new();
    let mut end = 0;
    for (start, _) in text.match_indices(BEGIN) {
        let (before, rest) = text.split_at(start);
        // Skip a marker inside a block.
        let Some(gap) = before.get(end..) else {
            continue;
        };
        // Skip a marker in a comment. A block may directly follow another one, as `cat` leaves them
        // if a file has no final newline.
        let line_prefix = gap.rsplit('\n').next().unwrap_or_default();
        if !text_file::trim(line_prefix).is_empty() {
            continue;
        }
        let line = 1 + before.matches('\n').count();
        let (label, body, after) = split_block(rest).ok_or(PemError::MissingEnd { line })?;
        end = text.len() - after.len();
        blocks.push(Block { label, line, body });
    }
    Ok(blocks)
}

/// Returns the blocks in `text`, and fails if one of them is damaged so that it would be skipped.
fn all_blocks(text: &str) -> Result<Vec<Block<'_>>, PemError> {
    let blocks = blocks(text)?;
    let ends = blocks
        .iter()
        .map(|block| block.line + block.body.matches('\n').count());
    let ends: BTreeSet<usize> = ends.collect();
    let mut lines = (1..).zip(text.split('\n'));
    match lines.find(|(line, text)| text.trim_start().starts_with(END) && !ends.contains(line)) {
        Some((line, _)) => Err(PemError::MissingBegin { line }),
        None => Ok(blocks),
    }
}

/// Returns all certificates in a file.
///
/// # Errors
/// The file contains no certificate, or a malformed block.
pub(crate) fn certificates(content: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let text = text_file::decode_lossy(content)?;
    let blocks = all_blocks(&text)?;
    let certificates = blocks.iter().filter(|block| block.label == "CERTIFICATE");
    let certificates: Vec<_> = certificates.map(Block::decode).collect::<Result<_, _>>()?;
    if certificates.is_empty() {
        return Err(PemError::NoCertificate(Found::new(content, &blocks)));
    }
    Ok(certificates)
}

/// Returns the DER encoding of each CRL block in a file, or the whole content of a DER file.
///
/// # Errors
/// The file contains no CRL, or a malformed block.
pub(crate) fn crls(content: &[u8]) -> Result<Vec<Vec<u8>>, PemError> {
    if is_der(content) {
        return Ok(vec![content.to_vec()]);
    }
    let text = text_file::decode_lossy(content)?;
    let blocks = all_blocks(&text)?;
    let is_crl = |block: &&Block<'_>| CRL_LABELS.contains(&block.label);
    let crls = blocks.iter().filter(is_crl).map(Block::der);
    let crls: Vec<_> = crls.collect::<Result<_, _>>()?;
    if crls.is_empty() {
        return Err(PemError::NoCrl(Found::new(content, &blocks)));
    }
    // Skipping a CRL would admit the certificates that it lists.
    if text.contains(|c: char| c.is_ascii_control() && !c.is_ascii_whitespace()) {
        return Err(PemError::MixedCrls);
    }
    let is_unexpected = |block: &&Block<'_>| !is_crl(block) && block.label != "CERTIFICATE";
    if let Some(&Block { label, line, .. }) = blocks.iter().find(is_unexpected) {
        let label = label.to_owned();
        return Err(PemError::NotCrl { line, label });
    }
    Ok(crls)
}

/// Returns the first unencrypted private key in a file.
///
/// # Errors
/// The file contains no such key, or a malformed block.
pub(crate) fn private_key(content: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    let text = text_file::decode_lossy(content)?;
    let blocks = blocks(&text)?;
    let key = blocks
        .iter()
        .find(|block| PRIVATE_KEY_LABELS.contains(&block.label) && !block.is_encrypted());
    match key {
        Some(key) => key.decode(),
        None if blocks.iter().any(Block::is_encrypted) => Err(PemError::EncryptedKey),
        None => Err(PemError::NoPrivateKey(Found::new(content, &blocks))),
    }
}

impl Block<'_> {
    /// Returns the decoded body, regardless of the label.
    ///
    /// # Errors
    /// [`PemError::Base64`].
    pub(crate) fn der(&self) -> Result<Vec<u8>, PemError> {
        // The library skips labels that it does not know, such as `RSA PUBLIC KEY`.
        let (_, der): (SectionKind, _) = self.decode_as("PUBLIC KEY")?;
        Ok(der)
    }

    fn is_encrypted(&self) -> bool {
        self.label == "ENCRYPTED PRIVATE KEY" || self.body.contains("4,ENCRYPTED")
    }

    fn decode<T: PemObject>(&self) -> Result<T, PemError> {
        self.decode_as(self.label)
    }

    fn decode_as<T: PemObject>(&self, label: &str) -> Result<T, PemError> {
        // Headers end with an empty line (RFC 1421, section 4.4).
        let body = match self.body.split_once("\n\n") {
            Some((headers, body)) if headers.contains(':') => body,
            Some(_) | None => self.body,
        };
        // Environment files often have the block on one line, with escaped line breaks.
        let body = body.replace("\\r", "").replace("\\n", "");
        let body: String = body.split_whitespace().collect();
        let normalized = format!("{BEGIN}{label}{DASHES}\n{body}\n-----END {label}{DASHES}\n");
        // The library tolerates a missing character, which would surface as malformed DER. Its
        // error is dropped because it quotes the body.
        T::from_pem_slice(normalized.as_bytes())
            .ok()
            .filter(|_| body.len().is_multiple_of(4))
            .ok_or_else(|| PemError::Base64 {
                line: self.line,
                label: self.label.to_owned(),
            })
    }
}

impl Found {
    fn new(content: &[u8], blocks: &[Block<'_>]) -> Self {
        if !blocks.is_empty() {
            return Self::Labels(blocks.iter().map(|block| block.label.to_owned()).collect());
        }
        match content {
            [] => Self::Empty,
            _ if is_der(content) => Self::Der,
            _ => Self::NoBlock,
        }
    }
}

/// Returns whether `content` starts with an ASN.1 sequence. 0x30 alone could be the digit 0.
fn is_der(content: &[u8]) -> bool {
    matches!(content, [0x30, 0x80..=0xFF, ..])
}

/// Splits the block at the start of `text` into its label, its body and the text after it. Returns
/// `None` if the block does not end.
fn split_block(text: &str) -> Option<(&str, &str, &str)> {
    let (label, rest) = text.strip_prefix(BEGIN)?.split_once(DASHES)?;
    let (body, after) = rest.split_once(&format!("-----END {label}{DASHES}"))?;
    (!label.contains('\n')).then_some((label, body, after))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: &str = "-----BEGIN X Y-----\nAAEC\nAwQF\n-----END X Y-----";

    #[test]
    fn surrounding_text_and_line_breaks_are_ignored() {
        for text in [
            BLOCK.to_owned(),
            format!("# of -----BEGIN X Y----- and so on\nsubject=/CN=a\n{BLOCK}\nthe end"),
            BLOCK.replace('\n', "\n  "),
            BLOCK.replace('\n', ""),
            BLOCK.replace('\n', " "),
            BLOCK.replace('\n', "\\n"),
            BLOCK.replacen('\n', "\nComment: a\n\n", 1),
        ] {
            let blocks = blocks(&text).unwrap();
            assert_eq!(blocks.len(), 1, "{text}");
            assert_eq!(blocks[0].label, "X Y");
            assert_eq!(blocks[0].der().unwrap(), [0, 1, 2, 3, 4, 5], "{text}");
        }
        let two = format!("{BLOCK}\n{BLOCK}");
        let two = blocks(&two).unwrap();
        assert_eq!((two.len(), two[1].line), (2, 5));
        assert!(blocks("a secret").unwrap().is_empty());
    }

    #[test]
    fn files_without_a_final_newline_can_be_concatenated() {
        for separator in ["", " ", "\u{feff}"] {
            let text = [BLOCK, BLOCK, BLOCK].join(separator);
            assert_eq!(blocks(&text).unwrap().len(), 3, "{text}");
        }
        let comment = format!("{BLOCK} # -----BEGIN X Y-----");
        assert_eq!(blocks(&comment).unwrap().len(), 1);
    }

    #[test]
    fn a_malformed_block_is_reported_with_its_line() {
        let open = format!("\n{}", BLOCK.replace("-----END", "---END"));
        let error = blocks(&open).unwrap_err().to_string();
        assert!(error.starts_with("line 2: "), "{error}");
        let broken = format!("\n\n{}", BLOCK.replace("AAEC", "A?EC"));
        let error = blocks(&broken).unwrap()[0].der().unwrap_err().to_string();
        assert!(
            error.starts_with("line 3: ") && !error.contains('?'),
            "{error}"
        );
    }

    #[test]
    fn a_block_that_would_be_skipped_is_reported() {
        let crl = BLOCK.replace("X Y", "X509 CRL");
        let with = |rest: &[u8]| crls(&[crl.as_bytes(), b"\n", rest].concat());
        assert_eq!(with(crl.as_bytes()).unwrap().len(), 2);
        let missing = Err(PemError::MissingBegin { line: 8 });
        assert_eq!(with(&crl.as_bytes()[1..]), missing);
        assert_eq!(with(format!("# new{crl}").as_bytes()), missing);
        assert_eq!(with(b"\x30\x82\x01\x0A"), Err(PemError::MixedCrls));
        assert!(matches!(
            with(BLOCK.as_bytes()),
            Err(PemError::NotCrl { line: 5, .. })
        ));

        let certificate = BLOCK.replace("X Y", "CERTIFICATE");
        let damaged = format!("{certificate}\n{}", certificate.replacen('-', "", 1));
        assert_eq!(
            certificates(damaged.as_bytes()),
            Err(PemError::MissingBegin { line: 8 })
        );
        let disabled = format!("{certificate}\n#{}", certificate.replace('\n', "\n#"));
        assert_eq!(certificates(disabled.as_bytes()).unwrap().len(), 1);
    }

    #[test]
    fn the_label_selects_the_key_format() {
        let key = |label| private_key(BLOCK.replace("X Y", label).as_bytes());
        assert!(matches!(key("PRIVATE KEY"), Ok(PrivateKeyDer::Pkcs8(_))));
        assert!(matches!(
            key("RSA PRIVATE KEY"),
            Ok(PrivateKeyDer::Pkcs1(_))
        ));
        assert!(matches!(key("EC PRIVATE KEY"), Ok(PrivateKeyDer::Sec1(_))));
        assert_eq!(key("ENCRYPTED PRIVATE KEY"), Err(PemError::EncryptedKey));
    }

    #[test]
    fn a_file_without_a_certificate_is_described() {
        for (content, found) in [
            (BLOCK.as_bytes(), Found::Labels(vec!["X Y".to_owned()])),
            (b"", Found::Empty),
            (b"\x30\x82\x01\x0A", Found::Der),
            (b"0 certificates", Found::NoBlock),
        ] {
            assert_eq!(certificates(content), Err(PemError::NoCertificate(found)));
        }
    }
}
