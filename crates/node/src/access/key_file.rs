//! A file that holds a public key or a secret: which of the two.
//!
//! Whoever has the secret of an HMAC can sign tokens for any user, and public keys are known to
//! everybody. So nothing is taken for a secret because it is no key: what others may know is
//! refused by its name, in whichever form it comes.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use raft_store::PeerSecret;
use x509_parser::asn1_rs::{Any, FromDer as _, Tag};

use crate::base::pem::{self, Block};
use crate::base::public_key::PublicKey;
use crate::base::text_file;
use crate::transport::key_of_certificate;

/// A secret shorter than the hash is weaker than the signature looks (RFC 7518, section 3.2).
pub(crate) const SECRET_BYTES_MIN: usize = 32;

/// What a file holds.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum KeyFile {
    /// The public keys that the file holds, of certificates too.
    PublicKeys(Vec<PublicKey>),
    /// Readings of one secret: whether blanks at its ends belong to it cannot be seen, and none is
    /// easier to guess than the others.
    Secret(Vec<Vec<u8>>),
}

/// Finds out what a file holds.
///
/// # Errors
/// Neither a public key nor a secret, and what it is instead; nothing of the content is told.
pub(crate) fn read(content: &[u8]) -> Result<KeyFile, String> {
    let text = text_file::decode_lossy(content).map_err(|error| error.to_string())?;
    let blocks = pem::blocks(&text).map_err(|error| error.to_string())?;
    if !blocks.is_empty() {
        return public_keys(&blocks).map(KeyFile::PublicKeys);
    }
    if let Some(known) = known_to_others(content) {
        return Err(format!("{known}, which is no secret"));
    }
    secret(content, &text)
}

