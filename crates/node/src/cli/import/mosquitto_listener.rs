//! Converts the listeners of mosquitto.conf, and the settings that decide who may use them.
//!
//! Holdfast has one password file and one list of ACL rules. A listener that would admit more than
//! it did in Mosquitto is disabled.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use super::mosquitto::{Keys, quoted};
use super::mosquitto_chain::{Chain, Completed};
use super::mosquitto_lines::{Line, boolean};
use super::mosquitto_notes::{Note, Protection, Warning};

const DEFAULT_PORT: &str = "1883";

/// The access settings of all listeners or, with `per_listener_settings`, of one.
#[derive(Clone, Debug, Default)]
pub(super) struct Access {
    pub(super) anonymous: Option<bool>,
    pub(super) password_file: Option<Line>,
    pub(super) acl_file: Option<Line>,
    /// The line that loads the dynamic security plugin, and the one that names its file.
    dynamic_plugin: Option<Line>,
    dynamic_file: Option<Line>,
    /// The protections that Holdfast cannot provide.
    pub(super) lost: Vec<Note>,
}

impl Access {
    /// Converts an access option. Returns `None` if the line is not one.
    pub(super) fn convert_line(&mut self, line: &Line) -> Option<Result<(), Warning>> {
        match line.option() {
            ("allow_anonymous", value) => {
                self.anonymous = Some(boolean(value) == Ok(true));
                return Some(boolean(value).map(drop));
            }
            ("password_file", _) => self.password_file = Some(line.clone()),
            ("acl_file", _) => self.acl_file = Some(line.clone()),
            ("plugin" | "auth_plugin", path) if path.contains("mosquitto_dynamic_security") => {
                self.dynamic_plugin = Some(line.clone());
            }
            ("plugin_opt_config_file" | "auth_opt_config_file", _)
                if self.dynamic_plugin.is_some() =>
            {
                self.dynamic_file = Some(line.clone());
            }
            ("plugin" | "auth_plugin", _) => self.lose(line, Protection::Plugin),
            _ => return None,
        }
        Some(Ok(()))
    }

    pub(super) fn lose(&mut self, line: &Line, protection: Protection) {
        self.lost.push(line.note(Warning::Disabled(protection)));
    }
}

/// The settings of one listener collected so far.
#[derive(Debug, Default)]
pub(super) struct Listener {
    pub(super) access: Access,
    /// The line that opened the listener; `None` for Mosquitto's local-only default.
    pub(super) line: Option<Line>,
    port: Option<String>,
    host: Option<Line>,
    is_websocket: bool,
    is_ipv4_only: bool,
    is_ipv6_only: Option<Line>,
    requires_certificate: Option<Line>,
    uses_identity: Option<Line>,
    chain: Chain,
    keys: Keys,
}

impl Listener {
    /// Returns the listener that a `listener PORT [HOST]` line opens.
    pub(super) fn new(line: &Line) -> Self {
        let mut words = line.option().1.split_whitespace();
        Self {
            line: Some(line.clone()),
            port: words.next().map(str::to_owned),
            host: words.next().map(|_| line.clone()),
            ..Self::default()
        }
    }

    /// Converts `port` or `bind_address`, which always configure the default listener.
    pub(super) fn set_address(&mut self, line: &Line) {
        self.line.get_or_insert_with(|| line.clone());
        match line.option() {
            ("port", port) => self.port = Some(port.to_owned()),
            _ => self.host = Some(line.clone()),
        }
    }

