//! `[[listener]]`: the addresses and transports on which clients connect.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use ipnet::IpNet;

use super::error::{Problem, ValueError};
use super::reader::{Reader, Section, text};
use super::value::{Origin, Table};
use crate::base::network;

/// One `[[listener]]`. Configuring any listener replaces the default, TCP on 127.0.0.1:1883.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListenerConfig {
    /// `name`: a unique label for logs and metrics. Default `tcp` for the first listener, then
    /// `listener-N`.
    pub(crate) name: String,
    /// `kind`: the transport. Default `mqtt`, which is plain TCP.
    pub(crate) kind: ListenerKind,
    /// `bind`: IP:PORT, where port 0 selects a free port, or the socket path of a `unix` listener.
    /// Required except for the first listener, which defaults to 127.0.0.1:1883 so that it is not
    /// reachable from the network.
    pub(crate) bind: Bind,
    /// `max_connections`, 1..10000000: connections beyond this limit are closed immediately.
    /// Default 100000, which a typical node can serve and which bounds its memory.
    pub(crate) max_connections: u32,
    /// `proxy_protocol`: whether every connection starts with a PROXY protocol header, version 1 or
    /// 2. Default off, because the header is trusted without verification.
    pub(crate) proxy_protocol: bool,
    /// `trusted_proxies`: the HTTP proxies whose `X-Forwarded-For` header names a WebSocket client.
    /// Default none, because any client can send that header.
    pub(crate) trusted_proxies: Vec<IpNet>,
    /// The keys for `mqtts` and `wss`, of which `cert` and `key` are required.
    pub(crate) tls: Option<ListenerTls>,
    /// `identity_from`: the source of the client's username. Default: the User Name in CONNECT.
    pub(crate) identity_from: IdentityFrom,
    /// `anonymous`: with `false`, this listener rejects anonymous clients. Default `true`, which
    /// leaves the decision to `auth.anonymous`.
    pub(crate) anonymous: bool,
}

/// The transport of a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListenerKind {
    /// `"mqtt"`: TCP without encryption.
    Mqtt,
    /// `"mqtts"`: TLS over TCP.
    Mqtts,
    /// `"ws"`: WebSocket without encryption.
    Ws,
    /// `"wss"`: WebSocket over TLS.
    Wss,
    /// `"unix"`: a Unix domain socket.
    Unix,
}

impl ListenerKind {
    /// Returns whether connections of this kind are encrypted.
    pub(crate) fn is_tls(self) -> bool {
        matches!(self, Self::Mqtts | Self::Wss)
    }

    /// Returns the value of `kind` that selects this transport.
    pub(crate) fn name(self) -> &'static str {
        KINDS
            .iter()
            .find(|(_, kind)| *kind == self)
            .map_or("mqtt", |(name, _)| *name)
    }
}

const KINDS: [(&str, ListenerKind); 5] = [
    ("mqtt", ListenerKind::Mqtt),
    ("mqtts", ListenerKind::Mqtts),
    ("ws", ListenerKind::Ws),
    ("wss", ListenerKind::Wss),
    ("unix", ListenerKind::Unix),
];

/// The address that a listener binds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Bind {
    /// An address of this host.
    Ip(SocketAddr),
    /// The path of a Unix domain socket that this node creates.
    Path(PathBuf),
}

impl Bind {
    /// Returns the IP address and port, or `None` for a Unix domain socket.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Ip(address) => Some(*address),
            Self::Path(_) => None,
        }
    }

    /// Returns whether the address is reachable only from this host.
    pub(crate) fn is_loopback(&self) -> bool {
        self.address()
            .is_none_or(|address| address.ip().is_loopback())
    }
}

impl fmt::Display for Bind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Path(path) => path.display().fmt(f),
        }
    }
}

