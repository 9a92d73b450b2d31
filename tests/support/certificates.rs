//! Test CAs, and the certificates and CRLs that they issue.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer,
    DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair,
    KeyUsagePurpose, RevokedCertParams, SanType, date_time_ymd,
};

/// The validity period of a test CRL.
const CRL_LIFETIME: Duration = Duration::from_secs(30 * 86_400);

/// A certificate authority.
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// The contents of a certificate.
#[derive(Debug, Clone)]
pub struct Subject {
    /// Its common name.
    pub common_name: String,
    /// The host that it is for, as a subject alternative name, if any.
    pub host: Option<String>,
    /// The address that it is for, if any.
    pub address: Option<IpAddr>,
    /// Whether the certificate has expired.
    pub expired: bool,
    /// Its serial number; random if `None`.
    pub serial: Option<u64>,
}

impl Subject {
    /// A certificate for 127.0.0.1 and `localhost`, of this name.
    #[must_use]
    pub fn new(common_name: &str) -> Self {
        Self {
            common_name: common_name.to_owned(),
            host: Some("localhost".to_owned()),
            address: Some(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            expired: false,
            serial: None,
        }
    }

    /// Sets the serial number, by which a CRL revokes the certificate.
    #[must_use]
    pub fn serial(self, serial: u64) -> Self {
        Self {
            serial: Some(serial),
            ..self
        }
    }
}

/// A certificate and its private key, as files.
#[derive(Debug, Clone)]
pub struct CertificateFiles {
    /// PEM.
    pub cert: PathBuf,
    /// PEM.
    pub key: PathBuf,
}

impl Authority {
    /// Creates a CA.
    ///
    /// # Panics
    /// Never: the parameters are valid.
    #[must_use]
    pub fn new(name: &str) -> Self {
        let key = KeyPair::generate().expect("ring makes keys");
        Self(CertifiedIssuer::self_signed(ca_params(name), key).expect("the parameters are sound"))
    }

    /// Creates an intermediate CA.
    ///
    /// # Panics
    /// Never: the parameters are valid.
    #[must_use]
    pub fn intermediate(&self, name: &str, serial: u64) -> Self {
        let mut params = ca_params(name);
        params.serial_number = Some(serial.into());
        let key = KeyPair::generate().expect("ring makes keys");
        Self(CertifiedIssuer::signed_by(params, key, &self.0).expect("the parameters are sound"))
    }

    /// Returns a PEM CRL that revokes these serial numbers, and is valid for 30 days from now.
    #[must_use]
    pub fn crl(&self, serials: &[u64]) -> String {
        self.crl_until(serials, SystemTime::now() + CRL_LIFETIME)
    }

    /// Returns a PEM CRL that revokes these serial numbers, and is valid for the 30 days before
    /// `next_update`.
    ///
    /// # Panics
    /// When `next_update` is before 1970.
    #[must_use]
    pub fn crl_until(&self, serials: &[u64], next_update: SystemTime) -> String {
        let since_epoch = next_update.duration_since(SystemTime::UNIX_EPOCH);
        let since_epoch = Duration::from_secs(since_epoch.expect("it is after 1970").as_secs());
        let next_update = date_time_ymd(1970, 1, 1) + since_epoch;
        let this_update = next_update - CRL_LIFETIME;
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: this_update,
            reason_code: None,
            invalidity_date: None,
        });
        let params = CertificateRevocationListParams {
            this_update,
            next_update,
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let crl = params.signed_by(&self.0).expect("the parameters are sound");
        crl.pem().expect("it can be encoded")
    }

    /// The CA certificate in PEM format.
    #[must_use]
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    /// Writes the CA certificate to a directory.
    ///
    /// # Panics
    /// When it cannot be written.
    pub fn write(&self, directory: &Path, name: &str) -> PathBuf {
        let path = directory.join(format!("{name}.crt"));
        std::fs::write(&path, self.pem()).expect("the directory is writable");
        path
    }

    /// Issues a certificate for both client and server use. Returns it and its private key as PEM.
    ///
    /// # Panics
    /// When the subject is invalid.
    #[must_use]
    pub fn issue(&self, subject: &Subject) -> (String, String) {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let name = subject.common_name.as_str();
        params.distinguished_name.push(DnType::CommonName, name);
        let host = subject.host.iter().map(|host| {
            let host = host.as_str().try_into().expect("it is ASCII");
            SanType::DnsName(host)
        });
        let address = subject.address.into_iter().map(SanType::IpAddress);
        params.subject_alt_names = host.chain(address).collect();
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.serial_number = subject.serial.map(Into::into);
        if subject.expired {
            params.not_before = date_time_ymd(2001, 1, 1);
            params.not_after = date_time_ymd(2002, 1, 1);
        }
        let key = KeyPair::generate().expect("ring makes keys");
        let signed = params.signed_by(&key, &self.0).expect("it is sound");
        (signed.pem(), key.serialize_pem())
    }

    /// Issues a certificate and writes it and its key to `NAME.crt` and `NAME.key`, replacing
    /// existing files.
    ///
    /// # Panics
    /// When they cannot be written.
    pub fn issue_files(&self, directory: &Path, name: &str, subject: &Subject) -> CertificateFiles {
        let files = CertificateFiles {
            cert: directory.join(format!("{name}.crt")),
            key: directory.join(format!("{name}.key")),
        };
        let (cert, key) = self.issue(subject);
        std::fs::write(&files.cert, cert).expect("the directory is writable");
        std::fs::write(&files.key, key).expect("the directory is writable");
        files
    }
}

fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}
