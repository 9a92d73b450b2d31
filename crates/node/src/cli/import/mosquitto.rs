//! mosquitto.conf → holdfast.toml, line by line.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use super::mosquitto_acl;
use super::mosquitto_bridge::Bridge;
use crate::base::text_file;
use crate::error::StartError;

/// Configurations that include each other are read so deep.
const INCLUDES_MAX: usize = 8;

/// A line that has no counterpart, or another meaning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Note {
    pub(super) file: String,
    pub(super) line: usize,
    /// The line itself; of a password only what it is for.
    pub(super) text: String,
    pub(super) note: String,
}

/// What comes of a configuration.
#[derive(Debug, Default)]
pub(super) struct Converted {
    pub(super) toml: String,
    pub(super) notes: Vec<Note>,
    /// Files to be written beside it.
    pub(super) secrets: Vec<(String, String)>,
}

/// Keys of one table with their values as TOML.
pub(super) type Keys = BTreeMap<&'static str, String>;

/// A line with the place where it stands.
#[derive(Clone, Debug)]
struct Line {
    file: String,
    number: usize,
    text: String,
}

/// What was read so far.
#[derive(Debug, Default)]
struct Reading {
    notes: Vec<Note>,
    sections: BTreeMap<&'static str, Keys>,
    /// What was said before the first `listener`.
    first_listener: Keys,
    listeners: Vec<Keys>,
    bridges: Vec<Bridge>,
    acl_file: Option<(PathBuf, Line)>,
    anonymous: Option<bool>,
}

/// The lines of a configuration, with those that it includes.
fn lines(path: &Path, depth: usize) -> Result<Vec<Line>, StartError> {
    let failed = |error| StartError::failed(format!("cannot read {}", path.display()), error);
    let text = text_file::read(path).map_err(failed)?;
    let mut lines = Vec::new();
    for (number, text) in text_file::lines(&text) {
        let words = text.split_once(char::is_whitespace);
        let Some(("include_dir", folder)) = words else {
            let file = path.display().to_string();
            let text = text.to_owned();
            lines.push(Line { file, number, text });
            continue;
        };
        let entries = std::fs::read_dir(folder.trim()).map_err(failed)?;
        let files = entries.filter_map(|entry| Some(entry.ok()?.path()));
        let mut files: Vec<PathBuf> = files
            .filter(|file| file.extension().is_some_and(|end| end == "conf"))
            .collect();
        files.sort();
        for file in files.iter().filter(|_| depth < INCLUDES_MAX) {
            lines.extend(self::lines(file, depth.saturating_add(1))?);
        }
    }
    Ok(lines)
}

/// Reads a configuration of mosquitto. `to`: the folder that gets its secrets.
///
/// # Errors
/// A file that it names cannot be read.
pub(super) fn convert(path: &Path, to: &Path) -> Result<Converted, StartError> {
    let mut reading = Reading::default();
    for line in lines(path, 0)? {
        let (name, value) = line
            .text
            .split_once(char::is_whitespace)
            .unwrap_or((&line.text, ""));
        let value = value.trim();
        if let Err(note) = reading.take(name, value, &line) {
            let is_secret = name.contains("password") && name != "password_file";
            reading.notes.push(Note {
                text: if is_secret {
                    name.to_owned()
                } else {
                    line.text.clone()
                },
                file: line.file.clone(),
                line: line.number,
                note,
            });
        }
    }
    let rules = match reading.acl_file.take() {
        None => String::new(),
        Some((path, line)) => {
            let text = text_file::read(&path).map_err(|error| {
                StartError::failed(
                    format!(
                        "{}:{}: cannot read {}",
                        line.file,
                        line.number,
                        path.display()
                    ),
                    error,
                )
            })?;
            mosquitto_acl::convert(&path, &text, &mut reading.notes)
        }
    };
    Ok(reading.finish(&rules, to))
}

/// A text as TOML.
pub(super) fn quoted(text: &str) -> String {
    toml_edit::Value::from(text).to_string()
}

const ONE_FOR_ALL: &str = "left out: another listener has another one, and users and rules are the same on all listeners here";
const NOT_NEEDED: &str = "not needed here: leave it out";

impl Reading {
    fn set(&mut self, section: &'static str, key: &'static str, value: String) {
        self.sections.entry(section).or_default().insert(key, value);
    }

    /// Who is let in is the same on all listeners.
    fn set_once(&mut self, key: &'static str, value: &str) -> Result<(), String> {
        let auth = self.sections.entry("auth").or_default();
        match auth.get(key) {
            Some(known) if *known != quoted(value) => Err(ONE_FOR_ALL.to_owned()),
            Some(_) => Ok(()),
            None => {
                auth.insert(key, quoted(value));
                Ok(())
            }
        }
    }

