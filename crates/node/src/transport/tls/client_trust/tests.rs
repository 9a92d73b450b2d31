//! Tests of CRL parsing and of the decisions about client certificates. easy-rsa 3.1.0 and
//! OpenSSL 3.0 wrote the fixtures, which are valid from 2027 to 2125.

use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer,
    CrlDistributionPoint, CrlIssuingDistributionPoint, CrlScope, DnType, DnValue, IsCa,
    KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};
use testkit::certificates::{Authority, Subject};

use super::*;
use crate::base::pem::{self, Found, PemError};
use crate::transport::certificate;

/// A time in 2030.
const NOW: Duration = Duration::from_secs(1_900_000_000);
const DAY: Duration = Duration::from_secs(86_400);

fn fixture(name: &str) -> Vec<u8> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/crl");
    std::fs::read(directory.join(name)).unwrap()
}

fn trust(cas: impl AsRef<[u8]>, crls: impl AsRef<[u8]>) -> Result<ClientTrust, CrlError> {
    let cas = pem::certificates(cas.as_ref()).unwrap();
    let parsed: Vec<_> = cas
        .iter()
        .map(|ca| certificate::parse(ca).unwrap())
        .collect();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(cas);
    ClientTrust::new("tls".into(), roots, &parsed).with_crls(&parsed, crls.as_ref())
}

fn verify(trust: &ClientTrust, chain: impl AsRef<[u8]>) -> Result<ClientCertificate, Reason> {
    let chain = pem::certificates(chain.as_ref()).unwrap();
    let verified = trust.verify(&chain[0], &chain[1..], UnixTime::since_unix_epoch(NOW));
    verified.map_err(|rejection| rejection.reason)
}

fn issue(ca: &Authority, serial: u64) -> String {
    ca.issue(&Subject::new("client").serial(serial)).0
}

fn current(ca: &Authority, serials: &[u64]) -> String {
    ca.crl_until(serials, SystemTime::UNIX_EPOCH + NOW + 20 * DAY)
}

fn expired(ca: &Authority, serials: &[u64]) -> String {
    ca.crl_until(serials, SystemTime::UNIX_EPOCH + NOW)
}

fn invalid(number: usize, defect: Defect) -> CrlError {
    CrlError::Invalid { number, defect }
}

#[test]
fn the_crls_of_openssl_and_easy_rsa_are_applied() {
    let (v1, der) = (fixture("openssl-v1.pem"), fixture("openssl-v2.der"));
    let empty = fixture("openssl-v1-empty.pem");
    let edited = String::from_utf8(v1.clone()).unwrap().replace('\n', "\r\n");
    for file in [
        fixture("easy-rsa.pem"),
        [der.as_slice(), der.as_slice(), b"\n".as_slice()].concat(),
        [fixture("ca.pem"), v1.clone()].concat(),
        [empty.trim_ascii(), v1.as_slice()].concat(),
        format!("\u{feff}Certificate Revocation List (CRL):\r\n{edited}").into_bytes(),
        v1,
        der,
    ] {
        let trust = trust(fixture("ca.pem"), file).unwrap();
        verify(&trust, fixture("good.pem")).unwrap();
        assert_eq!(verify(&trust, fixture("revoked.pem")), Err(Reason::Revoked));
        assert_eq!((trust.validities().len(), trust.warnings().len()), (1, 0));
    }
    let trust = trust(fixture("ca.pem"), empty).unwrap();
    verify(&trust, fixture("revoked.pem")).unwrap();
}

#[test]
fn a_file_that_is_not_fully_understood_is_rejected() {
    let der = fixture("openssl-v2.der");
    let mut forged = der.clone();
    *forged.last_mut().unwrap() ^= 1;
    let name = "CN=Easy-RSA CA".to_owned();
    let labels = Found::Labels(vec!["CERTIFICATE".to_owned()]);
    let der_ca = pem::certificates(&fixture("ca.pem")).unwrap()[0].to_vec();
    let critical = Defect::CriticalExtension("1.2.3.4".to_owned());
    let second = [fixture("easy-rsa.pem"), fixture("delta.pem")].concat();
    let foreign = current(&Authority::new("other"), &[]).into_bytes();
    for (file, expected) in [
        (Vec::new(), CrlError::Pem(PemError::NoCrl(Found::Empty))),
        (fixture("ca.pem"), CrlError::Pem(PemError::NoCrl(labels))),
        (der_ca, invalid(1, Defect::Malformed)),
        (der[..200].to_vec(), invalid(1, Defect::Malformed)),
        (forged, invalid(1, Defect::Signature(name))),
        (
            fixture("sha1.pem"),
            invalid(1, Defect::UnsupportedAlgorithm),
        ),
        (
            fixture("indirect.pem"),
            invalid(1, Defect::UnsupportedScope),
        ),
        (fixture("critical.pem"), invalid(1, critical)),
        (second, invalid(2, Defect::Delta)),
        (foreign, CrlError::NoTrustedIssuer),
    ] {
        assert_eq!(trust(fixture("ca.pem"), file).err(), Some(expected));
    }
}