/// The TLS settings of a listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListenerTls {
    /// `cert`: PEM file with the certificate and its intermediate certificates.
    pub(crate) cert: PathBuf,
    /// `key`: PEM file with the private key.
    pub(crate) key: PathBuf,
    /// `client_ca`: PEM file with the CAs that sign client certificates, if any.
    pub(crate) client_ca: Option<PathBuf>,
    /// `crl`: PEM or DER file with the revocation lists for client certificates, if any.
    pub(crate) crl: Option<PathBuf>,
    /// `client_cert`: whether clients must present a certificate. Default `none`.
    pub(crate) client_cert: ClientCertificate,
    /// `max_record_size`, 512..16KiB: the most plaintext in a TLS record to a client. Default 16KiB.
    pub(crate) max_record_size: usize,
}

/// Whether clients must present a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientCertificate {
    /// `"none"`: no client certificate is requested.
    None,
    /// `"optional"`: a certificate is verified if the client presents one.
    Optional,
    /// `"required"`: connections without a valid certificate are rejected.
    Required,
}

/// The source of a client's username.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IdentityFrom {
    /// `"username"`: the User Name of CONNECT.
    Username,
    /// `"cert_cn"`: the common name in the subject of the client certificate.
    CertificateCn,
    /// `"cert_san"`: the first subject alternative name (DNS, email or URI) of the client
    /// certificate.
    CertificateSan,
}

const DEFAULT_BIND: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 1883);
/// The most plaintext that TLS allows in a record.
const RECORD_BYTES_MAX: u64 = 16 * 1024;
const SOCKET_PATH: &str = "the absolute path of a socket, such as \"/run/holdfast/mqtt.sock\"";
const PROXY_NETWORK: &str = "an IP address or a network, such as \"10.0.0.0/24\"";
const WS_ONLY: &str =
    "this key applies only to WebSocket listeners: remove it, and use proxy_protocol instead";
const TLS_ONLY: &str =
    "this key applies only to TLS listeners: remove it, or set kind = \"mqtts\" or \"wss\"";

pub(super) fn read(reader: &mut Reader, root: &mut Table) -> Vec<ListenerConfig> {
    let mut tables = reader.list(root, "listener");
    if tables.is_empty() {
        tables.push((Origin::Default, Table::new()));
    }
    let listeners: Vec<ListenerConfig> = tables
        .into_iter()
        .enumerate()
        .filter_map(|(index, (origin, table))| listener(reader, index, origin, table))
        .collect();
    for (index, listener) in listeners.iter().enumerate() {
        if listeners
            .iter()
            .take(index)
            .any(|earlier| earlier.name == listener.name)
        {
            reader.conflict(
                &[&format!("listener.{index}.name")],
                "listener names must be unique",
            );
        }
        // `sockets::check` finds conflicts between IP addresses.
        let has_same_path = |earlier: &ListenerConfig| {
            earlier.bind == listener.bind && listener.bind.address().is_none()
        };
        if listeners.iter().take(index).any(has_same_path) {
            reader.conflict(
                &[&format!("listener.{index}.bind")],
                "another listener uses the same address: choose a different path",
            );
        }
    }
    listeners
}

/// Reads one listener. Returns `None` if `bind` is required and missing.
fn listener(
    reader: &mut Reader,
    index: usize,
    origin: Origin,
    table: Table,
) -> Option<ListenerConfig> {
    let mut section = reader.open(format!("listener.{index}"), table);
    let name = name(&mut section, index);
    let kind = section.choice("kind", "mqtt", &KINDS, ListenerKind::Mqtt);
    let bind_is_missing = (index > 0 || kind == ListenerKind::Unix) && !section.is_written("bind");
    let bind = bind(&mut section, kind);
    let max_connections = section.integer("max_connections", 100_000, 1..=10_000_000);
    let switch = [("off", false), ("v1v2", true)];
    let proxy_protocol = section.choice("proxy_protocol", "off", &switch, false);
    let trusted_proxies = section.list("trusted_proxies", (Vec::new(), &[]), |text| {
        network::parse(text.trim()).ok_or_else(|| ValueError::entry(text, PROXY_NETWORK))
    });
    let tls = RawTlsConfig::read(&mut section);
    let anonymous = section.boolean("anonymous", true);
    section.finish();
    if !trusted_proxies.is_empty() && !matches!(kind, ListenerKind::Ws | ListenerKind::Wss) {
        reader.conflict(&[&format!("listener.{index}.trusted_proxies")], WS_ONLY);
    }
    let identity_from = tls.identity_from;
    let tls = tls.check(reader, index, kind, proxy_protocol);
    if bind_is_missing {
        let key = format!("listener.{index}.bind");
        let message = format!("missing: expected {}", expected_bind(kind));
        reader.problems.push(Problem {
            origin,
            key,
            value: None,
            message,
        });
        return None;
    }
    Some(ListenerConfig {
        name,
        kind,
        bind,
        max_connections,
        proxy_protocol,
        trusted_proxies,
        tls,
        identity_from,
        anonymous,
    })
}