    /// The listener that the lines are about.
    fn listener(&mut self) -> &mut Keys {
        self.listeners
            .last_mut()
            .unwrap_or(&mut self.first_listener)
    }

    /// Takes a line over.
    ///
    /// # Errors
    /// What is to be said of it.
    fn take(&mut self, name: &str, value: &str, line: &Line) -> Result<(), String> {
        if name == "connection" {
            self.bridges.push(Bridge::new(value));
            return Ok(());
        }
        if let Some(bridge) = self.bridges.last_mut()
            && let Some(taken) = bridge.take(name, value)
        {
            return taken;
        }
        if let Some(taken) = self.take_of_listener(name, value) {
            return taken;
        }
        match name {
            "allow_anonymous" => {
                let (before, now) = (self.anonymous, value == "true");
                // Nobody is let in anywhere who was not everywhere.
                self.anonymous = Some(now && before != Some(false));
                if before.is_some_and(|before| before != now) {
                    return Err(
                        "false holds for all listeners: another one has the opposite".to_owned(),
                    );
                }
            }
            "password_file" => self.set_once("password_file", value)?,
            "acl_file"
                if self
                    .acl_file
                    .as_ref()
                    .is_some_and(|(path, _)| path != Path::new(value)) =>
            {
                return Err(ONE_FOR_ALL.to_owned());
            }
            "acl_file" => self.acl_file = Some((PathBuf::from(value), line.clone())),
            "max_inflight_messages" => self.number("limits", "inflight_max", value, 65_535)?,
            "max_queued_messages" => {
                self.number("limits", "queue_max_messages", value, 1_000_000_000)?
            }
            "max_queued_bytes" => self.number("limits", "queue_max_bytes", value, 1 << 40)?,
            "max_packet_size" | "message_size_limit" => {
                self.number("mqtt", "max_packet_size", value, 268_435_460)?;
            }
            "max_topic_alias" => self.number("mqtt", "topic_alias_maximum", value, 65_535)?,
            "max_qos" => self.set("mqtt", "max_qos", value.to_owned()),
            "retain_available" => self.set("mqtt", "retain_available", value.to_owned()),
            "max_keepalive" => self.set("mqtt", "keep_alive_max", quoted(&format!("{value}s"))),
            "persistent_client_expiration" => {
                self.set("mqtt", "session_expiry_max", quoted(&expiration(value)?));
            }
            "sys_interval" if value == "0" => self.set("sys_topics", "enabled", "false".to_owned()),
            "sys_interval" => self.set("sys_topics", "interval", quoted(&format!("{value}s"))),
            _ => return Err(without_counterpart(name).to_owned()),
        }
        Ok(())
    }

    /// A line about a listener; `None`: it is about something else.
    fn take_of_listener(&mut self, name: &str, value: &str) -> Option<Result<(), String>> {
        match name {
            "listener" => {
                let mut words = value.split_whitespace();
                let port = words.next().unwrap_or_default();
                let host = words.next();
                let bind = match (port, host) {
                    ("0", Some(path)) => format!("unix:{path}"),
                    (port, None) => format!("0.0.0.0:{port}"),
                    (port, Some(host)) if host.contains(':') => format!("[{host}]:{port}"),
                    (port, Some(host)) => format!("{host}:{port}"),
                };
                let mut keys = Keys::new();
                if let Some(path) = bind.strip_prefix("unix:") {
                    keys.insert("kind", quoted("unix"));
                    keys.insert("bind", quoted(path));
                } else {
                    keys.insert("bind", quoted(&bind));
                }
                self.listeners.push(keys);
            }
            "port" => {
                let bind = quoted(&format!("0.0.0.0:{value}"));
                self.listener().insert("bind", bind);
            }
            "protocol" if value == "websockets" => {
                self.listener().insert("kind", quoted("ws"));
            }
            "protocol" => {}
            "certfile" => drop(self.listener().insert("cert", quoted(value))),
            "keyfile" => drop(self.listener().insert("key", quoted(value))),
            "cafile" => drop(self.listener().insert("client_ca", quoted(value))),
            "require_certificate" if value == "true" => {
                self.listener().insert("client_cert", quoted("required"));
            }
            "require_certificate" => {}
            "use_identity_as_username" if value == "true" => {
                self.listener().insert("identity_from", quoted("cert_cn"));
            }
            "use_identity_as_username" => {}
            "max_connections" if value == "-1" => {}
            "max_connections" => drop(self.listener().insert("max_connections", value.to_owned())),
            _ => return None,
        }
        Some(Ok(()))
    }

