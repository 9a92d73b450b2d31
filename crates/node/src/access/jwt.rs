//! JSON Web Tokens in the place of a password (RFC 7519).
//!
//! Which algorithms a key is for is decided by the key and never by the token: `none` does not
//! exist, and a public key is never taken for the secret of an HMAC. `exp` and `sub` are required;
//! `sub` is the user name; `groups`, a list of texts, is what rules for groups look at. A token for
//! another service is not taken (`aud`), though the same key signed it.

use std::fmt;
use std::path::Path;
use std::str::FromStr as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use codec::Utf8;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Validation, decode, decode_header};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::access::credentials::{CredentialsFile, Fingerprint};
use crate::access::jwt_signatures;
use crate::access::key_file::{self, KeyFile, SECRET_BYTES_MIN};
use crate::base::public_key::PublicKey;
use crate::config::JwtConfig;
use crate::error::CredentialsError;

/// How far the clock of whoever issues tokens may be ahead of ours, for `nbf`. `exp` is taken
/// exactly.
const AHEAD_MAX: Duration = Duration::from_secs(5);
/// `auth.jwt.audience` of a broker that takes tokens for others, too.
const ANY_AUDIENCE: &str = "*";
/// Keys of a file: each may have to be tried for a token that names none.
const KEYS_MAX: usize = 100;

/// Who may issue tokens.
#[derive(Debug)]
pub(crate) struct Tokens {
    keys: Vec<Key>,
    /// `auth.jwt.audience`: what a token's `aud` must contain.
    audience: String,
    /// `auth.jwt.issuer`: what a token's `iss` must be; empty: anything.
    issuer: String,
}

/// One key that signs tokens.
struct Key {
    /// The key's `kid`, by which a token names it.
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
    fingerprint: Fingerprint,
}

/// What a token says.
#[derive(Debug, PartialEq)]
pub(crate) struct Verified {
    /// The token's `sub`: the user name.
    pub(crate) user: Utf8,
    /// The token's `groups`, which rules of `[[acl]]` may name.
    pub(crate) groups: Vec<String>,
    /// The token's `exp`: when it stops being valid.
    pub(crate) expires_at: SystemTime,
    /// The key that signed it.
    pub(crate) key: Fingerprint,
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

#[derive(Deserialize)]
struct Claims {
    sub: String,
    exp: f64,
    nbf: Option<f64>,
    /// One text or a list of them.
    aud: Option<Value>,
    iss: Option<Value>,
    #[serde(default)]
    groups: Vec<String>,
}

impl Tokens {
    /// Reads the files; `None`: there are none, and so no tokens.
    ///
    /// # Errors
    /// A file cannot be read, or has no key that can be used.
    pub(crate) fn read(config: &JwtConfig) -> Result<Option<Self>, CredentialsError> {
        if !config.is_configured() {
            return Ok(None);
        }
        jwt_signatures::install();
        let mut keys = Vec::new();
        if let Some(path) = &config.jwks_file {
            keys.extend(key_set(path)?);
        }
        if let Some(path) = &config.key_file {
            keys.extend(keys_of_file(path)?);
        }
        Ok(Some(Self {
            keys,
            audience: config.audience.clone(),
            issuer: config.issuer.clone(),
        }))
    }

    /// How many keys there are.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// The key is still there.
    pub(crate) fn has(&self, key: Fingerprint) -> bool {
        self.keys.iter().any(|own| own.fingerprint == key)
    }

    /// What a token says, if it is good now.
    ///
    /// # Errors
    /// Why it is not, for the log; nothing of the token is in it.
    pub(crate) fn verify(&self, token: &[u8], now: SystemTime) -> Result<Verified, &'static str> {
        let header = decode_header(token).map_err(|_why| "it is no JWT")?;
        if header.crit.is_some() {
            // What must be understood, and is not (RFC 7515, section 4.1.11).
            return Err("it has a critical header");
        }
        if header.typ.as_deref().is_some_and(is_for_something_else) {
            return Err("its typ says that it is not for access");
        }
        let may_fit = |key: &&Key| {
            let same_id = |id: &String| key.id.as_ref().is_none_or(|own| own == id);
            key.algorithms.contains(&header.alg) && header.kid.as_ref().is_none_or(same_id)
        };
        let mut why = "no key is for its kid and alg";
        for key in self.keys.iter().filter(may_fit) {
            match decode::<Claims>(token, &key.key, &validation(key)) {
                Ok(data) => {
                    self.check_parties(&data.claims)?;
                    return verified(data.claims, key.fingerprint, now);
                }
                // Of another key, perhaps.
                Err(error) if matches!(error.kind(), ErrorKind::InvalidSignature) => {
                    why = "the signature is not of a known key";
                }
                Err(error) => return Err(problem(error.kind())),
            }
        }
        Err(why)
    }