#[test]
fn a_crl_applies_only_to_its_own_issuer() {
    let (one, other) = (Authority::new("one"), Authority::new("other"));
    let cas = [one.pem(), other.pem()].concat();
    let both = trust(&cas, [current(&one, &[7]), current(&other, &[])].concat()).unwrap();
    assert_eq!(verify(&both, issue(&one, 7)), Err(Reason::Revoked));
    let connected = verify(&both, issue(&other, 7)).unwrap();

    let missing = trust(&cas, current(&one, &[7])).unwrap();
    assert_eq!(verify(&missing, issue(&other, 7)), Err(Reason::NoCrl));
    assert_eq!(
        missing.warnings(),
        [TrustWarning::CaWithoutCrl("other".to_owned())]
    );
    assert!(!missing.is_revoked(&connected));

    // The CRL that is left in the file must not keep the removal from taking effect.
    let removed = trust(
        one.pem(),
        [current(&one, &[]), current(&other, &[])].concat(),
    );
    assert!(removed.unwrap().is_revoked(&connected));
}

#[test]
fn each_issuer_of_a_presented_chain_needs_its_own_crl() {
    let root = Authority::new("root");
    let middle = root.intermediate("middle", 2);
    // An unrelated certificate of the same name must not hide the real issuer.
    let decoy = root.intermediate("middle", 3);
    let chain = [issue(&middle, 7), decoy.pem(), middle.pem()].concat();
    let with = |crls: &[String]| trust(root.pem(), crls.concat()).unwrap();
    let connected = verify(&with(&[current(&root, &[]), current(&middle, &[])]), &chain).unwrap();
    assert!(serde_json::to_string(&connected).unwrap().len() < 120);
    for (of_root, of_middle, reason) in [
        (current(&root, &[2]), current(&middle, &[]), Reason::Revoked),
        (current(&root, &[]), current(&middle, &[7]), Reason::Revoked),
        (current(&root, &[]), String::new(), Reason::NoCrl),
        (
            current(&root, &[]),
            current(&decoy, &[]),
            Reason::CrlSignature,
        ),
    ] {
        let trust = with(&[of_root, of_middle]);
        assert_eq!(trust.is_revoked(&connected), reason == Reason::Revoked);
        assert_eq!(verify(&trust, &chain), Err(reason));
    }
}

#[test]
fn a_revoked_ca_in_client_ca_is_not_trusted() {
    let root = Authority::new("root");
    let upper = root.intermediate("upper", 2);
    let lower = upper.intermediate("lower", 3);
    let cas = [lower.pem(), upper.pem(), root.pem()].concat();
    let (client, own) = (issue(&lower, 7), current(&lower, &[]));
    let connected = verify(&trust(&cas, &own).unwrap(), &client).unwrap();
    for above in [current(&upper, &[3]), current(&root, &[2])] {
        let trust = trust(&cas, [own.clone(), above].concat()).unwrap();
        assert_eq!(verify(&trust, &client), Err(Reason::CaRevoked));
        assert!(trust.is_revoked(&connected));
    }
}

#[test]
fn an_expired_crl_admits_no_client_and_still_revokes() {
    let ca = Authority::new("ca");
    let fresh = trust(ca.pem(), current(&ca, &[])).unwrap();
    let (good, revoked) = (issue(&ca, 1), issue(&ca, 7));
    let stale = trust(ca.pem(), expired(&ca, &[7])).unwrap();
    assert!(matches!(verify(&stale, &good), Err(Reason::CrlExpired(_))));
    assert!(!stale.is_revoked(&verify(&fresh, &good).unwrap()));
    assert!(stale.is_revoked(&verify(&fresh, &revoked).unwrap()));

    let appended = trust(ca.pem(), [expired(&ca, &[7]), current(&ca, &[])].concat()).unwrap();
    verify(&appended, &good).unwrap();
    assert_eq!(verify(&appended, &revoked), Err(Reason::Revoked));
    let [latest] = appended.validities() else {
        panic!("{:?}", appended.validities());
    };
    let stage = |days: u32| latest.stage(unix_s(UnixTime::since_unix_epoch(NOW + days * DAY)));
    let expected = [CrlStage::Current, CrlStage::ExpiresSoon, CrlStage::Expired];
    assert_eq!([12, 13, 20].map(stage), expected);
}

#[test]
fn a_partitioned_crl_covers_only_its_partition() {
    let point = |name: &str| CrlDistributionPoint {
        uris: vec![format!("http://example.com/{name}")],
    };
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "ca");
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    for (partition, scope, is_covered) in [
        (Some("a"), CrlScope::UserCertsOnly, true),
        (None, CrlScope::UserCertsOnly, true),
        (Some("b"), CrlScope::UserCertsOnly, false),
        (Some("a"), CrlScope::CaCertsOnly, false),
    ] {
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2040, 1, 1),
            crl_number: 1_u64.into(),
            issuing_distribution_point: Some(CrlIssuingDistributionPoint {
                distribution_point: point("a"),
                scope: Some(scope),
            }),
            revoked_certs: Vec::new(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let trust = trust(ca.pem(), list.signed_by(&ca).unwrap().pem().unwrap()).unwrap();
        let mut params = CertificateParams::default();
        params.crl_distribution_points.extend(partition.map(point));
        let client = params
            .signed_by(&KeyPair::generate().unwrap(), &ca)
            .unwrap();
        let expected = (!is_covered).then_some(Reason::NoCrl);
        assert_eq!(
            verify(&trust, client.pem()).err(),
            expected,
            "{partition:?} {scope:?}"
        );
    }
}