    /// A number, of which 0 means no limit at mosquitto.
    fn number(
        &mut self,
        section: &'static str,
        key: &'static str,
        value: &str,
        most: u64,
    ) -> Result<(), String> {
        let number: u64 = value
            .parse()
            .map_err(|_error| "this is no number".to_owned())?;
        let number = if number == 0 { most } else { number.min(most) };
        self.set(section, key, number.to_string());
        Ok(())
    }

    fn finish(mut self, rules: &str, to: &Path) -> Converted {
        if self.first_listener.contains_key("bind") {
            self.listeners.insert(0, self.first_listener.clone());
        }
        let anonymous = match self.anonymous {
            Some(anonymous) => anonymous.to_string(),
            // What mosquitto 2 does.
            None if !self.listeners.is_empty() => "false".to_owned(),
            None => quoted("loopback"),
        };
        self.set("auth", "anonymous", anonymous);
        let mut toml = String::from(
            "# Made from a configuration of mosquitto. `holdfast config print --effective` shows all keys.\n",
        );
        for (section, keys) in &self.sections {
            table(&mut toml, &format!("[{section}]"), keys);
        }
        for (place, mut keys) in (1..).zip(self.listeners) {
            let kind = keys.get("kind").map(String::as_str);
            let has_tls = keys.contains_key("cert");
            let kind = match (kind, has_tls) {
                (Some("\"ws\""), true) => "wss",
                (Some("\"ws\""), false) => "ws",
                (Some(_), _) => "unix",
                (None, true) => "mqtts",
                (None, false) => "mqtt",
            };
            // Unless it is required, mosquitto does not ask for a certificate.
            if !has_tls || !keys.contains_key("client_cert") {
                for key in ["client_ca", "client_cert", "identity_from"] {
                    keys.remove(key);
                }
            }
            keys.insert("kind", quoted(kind));
            keys.insert("name", quoted(&format!("{kind}-{place}")));
            table(&mut toml, "[[listener]]", &keys);
        }
        toml.push_str(rules);
        let mut secrets = Vec::new();
        for bridge in self.bridges {
            let (keys, secret) = bridge.finish(to);
            secrets.extend(secret);
            table(&mut toml, "[[bridge]]", &keys);
        }
        Converted {
            toml,
            notes: self.notes,
            secrets,
        }
    }
}

pub(super) fn table(toml: &mut String, heading: &str, keys: &Keys) {
    // Writing to a text does not fail.
    writeln!(toml, "\n{heading}").ok();
    for (key, value) in keys {
        writeln!(toml, "{key} = {value}").ok();
    }
}

/// `2w` as a duration that the configuration takes.
fn expiration(value: &str) -> Result<String, String> {
    let wrong = || "expected a number and h, d, w, m or y".to_owned();
    let (number, unit) = value
        .split_at_checked(value.len().saturating_sub(1))
        .ok_or_else(wrong)?;
    let number: u32 = number.parse().map_err(|_error| wrong())?;
    let days = match unit {
        "h" => return Ok(format!("{number}h")),
        "d" => 1,
        "w" => 7,
        "m" => 30,
        "y" => 365,
        _ => return Err(wrong()),
    };
    Ok(format!("{}d", number.saturating_mul(days)))
}