fn name(section: &mut Section<'_>, index: usize) -> String {
    let default = if index == 0 {
        "tcp".to_owned()
    } else {
        format!("listener-{index}")
    };
    section.parsed(
        "name",
        (default.clone(), &default),
        "1 to 32 letters, digits, '_' or '-'",
        |name| {
            let ok = (1..=32).contains(&name.len())
                && name
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
            ok.then(|| name.to_owned())
        },
    )
}

fn bind(section: &mut Section<'_>, kind: ListenerKind) -> Bind {
    let default = (Bind::Ip(DEFAULT_BIND), "127.0.0.1:1883");
    section.parsed("bind", default, expected_bind(kind), |text| match kind {
        ListenerKind::Unix => text
            .starts_with('/')
            .then(|| Bind::Path(PathBuf::from(text))),
        ListenerKind::Mqtt | ListenerKind::Mqtts | ListenerKind::Ws | ListenerKind::Wss => {
            text.parse().ok().map(Bind::Ip)
        }
    })
}

fn expected_bind(kind: ListenerKind) -> &'static str {
    match kind {
        ListenerKind::Unix => SOCKET_PATH,
        ListenerKind::Mqtt | ListenerKind::Mqtts | ListenerKind::Ws | ListenerKind::Wss => {
            super::ADDRESS
        }
    }
}

/// Reads a file path. An empty string is `None`.
pub(super) fn file(section: &mut Section<'_>, key: &'static str) -> Option<PathBuf> {
    section.read(key, (None, "\"\"".to_owned()), |value| {
        let path = text(value, "a path")?;
        Ok((!path.is_empty()).then(|| PathBuf::from(path)))
    })
}

/// The TLS keys of a listener, before they are checked against each other.
struct RawTlsConfig {
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    client_ca: Option<PathBuf>,
    crl: Option<PathBuf>,
    client_cert: ClientCertificate,
    max_record_size: u64,
    identity_from: IdentityFrom,
}

impl RawTlsConfig {
    fn read(section: &mut Section<'_>) -> Self {
        let client_cert = [
            ("none", ClientCertificate::None),
            ("optional", ClientCertificate::Optional),
            ("required", ClientCertificate::Required),
        ];
        let identity_from = [
            ("username", IdentityFrom::Username),
            ("cert_cn", IdentityFrom::CertificateCn),
            ("cert_san", IdentityFrom::CertificateSan),
        ];
        Self {
            cert: file(section, "cert"),
            key: file(section, "key"),
            client_ca: file(section, "client_ca"),
            crl: file(section, "crl"),
            client_cert: section.choice(
                "client_cert",
                "none",
                &client_cert,
                ClientCertificate::None,
            ),
            max_record_size: section.size(
                "max_record_size",
                RECORD_BYTES_MAX,
                512..=RECORD_BYTES_MAX,
            ),
            identity_from: section.choice(
                "identity_from",
                "username",
                &identity_from,
                IdentityFrom::Username,
            ),
        }
    }