#[test]
fn an_older_crl_cannot_undo_a_revocation() {
    let ca = Authority::new("one");
    let load = |crl: String| trust(ca.pem(), crl).unwrap();
    let in_use = load(current(&ca, &[7]));
    let issued_s = in_use.validities()[0].this_update;
    let outdated = CrlError::Outdated("CN=one".to_owned());
    let older = load(expired(&ca, &[]));
    assert_eq!(older.check_replaces(&in_use, issued_s), Err(outdated));
    assert_eq!(older.check_replaces(&in_use, issued_s - 1), Ok(()));
    for crl in [expired(&ca, &[7]), current(&ca, &[])] {
        assert_eq!(load(crl).check_replaces(&in_use, issued_s), Ok(()));
    }
}

#[test]
fn the_issuer_of_a_crl_may_be_encoded_differently() {
    let key = KeyPair::generate().unwrap().serialize_pem();
    let issuer = |name: DnValue| {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        CertifiedIssuer::self_signed(params, KeyPair::from_pem(&key).unwrap()).unwrap()
    };
    let ca = issuer(DnValue::Utf8String("Device CA".to_owned()));
    let same = issuer(DnValue::PrintableString("device  ca".try_into().unwrap()));
    let crl = CertificateRevocationListParams {
        this_update: date_time_ymd(2029, 1, 1),
        next_update: date_time_ymd(2031, 1, 1),
        crl_number: 1_u64.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![RevokedCertParams {
            serial_number: 7_u64.into(),
            revocation_time: date_time_ymd(2029, 1, 1),
            reason_code: None,
            invalidity_date: None,
        }],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let trust = trust(ca.pem(), crl.signed_by(&same).unwrap().pem().unwrap()).unwrap();
    let verify = |serial: u64| {
        let mut params = CertificateParams::default();
        params.serial_number = Some(serial.into());
        let certificate = params
            .signed_by(&KeyPair::generate().unwrap(), &ca)
            .unwrap();
        verify(&trust, certificate.pem()).map(drop)
    };
    assert_eq!((verify(7), verify(8)), (Err(Reason::Revoked), Ok(())));
}

#[test]
fn the_crl_of_another_ca_with_the_same_name_is_no_successor() {
    let [old, new] = ["one"; 2].map(Authority::new);
    let both = format!("{}{}", old.pem(), new.pem());
    let in_use = trust(&both, current(&old, &[7]) + &current(&new, &[])).unwrap();
    let issued_s = in_use.validities()[0].this_update;
    let rolled_back = trust(&both, expired(&old, &[]) + &current(&new, &[])).unwrap();
    assert!(rolled_back.check_replaces(&in_use, issued_s).is_err());
    let without_old = trust(new.pem(), expired(&new, &[])).unwrap();
    assert_eq!(without_old.check_replaces(&in_use, issued_s), Ok(()));
}

#[test]
fn a_reload_keeps_the_crl_that_revokes_a_ca() {
    let root = Authority::new("root");
    let revoked = root.intermediate("revoked", 7);
    let cas = [root.pem(), revoked.pem()].concat();
    let own = current(&revoked, &[]);
    let in_use = trust(&cas, current(&root, &[7]) + &own).unwrap();
    let incomplete = trust(&cas, &own).unwrap();
    assert_eq!(
        incomplete.check_replaces(&in_use, 0),
        Err(CrlError::Removed("CN=root".to_owned()))
    );
    let without_ca = trust(root.pem(), current(&root, &[7])).unwrap();
    assert_eq!(without_ca.check_replaces(&in_use, 0), Ok(()));
}

#[test]
fn an_expired_ca_admits_no_client_until_it_is_renewed() {
    let key = KeyPair::generate().unwrap().serialize_pem();
    let [old, renewed] = [2029, 2031].map(|year| {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(year, 1, 1);
        CertifiedIssuer::self_signed(params, KeyPair::from_pem(&key).unwrap()).unwrap()
    });
    let client = CertificateParams::default()
        .signed_by(&KeyPair::generate().unwrap(), &old)
        .unwrap();
    for (cas, expected) in [
        (vec![old.der()], Some(Reason::CaExpired)),
        (vec![old.der(), renewed.der()], None),
        (vec![renewed.der(), old.der()], None),
    ] {
        let parsed = Vec::from_iter(cas.iter().map(|ca| certificate::parse(ca).unwrap()));
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(cas.into_iter().cloned());
        let trust = ClientTrust::new("tls".into(), roots, &parsed);
        assert_eq!(verify(&trust, client.pem()).err(), expected);
    }
}