/// All public keys among the blocks; without one that of the first certificate, behind which its
/// signers stand.
fn public_keys(blocks: &[Block<'_>]) -> Result<Vec<PublicKey>, String> {
    let of = |label: &'static str| blocks.iter().filter(move |block| block.label == label);
    let mut keys = Vec::new();
    for block in of("PUBLIC KEY") {
        keys.push(
            PublicKey::parse(&block.der().map_err(|e| e.to_string())?)
                .map_err(|e| e.to_string())?,
        );
    }
    for block in of("RSA PUBLIC KEY") {
        keys.push(
            PublicKey::rsa(block.der().map_err(|e| e.to_string())?).map_err(|e| e.to_string())?,
        );
    }
    if !keys.is_empty() {
        return Ok(keys);
    }
    if let Some(certificate) = of("CERTIFICATE").next() {
        let key = key_of_certificate(&certificate.der().map_err(|e| e.to_string())?)
            .map_err(|error| error.to_string())?;
        return Ok(vec![PublicKey::parse(&key).map_err(|e| e.to_string())?]);
    }
    if blocks
        .iter()
        .any(|block| block.label.ends_with("PRIVATE KEY"))
    {
        return Err("a private key: tokens are checked with the public one, which `openssl pkey -in FILE -pubout` prints".to_owned());
    }
    let labels: Vec<&str> = blocks.iter().map(|block| block.label).collect();
    Err(format!(
        "no public key: expected -----BEGIN PUBLIC KEY-----, found {}",
        labels.join(", ")
    ))
}

fn secret(content: &[u8], text: &str) -> Result<KeyFile, String> {
    let is_text = std::str::from_utf8(content).is_ok_and(|text| {
        let is_of_binary = |c: char| c.is_control() && !c.is_whitespace();
        !text.contains(is_of_binary)
    });
    let mut readings = vec![content.trim_ascii_end().to_vec()];
    if is_text {
        let text = text_file::trim(text);
        let is_encoded = |c: char| c.is_ascii_alphanumeric() || "+/=-_\n".contains(c);
        if text.contains('\n') && !text.chars().all(is_encoded) {
            return Err("several lines, and no key in PEM: a secret is one line".to_owned());
        }
        readings.push(text.as_bytes().to_vec());
    } else {
        readings.push(content.to_vec());
    }
    readings.dedup();
    if readings
        .iter()
        .any(|secret| secret.len() < SECRET_BYTES_MIN)
    {
        return Err(format!(
            "a secret of less than {SECRET_BYTES_MIN} bytes, and no key in PEM either"
        ));
    }
    Ok(KeyFile::Secret(readings))
}

/// Reads the secret of a cluster. All nodes must read the same, older ones too: it is taken as it
/// is written, and what an editor may have added to it is warned of.
///
/// # Errors
/// It cannot be read, is too short, or is known to others.
pub(crate) fn peer_secret(path: &Path) -> Result<PeerSecret, String> {
    let content = std::fs::read(path).map_err(|error| error.to_string())?;
    if let Some(known) = known_to_others(&content) {
        return Err(format!("{known}, which is no secret"));
    }
    let secret = content.trim_ascii_end();
    if is_edited(secret) {
        tracing::warn!(
            file = %path.display(),
            "cluster.secret_file is UTF-16, or begins with a blank or a byte order mark, which counts: the files of all nodes must have it"
        );
    }
    PeerSecret::new(secret).ok_or_else(|| "a secret has at least 16 bytes".to_owned())
}

/// Whether an editor may have added something.
fn is_edited(secret: &[u8]) -> bool {
    let text = std::str::from_utf8(secret);
    let is_trimmed = text.is_ok_and(|text| text != text_file::trim(text));
    is_trimmed || text_file::decode_lossy(secret).is_err()
}

/// What a content is that others than its owner may know, so that it must never be a secret.
pub(crate) fn known_to_others(content: &[u8]) -> Option<&'static str> {
    // The last byte of a binary form may look like a blank.
    if let Some(known) = binary(content.trim_ascii_start()) {
        return Some(known);
    }
    let content = content.trim_ascii();
    let text = String::from_utf8_lossy(content);
    let upper = text.to_ascii_uppercase();
    if (upper.contains("-BEGIN ") || upper.contains("- BEGIN ")) && !upper.contains("PRIVATE KEY") {
        return Some("a public key or a certificate (PEM has -----BEGIN at the start of a line)");
    }
    if text.contains("\"kty\"") || is_json(content) {
        return Some("JSON (auth.jwt.jwks_file takes a JSON Web Key Set)");
    }
    if text.starts_with('<') && text.contains("</") {
        return Some("XML");
    }
    if jsonwebtoken::decode_header(content).is_ok() {
        return Some("a token");
    }
    let joined: String = text.split_whitespace().collect();
    let mut words = text.split_whitespace().chain([joined.as_str()]);
    words.find_map(|word| binary(&STANDARD.decode(word).ok()?))
}

fn is_json(content: &[u8]) -> bool {
    let parsed = serde_json::from_slice::<serde_json::Value>(content);
    parsed.is_ok_and(|value| value.is_object() || value.is_array())
}

/// Forms that keys have as bytes.
fn binary(content: &[u8]) -> Option<&'static str> {
    match content {
        // A sequence that fills the file but for blanks behind it, and begins with another one or a number.
        [0x30, ..] => {
            let (rest, whole) = Any::from_der(content).ok()?;
            let is_key = rest.trim_ascii().is_empty()
                && whole.tag() == Tag::Sequence
                && matches!(whole.data, [0x30 | 0x02, ..]);
            is_key.then_some(
                "a key or a certificate in DER (`openssl pkey -pubin -in FILE` prints a public key as PEM)",
            )
        }
        // A text with its length in front (RFC 4253, section 6.6).
        [0, 0, 0, _, name @ ..] => {
            let kinds: [&[u8]; 3] = [b"ssh-", b"ecdsa-", b"sk-"];
            let is_key = kinds.iter().any(|kind| name.starts_with(kind));
            is_key.then_some(
                "a public key of SSH (`ssh-keygen -e -m PKCS8 -f FILE` prints it as PEM)",
            )
        }
        _ => None,
    }
}

#[cfg(test)]
#[path = "key_file/tests.rs"]
mod tests;