    /// Returns the TLS settings for a listener of this kind, and reports conflicting keys.
    fn check(
        self,
        reader: &mut Reader,
        index: usize,
        kind: ListenerKind,
        proxied: bool,
    ) -> Option<ListenerTls> {
        let requests_cert = self.client_cert != ClientCertificate::None;
        let mut report = |keys: &[&str], message: &str| {
            let keys: Vec<String> = keys
                .iter()
                .map(|k| format!("listener.{index}.{k}"))
                .collect();
            let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
            reader.conflict(&keys, message);
        };
        let conflicts = [
            self.identity_conflict(proxied),
            self.crl_conflict(kind, proxied),
        ];
        for (keys, message) in conflicts.into_iter().flatten() {
            report(keys, message);
        }
        if !kind.is_tls() {
            let written = [
                ("cert", self.cert.is_some()),
                ("key", self.key.is_some()),
                ("client_ca", self.client_ca.is_some()),
                ("client_cert", requests_cert),
                ("max_record_size", self.max_record_size != RECORD_BYTES_MAX),
            ];
            for (key, is_written) in written {
                if is_written {
                    report(&["kind", key], TLS_ONLY);
                }
            }
            return None;
        }
        match (requests_cert, &self.client_ca) {
            (true, None) => report(
                &["client_ca", "client_cert"],
                "client certificates cannot be verified: set client_ca to the PEM file of the CA that signs them",
            ),
            (false, Some(_)) => report(
                &["client_cert", "client_ca"],
                "client_ca has no effect without client certificates: set client_cert = \"optional\" or \"required\"",
            ),
            (true, Some(_)) | (false, None) => {}
        }
        for (key, is_missing) in [("cert", self.cert.is_none()), ("key", self.key.is_none())] {
            if is_missing {
                let message = format!(
                    "{} requires both cert and key: {key} is missing",
                    kind.name()
                );
                report(&["kind", key], &message);
            }
        }
        Some(ListenerTls {
            cert: self.cert?,
            key: self.key?,
            client_ca: self.client_ca,
            crl: self.crl,
            client_cert: self.client_cert,
            max_record_size: self.max_record_size.try_into().ok()?,
        })
    }

    /// Returns the conflicting keys and the message if no certificate can supply the username.
    fn identity_conflict(&self, proxied: bool) -> Option<(&'static [&'static str], &'static str)> {
        let requests_cert = self.client_cert != ClientCertificate::None;
        match self.identity_from {
            IdentityFrom::Username => None,
            IdentityFrom::CertificateCn if requests_cert || proxied => None,
            IdentityFrom::CertificateCn => Some((
                &["client_cert", "proxy_protocol", "identity_from"],
                "cert_cn requires client certificates: set client_cert = \"optional\" or \"required\", or enable proxy_protocol behind a proxy that forwards the common name",
            )),
            IdentityFrom::CertificateSan if requests_cert => None,
            IdentityFrom::CertificateSan => Some((
                &["client_cert", "identity_from"],
                "cert_san requires client certificates: set client_cert = \"optional\" or \"required\"",
            )),
        }
    }

    /// Returns the conflicting keys and the message if a revoked certificate could bypass `crl`.
    fn crl_conflict(
        &self,
        kind: ListenerKind,
        proxied: bool,
    ) -> Option<(&'static [&'static str], &'static str)> {
        self.crl.as_ref()?;
        let trusts_proxy = proxied
            && self.identity_from == IdentityFrom::CertificateCn
            && self.client_cert != ClientCertificate::Required;
        if trusts_proxy || (proxied && !kind.is_tls()) {
            return Some((
                &["kind", "proxy_protocol", "client_cert", "crl"],
                "crl has no effect on certificates that a proxy verifies: configure the CRL in the proxy, or pass TLS through to an \"mqtts\" or \"wss\" listener with client_cert = \"required\"",
            ));
        }
        if !kind.is_tls() {
            return Some((&["kind", "crl"], TLS_ONLY));
        }
        if self.client_ca.is_none() && self.client_cert == ClientCertificate::None {
            return Some((
                &["client_ca", "client_cert", "crl"],
                "crl has no effect without client certificates: set client_ca, and client_cert = \"optional\" or \"required\"",
            ));
        }
        None
    }
}