/// What to do about a line that nothing stands for.
fn without_counterpart(name: &str) -> &'static str {
    match name {
        "persistence" | "persistence_file" | "autosave_interval" | "autosave_on_changes" => {
            "everything is durable here: leave it out"
        }
        "persistence_location" => {
            "data goes to node.data_dir; `holdfast import retained` publishes what mosquitto.db has"
        }
        "user"
        | "pid_file"
        | "set_tcp_nodelay"
        | "websockets_log_level"
        | "websockets_headers_size"
        | "allow_duplicate_messages"
        | "upgrade_outgoing_qos"
        | "socket_domain" => NOT_NEEDED,
        "log_dest"
        | "log_type"
        | "log_timestamp"
        | "log_timestamp_format"
        | "log_facility"
        | "connection_messages" => "the log goes to standard error: see log.level and log.format",
        "per_listener_settings" => "users and rules are the same on all listeners here",
        "bind_address" | "bind_interface" => "put the address into bind of the listener",
        "plugin" | "auth_plugin" | "global_plugin" => {
            "plugins are not loaded: see auth.http, auth.jwt and `holdfast users`"
        }
        "psk_file" | "psk_hint" | "use_psk" => "TLS needs certificates here, not pre-shared keys",
        "capath" | "crlfile" | "use_subject_as_username" | "use_username_as_clientid" => {
            "not available in this version"
        }
        "tls_version"
        | "ciphers"
        | "ciphers_tls1.3"
        | "dhparamfile"
        | "tls_engine"
        | "tls_keyform"
        | "tls_engine_kpass_sha1" => "TLS 1.2 and 1.3 with safe ciphers are always used",
        "mount_point" | "clientid_prefixes" | "auto_id_prefix" => {
            "use rules with %u and %c instead"
        }
        "queue_qos0_messages" => "QoS 0 messages are not kept for clients that are away",
        "max_inflight_bytes" | "memory_limit" => {
            "see limits.buffers_max_bytes and limits.memory_high"
        }
        "allow_zero_length_clientid" => "always allowed, as the protocol wants it",
        "http_dir" => "files are not served: the page of the admin port is",
        name if name.starts_with("auth_opt_") || name.starts_with("plugin_opt_") => {
            "an option of a plugin, which is not loaded"
        }
        _ => "not known",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Bind, Loaded, Sources};

    /// The notes of a configuration by line; what is written must be one of ours.
    fn converted(text: &str) -> (Loaded, String, Vec<(usize, String)>) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("mosquitto.conf");
        std::fs::write(&path, text).unwrap();
        let converted = convert(&path, Path::new("")).unwrap();
        let file = folder.path().join("holdfast.toml");
        std::fs::write(&file, &converted.toml).unwrap();
        let sources = Sources {
            file: Some(file),
            ..Sources::default()
        };
        let loaded = Loaded::load(&sources);
        let loaded = loaded.unwrap_or_else(|error| panic!("{error}\n{}", converted.toml));
        let notes = converted.notes.into_iter();
        (
            loaded,
            converted.toml,
            notes.map(|note| (note.line, note.note)).collect(),
        )
    }

    #[test]
    fn a_home_server_needs_no_word() {
        let (loaded, _, notes) = converted(
            "persistence_location /mosquitto/data/\nlistener 1883\nlistener 9001\nprotocol websockets\nallow_anonymous true\n",
        );
        assert_eq!(notes.len(), 1, "{notes:?}");
        let kinds: Vec<String> = loaded
            .config
            .listeners
            .iter()
            .map(|one| one.name.clone())
            .collect();
        assert_eq!(kinds, ["mqtt-1", "ws-2"]);
        assert!(
            loaded
                .config
                .listeners
                .iter()
                .all(|one| !one.bind.is_loopback())
        );
    }

    #[test]
    fn listeners_of_their_own_become_one_world_and_never_a_wider_one() {
        let (loaded, toml, notes) = converted(
            "per_listener_settings true\nlistener 1883 127.0.0.1\nallow_anonymous true\nlistener 8883\nallow_anonymous false\npassword_file /a\ncertfile /c\nkeyfile /k\ncafile /ca\nrequire_certificate false\nlistener 0 /run/m.sock\npassword_file /b\n",
        );
        let lines: Vec<usize> = notes.iter().map(|(line, _)| *line).collect();
        assert_eq!(lines, [1, 5, 12], "{notes:?}");
        assert_eq!(
            loaded.config.auth.anonymous,
            crate::config::AnonymousAccess::Never
        );
        assert!(
            toml.contains("password_file = \"/a\"") && !toml.contains("client_ca"),
            "{toml}"
        );
        assert!(matches!(loaded.config.listeners[2].bind, Bind::Path(_)));
    }

    #[test]
    fn a_bridge_to_a_cloud_is_one_here() {
        let (loaded, _, notes) = converted(
            "connection cloud up\naddress example.com:8883\nbridge_protocol_version mqttv311\nbridge_insecure false\nbridge_cafile /ca.pem\nbridge_certfile /c.pem\nbridge_keyfile /k.pem\nclientid plant\nnotifications false\ntopic \"\" out 1 devices/a/telemetry iot/v1/telemetry\ntopic cmd/# in\n",
        );
        assert_eq!(notes.len(), 1, "{notes:?}");
        let bridge = &loaded.config.bridges[0];
        assert_eq!(
            (bridge.name.as_str(), bridge.url.as_str()),
            ("cloud-up", "mqtts://example.com:8883")
        );
        assert_eq!(
            (bridge.topics.len(), bridge.client_id.as_str()),
            (2, "plant")
        );
        assert_eq!(bridge.topics[1].qos, codec::Qos::AtMostOnce);
    }
}