    /// Who issued a token, and for whom.
    fn check_parties(&self, claims: &Claims) -> Result<(), &'static str> {
        let is = |claim: &Value, text: &str| claim.as_str() == Some(text);
        if !self.issuer.is_empty() && !claims.iss.as_ref().is_some_and(|iss| is(iss, &self.issuer))
        {
            return Err("it is not of auth.jwt.issuer");
        }
        // Who is not among those that a token is for must refuse it (RFC 7519, section 4.1.3).
        match (self.audience.as_str(), &claims.aud) {
            (ANY_AUDIENCE, _) | ("", None) => Ok(()),
            ("", Some(_)) => Err("it is for an audience, and auth.jwt.audience names none"),
            (own, Some(Value::Array(all))) if all.iter().any(|aud| is(aud, own)) => Ok(()),
            (own, Some(aud)) if is(aud, own) => Ok(()),
            (_, Some(_)) => Err("it is for another audience"),
            (_, None) => Err("it has no aud"),
        }
    }
}

fn validation(key: &Key) -> Validation {
    let mut validation = Validation::default();
    validation.algorithms.clone_from(&key.algorithms);
    validation.leeway = 0;
    // Looked at by `check_parties`.
    validation.validate_aud = false;
    validation.set_required_spec_claims(&["exp", "sub"]);
    validation
}

/// Types that the same issuers sign with the same keys (RFC 8725, section 3.11).
fn is_for_something_else(typ: &str) -> bool {
    let typ = typ.to_ascii_lowercase();
    let typ = typ.strip_prefix("application/").unwrap_or(&typ);
    ["logout+jwt", "secevent+jwt", "token-introspection+jwt"].contains(&typ)
}

/// Whether a password is a token: three parts, of which the first is a JSON object.
pub(crate) fn is_token(password: &[u8]) -> bool {
    let mut parts = password.split(|byte| *byte == b'.');
    let header = parts.next().unwrap_or_default();
    if parts.count() != 2 {
        return false;
    }
    let header = URL_SAFE_NO_PAD.decode(header).unwrap_or_default();
    serde_json::from_slice::<Map<String, Value>>(&header).is_ok()
}

fn problem(kind: &ErrorKind) -> &'static str {
    if matches!(kind, ErrorKind::ExpiredSignature) {
        "it has expired"
    } else if matches!(kind, ErrorKind::MissingRequiredClaim(_)) {
        "it lacks exp or sub"
    } else {
        "its claims are not what they must be"
    }
}

fn verified(claims: Claims, key: Fingerprint, now: SystemTime) -> Result<Verified, &'static str> {
    let at = |seconds: f64| {
        let since = Duration::try_from_secs_f64(seconds).ok()?;
        UNIX_EPOCH.checked_add(since)
    };
    let expires_at = at(claims.exp).ok_or("its exp is no date")?;
    if expires_at <= now {
        return Err("it has expired");
    }
    if let Some(not_before) = claims.nbf {
        let begins_at = at(not_before).ok_or("its nbf is no date")?;
        let ahead = begins_at.duration_since(now).unwrap_or_default();
        if ahead > AHEAD_MAX {
            return Err("it is not valid yet");
        }
    }
    let user = Utf8::try_from(claims.sub.as_str()).ok();
    Ok(Verified {
        user: user
            .filter(|user| !user.is_empty())
            .ok_or("its sub is no user name")?,
        groups: claims.groups,
        expires_at,
        key,
    })
}

/// The keys of a JSON Web Key Set that sign. Others may be in it, as those that encrypt.
fn key_set(path: &Path) -> Result<Vec<Key>, CredentialsError> {
    let file = CredentialsFile {
        key: "auth.jwt.jwks_file",
        path,
    };
    let text = file.text()?;
    let set: KeySet = serde_json::from_str(&text).map_err(|error| {
        if text.contains("-----BEGIN ") {
            return file.wrong("PEM, which auth.jwt.key_file takes, and no JSON Web Key Set");
        }
        // What stands there may be a secret: only the place is told.
        let (line, column) = (error.line(), error.column());
        file.wrong(format!(
            "not a JSON Web Key Set (line {line}, column {column})"
        ))
    })?;
    let keys = set.keys.into_iter();
    // One by one: a key of a kind that is not known does no harm to the others.
    let keys = keys.filter_map(|key| serde_json::from_value(key).ok());
    let keys: Vec<Key> = keys.filter_map(|key| key_of_set(&key)).collect();
    if keys.is_empty() {
        return Err(file.wrong(
            "no key that can be used: expected kty RSA, EC (P-256, P-384), OKP (Ed25519) or oct, with use \"sig\" or without",
        ));
    }
    if keys.len() > KEYS_MAX {
        return Err(file.wrong(format!("more than {KEYS_MAX} keys")));
    }
    Ok(keys)
}