    /// Converts a listener option. Returns `None` if the line is not one.
    pub(super) fn convert_line(&mut self, line: &Line) -> Option<Result<(), Warning>> {
        let (name, value) = line.option();
        self.chain.record(name, line);
        // A protection with an invalid value counts as enabled.
        let enabled = (boolean(value) != Ok(false)).then(|| line.clone());
        match name {
            "protocol" => self.is_websocket = value == "websockets",
            "certfile" => drop(self.keys.insert("cert", quoted(value))),
            "keyfile" => drop(self.keys.insert("key", quoted(value))),
            "cafile" => drop(self.keys.insert("client_ca", quoted(value))),
            "crlfile" => drop(self.keys.insert("crl", quoted(value))),
            "require_certificate" => self.requires_certificate = enabled,
            "use_identity_as_username" => self.uses_identity = enabled,
            "socket_domain" => {
                self.is_ipv4_only = value == "ipv4";
                self.is_ipv6_only = (value == "ipv6").then(|| line.clone());
            }
            "max_connections" => match value.parse::<i64>() {
                Ok(..=0) => {}
                Ok(max) => drop(
                    self.keys
                        .insert("max_connections", max.min(10_000_000).to_string()),
                ),
                Err(_) => return Some(Err(Warning::InvalidNumber)),
            },
            "use_subject_as_username" | "use_username_as_clientid" if enabled.is_none() => {}
            "use_subject_as_username" => self.access.lose(line, Protection::Subject),
            "use_username_as_clientid" | "mount_point" => {
                self.access.lose(line, Protection::Prefix)
            }
            "psk_hint" => self.access.lose(line, Protection::PreSharedKey),
            "bind_interface" => self.access.lose(line, Protection::Address),
            "tls_version" if value == "tlsv1.3" => self.access.lose(line, Protection::TlsVersion),
            _ => return None,
        }
        Some(Ok(()))
    }

    /// Adds the settings of all listeners, and finds the protections that depend on several lines.
    pub(super) fn complete(&mut self, global: &Access) {
        let access = &mut self.access;
        access.anonymous = access.anonymous.or(global.anonymous);
        access.password_file = access
            .password_file
            .take()
            .or_else(|| global.password_file.clone());
        access.acl_file = access.acl_file.take().or_else(|| global.acl_file.clone());
        access.lost.extend(global.lost.iter().cloned());
        access.dynamic_file = access
            .dynamic_file
            .take()
            .or_else(|| global.dynamic_file.clone());
        if let Some(plugin) = access
            .dynamic_plugin
            .take()
            .or_else(|| global.dynamic_plugin.clone())
        {
            if access.dynamic_file.is_none()
                || access.password_file.is_some()
                || access.acl_file.is_some()
            {
                access.lose(&plugin, Protection::DynamicSecurity);
            }
            // The plugin's file takes the place of both.
            access.password_file.clone_from(&access.dynamic_file);
            access.acl_file.clone_from(&access.dynamic_file);
        }
        let can_verify = self.keys.contains_key("cert") && self.keys.contains_key("client_ca");
        let unverified = match &self.requires_certificate {
            Some(line) => (!can_verify).then_some(line),
            None => self.uses_identity.as_ref(),
        };
        if let Some(line) = unverified {
            access.lose(line, Protection::ClientCertificate);
        }
        let unbound = match &self.host {
            Some(line) => self.bind().is_none().then_some(line),
            None => self.is_ipv6_only.as_ref(),
        };
        if let Some(line) = unbound.cloned() {
            self.access.lose(&line, Protection::Address);
        }
    }

    /// Adds the intermediate CAs that Mosquitto presents with the server certificate.
    pub(super) fn complete_chain(&mut self, number: usize, to: &Path) -> Option<Completed> {
        let owner = format!("listener-{number}");
        self.chain.complete(&mut self.keys, &owner, to)
    }