fn key_of_set(jwk: &Jwk) -> Option<Key> {
    let is_for_signatures = |usage: &PublicKeyUse| *usage == PublicKeyUse::Signature;
    if !jwk
        .common
        .public_key_use
        .as_ref()
        .is_none_or(is_for_signatures)
    {
        return None;
    }
    let possible = match &jwk.algorithm {
        AlgorithmParameters::RSA(_) => AlgorithmFamily::Rsa.algorithms().to_vec(),
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => {
            vec![Algorithm::ES256]
        }
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P384 => {
            vec![Algorithm::ES384]
        }
        AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => {
            vec![Algorithm::EdDSA]
        }
        AlgorithmParameters::OctetKey(_) => AlgorithmFamily::Hmac.algorithms().to_vec(),
        // Other curves, and kinds that a later version of the library knows.
        AlgorithmParameters::EllipticCurve(_) | AlgorithmParameters::OctetKeyPair(_) | _ => {
            return None;
        }
    };
    let algorithms = match jwk.common.key_algorithm {
        None => possible,
        Some(one) => {
            let one = Algorithm::from_str(&one.to_string()).ok()?;
            possible.into_iter().filter(|alg| *alg == one).collect()
        }
    };
    let key = DecodingKey::from_jwk(jwk).ok()?;
    let is_weak = key.family() == AlgorithmFamily::Hmac
        && key
            .try_get_as_bytes()
            .is_ok_and(|secret| secret.len() < SECRET_BYTES_MIN);
    (!algorithms.is_empty() && !is_weak).then(|| Key {
        id: jwk.common.key_id.clone(),
        algorithms,
        fingerprint: Fingerprint::of(serde_json::to_string(jwk).unwrap_or_default()),
        key,
    })
}

/// The public keys of a file, or the readings of its secret.
fn keys_of_file(path: &Path) -> Result<Vec<Key>, CredentialsError> {
    let file = CredentialsFile {
        key: "auth.jwt.key_file",
        path,
    };
    let content = file.read()?;
    let keys = match key_file::read(&content).map_err(|problem| file.wrong(problem))? {
        KeyFile::PublicKeys(keys) => keys.into_iter().map(public_key).collect(),
        KeyFile::Secret(readings) => {
            // Whichever reading fits: it is one key.
            let fingerprint = Fingerprint::of(content.trim_ascii());
            let key = |secret: Vec<u8>| {
                Some(Key {
                    id: None,
                    algorithms: AlgorithmFamily::Hmac.algorithms().to_vec(),
                    // Only an empty one is refused, and a shorter one than the hash was before.
                    key: DecodingKey::from_secret(&secret).ok()?,
                    fingerprint,
                })
            };
            readings.into_iter().filter_map(key).collect()
        }
    };
    Ok(keys)
}

fn public_key(key: PublicKey) -> Key {
    let (algorithms, key, bytes) = match key {
        PublicKey::Rsa(der) => (
            AlgorithmFamily::Rsa.algorithms().to_vec(),
            DecodingKey::from_rsa_der(&der),
            der,
        ),
        PublicKey::P256(point) => (
            vec![Algorithm::ES256],
            DecodingKey::from_ec_der(&point),
            point,
        ),
        PublicKey::P384(point) => (
            vec![Algorithm::ES384],
            DecodingKey::from_ec_der(&point),
            point,
        ),
        PublicKey::Ed25519(key) => (vec![Algorithm::EdDSA], DecodingKey::from_ed_der(&key), key),
    };
    Key {
        id: None,
        algorithms,
        fingerprint: Fingerprint::of(bytes),
        key,
    }
}

/// Public keys are no secrets; that of an HMAC is.
impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key")
            .field("id", &self.id)
            .field("algorithms", &self.algorithms)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
#[path = "jwt/tests.rs"]
mod tests;