    /// Disables the listener if it has ACL rules, and admits clients whose username nothing verifies.
    pub(super) fn disable_if_names_are_ignored(&mut self) {
        let is_affected = self.allows_anonymous() && self.uses_identity.is_none();
        if let Some(line) = self.access.acl_file.clone().filter(|_| is_affected) {
            self.access.lose(&line, Protection::UnverifiedUsers);
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.access.lost.is_empty()
    }

    /// Only the local-only default admits anonymous clients unless told otherwise.
    pub(super) fn allows_anonymous(&self) -> bool {
        self.access.anonymous.unwrap_or_else(|| self.line.is_none())
    }

    /// Returns whether a client must have a password to connect.
    pub(super) fn needs_password(&self) -> bool {
        !self.allows_anonymous() && self.uses_identity.is_none()
    }

    fn is_unix(&self) -> bool {
        self.port.as_deref() == Some("0")
    }

    /// Returns a note for each kind of client that Mosquitto accepts by default, and this listener does not.
    pub(super) fn default_notes(&self) -> impl Iterator<Item = Note> {
        let warnings = [
            // Not every host has IPv6.
            (self.host.is_none() && !self.is_ipv4_only).then_some(Warning::Ipv4Only),
            self.is_websocket.then_some(Warning::WebSocketPaths),
            self.keys
                .contains_key("cert")
                .then_some(Warning::OldCiphers),
        ];
        warnings
            .into_iter()
            .filter_map(|it| Some(self.line.as_ref()?.note(it?)))
    }

    /// Returns the address to bind, or `None` for a Unix socket or a host name.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.bind()?.parse().ok()
    }

    /// Returns the address or path to bind, or `None` if the host is a name.
    fn bind(&self) -> Option<String> {
        let host = self.host.as_ref().and_then(|line| match line.option() {
            ("listener", value) => value.split_whitespace().nth(1),
            (_, value) => Some(value),
        });
        let ip = match host {
            Some(path) if self.is_unix() => return Some(path.to_owned()),
            Some("localhost") => Ipv4Addr::LOCALHOST.into(),
            Some(host) => host.parse::<IpAddr>().ok()?,
            None if self.line.is_none() => Ipv4Addr::LOCALHOST.into(),
            None => Ipv4Addr::UNSPECIFIED.into(),
        };
        let port = self.port.as_deref().unwrap_or(DEFAULT_PORT).parse().ok()?;
        Some(SocketAddr::new(ip, port).to_string())
    }

    /// Returns the keys of the table. `others_are_open` tells whether `auth.anonymous` is enabled.
    pub(super) fn finish(self, number: usize, others_are_open: bool) -> Keys {
        let (bind, is_unix) = (self.bind().unwrap_or_default(), self.is_unix());
        let is_closed = others_are_open && !self.allows_anonymous();
        let mut keys = self.keys;
        let kind = match (self.is_websocket, keys.contains_key("cert")) {
            _ if is_unix => "unix",
            (true, true) => "wss",
            (true, false) => "ws",
            (false, true) => "mqtts",
            (false, false) => "mqtt",
        };
        // Mosquitto requests a client certificate only if it is required.
        if self.requires_certificate.is_some() {
            keys.insert("client_cert", quoted("required"));
        } else {
            keys.retain(|key, _| !["client_ca", "crl"].contains(key));
        }
        if self.uses_identity.is_some() {
            keys.insert("identity_from", quoted("cert_cn"));
        }
        if is_closed {
            keys.insert("anonymous", "false".to_owned());
        }
        keys.insert("bind", quoted(&bind));
        keys.insert("kind", quoted(kind));
        keys.insert("name", quoted(&format!("{kind}-{number}")));
        keys
    }
}

/// Returns the line that names the file of the first enabled listener that has one, and disables
/// the listeners that have a different file.
pub(super) fn common_file(
    listeners: &mut [Listener],
    file: impl Fn(&Access) -> Option<&Line>,
) -> Option<Line> {
    let mut enabled = listeners.iter().filter(|listener| listener.is_enabled());
    let common = enabled.find_map(|listener| file(&listener.access))?.clone();
    for listener in listeners {
        let own = file(&listener.access).filter(|own| own.option() != common.option());
        if let Some(own) = own.cloned() {
            listener.access.lose(&own, Protection::OwnFile);
        }
    }
    Some(common)
}
