//! Converts mosquitto.conf to holdfast.toml, line by line.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use super::mosquitto_bridge::Bridge;
use super::mosquitto_notes::{Note, Warning};
use super::{ImportError, mosquitto_acl};
use crate::base::text_file;

/// Maximum nesting depth of `include_dir`; deeper files are skipped.
const INCLUDE_DEPTH_MAX: usize = 8;

/// The result of a conversion.
#[derive(Debug, Default)]
pub(super) struct Converted {
    pub(super) toml: String,
    pub(super) notes: Vec<Note>,
    /// Names and contents of the password files to write next to the configuration.
    pub(super) secrets: Vec<(String, String)>,
}

/// The keys of one TOML table, with their values in TOML syntax.
pub(super) type Keys = BTreeMap<&'static str, String>;

/// A configuration line and its location.
#[derive(Clone, Debug)]
struct Line {
    file: String,
    number: usize,
    text: String,
}

/// The settings collected so far.
#[derive(Debug, Default)]
struct Converter {
    notes: Vec<Note>,
    sections: BTreeMap<&'static str, Keys>,
    /// Listener options that precede the first `listener` line.
    default_listener: Keys,
    listeners: Vec<Keys>,
    bridges: Vec<Bridge>,
    acl_file: Option<(PathBuf, Line)>,
    anonymous: Option<bool>,
}

/// Reads the lines of a configuration file, expanding `include_dir`.
fn lines(path: &Path, depth: usize) -> Result<Vec<Line>, ImportError> {
    let unreadable = |path: &Path, source| ImportError::Read {
        path: path.to_owned(),
        source,
    };
    let text = text_file::read(path).map_err(|error| unreadable(path, error))?;
    let mut lines = Vec::new();
    for (number, text) in text_file::lines(&text) {
        let words = text.split_once(char::is_whitespace);
        let Some(("include_dir", directory)) = words else {
            let file = path.display().to_string();
            let text = text.to_owned();
            lines.push(Line { file, number, text });
            continue;
        };
        let directory = Path::new(directory.trim());
        let entries = std::fs::read_dir(directory).map_err(|error| unreadable(directory, error))?;
        let files = entries.filter_map(|entry| Some(entry.ok()?.path()));
        let mut files: Vec<PathBuf> = files
            .filter(|file| {
                file.extension()
                    .is_some_and(|extension| extension == "conf")
            })
            .collect();
        files.sort();
        for file in files.iter().filter(|_| depth < INCLUDE_DEPTH_MAX) {
            lines.extend(self::lines(file, depth.saturating_add(1))?);
        }
    }
    Ok(lines)
}

/// Converts a Mosquitto configuration. `to` is the directory for the password files.
///
/// # Errors
/// The configuration, an included file or the ACL file cannot be read.
pub(super) fn convert(path: &Path, to: &Path) -> Result<Converted, ImportError> {
    let mut converter = Converter::default();
    for line in lines(path, 0)? {
        let (name, value) = line
            .text
            .split_once(char::is_whitespace)
            .unwrap_or((&line.text, ""));
        let value = value.trim();
        if let Err(warning) = converter.convert_line(name, value, &line) {
            let is_secret = name.contains("password") && name != "password_file";
            converter.notes.push(Note {
                text: if is_secret {
                    name.to_owned()
                } else {
                    line.text.clone()
                },
                file: line.file.clone(),
                line: line.number,
                warning,
            });
        }
    }
    let rules = match converter.acl_file.take() {
        None => String::new(),
        Some((path, line)) => {
            let text = text_file::read(&path).map_err(|source| ImportError::ReadAcl {
                file: line.file,
                line: line.number,
                path: path.clone(),
                source,
            })?;
            // With an ACL file, Mosquitto denies everything, even if the file has no rules.
            converter.set("auth", "acl_default", quoted("deny"));
            converter.set("auth", "acl_wide_subscriptions", quoted("filter"));
            mosquitto_acl::convert(&path, &text, &mut converter.notes)
        }
    };
    Ok(converter.finish(&rules, to))
}

/// Formats `text` as a TOML string.
pub(super) fn quoted(text: &str) -> String {
    toml_edit::Value::from(text).to_string()
}

impl Converter {
    fn set(&mut self, section: &'static str, key: &'static str, value: String) {
        self.sections.entry(section).or_default().insert(key, value);
    }

    /// Sets a key of `[auth]`. It applies to all listeners, so the first value wins.
    fn set_once(&mut self, key: &'static str, value: &str) -> Result<(), Warning> {
        let auth = self.sections.entry("auth").or_default();
        match auth.get(key) {
            Some(known) if *known != quoted(value) => Err(Warning::ConflictingFile),
            Some(_) => Ok(()),
            None => {
                auth.insert(key, quoted(value));
                Ok(())
            }
        }
    }

    /// Returns the listener that the current line configures.
    fn listener(&mut self) -> &mut Keys {
        self.listeners
            .last_mut()
            .unwrap_or(&mut self.default_listener)
    }

    /// Converts one line of the configuration.
    ///
    /// # Errors
    /// The line has no exact equivalent.
    fn convert_line(&mut self, name: &str, value: &str, line: &Line) -> Result<(), Warning> {
        if name == "connection" {
            self.bridges.push(Bridge::new(value));
            return Ok(());
        }
        if let Some(bridge) = self.bridges.last_mut()
            && let Some(result) = bridge.convert_line(name, value)
        {
            return result;
        }
        if let Some(result) = self.convert_listener_line(name, value) {
            return result;
        }
        match name {
            "allow_anonymous" => {
                let (before, now) = (self.anonymous, value == "true");
                // Anonymous access is enabled only if no listener disables it.
                self.anonymous = Some(now && before != Some(false));
                if before.is_some_and(|before| before != now) {
                    return Err(Warning::ConflictingAnonymous);
                }
            }
            "password_file" => self.set_once("password_file", value)?,
            "acl_file"
                if self
                    .acl_file
                    .as_ref()
                    .is_some_and(|(path, _)| path != Path::new(value)) =>
            {
                return Err(Warning::ConflictingFile);
            }
            "acl_file" => self.acl_file = Some((PathBuf::from(value), line.clone())),
            "max_inflight_messages" => self.set_limit("limits", "inflight_max", value, 65_535)?,
            "max_queued_messages" => {
                self.set_limit("limits", "queue_max_messages", value, 1_000_000_000)?
            }
            "max_queued_bytes" => self.set_limit("limits", "queue_max_bytes", value, 1 << 40)?,
            "max_packet_size" | "message_size_limit" => {
                self.set_limit("mqtt", "max_packet_size", value, 268_435_460)?;
            }
            "max_topic_alias" => self.set_limit("mqtt", "topic_alias_maximum", value, 65_535)?,
            "max_qos" => self.set("mqtt", "max_qos", value.to_owned()),
            "retain_available" => self.set("mqtt", "retain_available", value.to_owned()),
            "max_keepalive" => self.set("mqtt", "keep_alive_max", quoted(&format!("{value}s"))),
            "persistent_client_expiration" => {
                self.set("mqtt", "session_expiry_max", quoted(&expiration(value)?));
            }
            "sys_interval" if value == "0" => self.set("sys_topics", "enabled", "false".to_owned()),
            "sys_interval" => self.set("sys_topics", "interval", quoted(&format!("{value}s"))),
            _ => return Err(Warning::for_option(name)),
        }
        Ok(())
    }

    /// Converts a listener option. Returns `None` if `name` is not one.
    fn convert_listener_line(&mut self, name: &str, value: &str) -> Option<Result<(), Warning>> {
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
            "crlfile" => drop(self.listener().insert("crl", quoted(value))),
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

    /// Sets a limit, capped at `max`. In Mosquitto, 0 means unlimited.
    fn set_limit(
        &mut self,
        section: &'static str,
        key: &'static str,
        value: &str,
        max: u64,
    ) -> Result<(), Warning> {
        let number: u64 = value.parse().map_err(|_error| Warning::InvalidNumber)?;
        let number = if number == 0 { max } else { number.min(max) };
        self.set(section, key, number.to_string());
        Ok(())
    }

    fn finish(mut self, rules: &str, to: &Path) -> Converted {
        if self.default_listener.contains_key("bind") {
            self.listeners.insert(0, self.default_listener.clone());
        }
        let anonymous = match self.anonymous {
            Some(anonymous) => anonymous.to_string(),
            // The default of Mosquitto 2.
            None if !self.listeners.is_empty() => "false".to_owned(),
            None => quoted("loopback"),
        };
        self.set("auth", "anonymous", anonymous);
        let mut toml = String::from(
            "# Converted from a Mosquitto configuration. `holdfast config print --effective` shows all keys.\n",
        );
        for (section, keys) in &self.sections {
            table(&mut toml, &format!("[{section}]"), keys);
        }
        for (number, mut keys) in (1..).zip(self.listeners) {
            let kind = keys.get("kind").map(String::as_str);
            let has_tls = keys.contains_key("cert");
            let kind = match (kind, has_tls) {
                (Some("\"ws\""), true) => "wss",
                (Some("\"ws\""), false) => "ws",
                (Some(_), _) => "unix",
                (None, true) => "mqtts",
                (None, false) => "mqtt",
            };
            // Mosquitto requests a client certificate only if it is required.
            if !has_tls || !keys.contains_key("client_cert") {
                for key in ["client_ca", "crl", "client_cert", "identity_from"] {
                    keys.remove(key);
                }
            }
            keys.insert("kind", quoted(kind));
            keys.insert("name", quoted(&format!("{kind}-{number}")));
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
    // Writing to a `String` cannot fail.
    writeln!(toml, "\n{heading}").ok();
    for (key, value) in keys {
        writeln!(toml, "{key} = {value}").ok();
    }
}

/// Converts a Mosquitto period such as `2w` to a Holdfast duration.
fn expiration(value: &str) -> Result<String, Warning> {
    let (number, unit) = value
        .split_at_checked(value.len().saturating_sub(1))
        .ok_or(Warning::InvalidExpiration)?;
    let number: u32 = number
        .parse()
        .map_err(|_error| Warning::InvalidExpiration)?;
    let days = match unit {
        "h" => return Ok(format!("{number}h")),
        "d" => 1,
        "w" => 7,
        "m" => 30,
        "y" => 365,
        _ => return Err(Warning::InvalidExpiration),
    };
    Ok(format!("{}d", number.saturating_mul(days)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Bind, Loaded, Sources};

    /// Converts `text` and loads the result. Returns it with its TOML and the warnings by line.
    fn converted(text: &str) -> (Loaded, String, Vec<(usize, Warning)>) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mosquitto.conf");
        std::fs::write(&path, text).unwrap();
        let converted = convert(&path, Path::new("")).unwrap();
        let file = directory.path().join("holdfast.toml");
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
            notes.map(|note| (note.line, note.warning)).collect(),
        )
    }

    #[test]
    fn a_simple_configuration_converts_with_one_note() {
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
    fn per_listener_settings_are_merged_without_widening_access() {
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
    fn an_acl_file_is_converted_without_widening_access() {
        let converted_acl = |text: &str| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), text).unwrap();
            converted(&format!("acl_file {}\n", file.path().display())).1
        };
        assert!(converted_acl("# no rules\n").contains("acl_default = \"deny\""));
        let toml = converted_acl("user a\ntopic all/#\nuser b\nuser a\ntopic deny all/secret\n");
        assert!(toml.find("all/secret").unwrap() < toml.find("all/#").unwrap());
        assert!(converted_acl("pattern #\npattern deny of-%u/#\n").contains("of-%u/#"));
    }

    #[test]
    fn a_crl_is_converted_where_client_certificates_are_required() {
        let tls = "certfile /c\nkeyfile /k\ncafile /ca\ncrlfile /crl\n";
        let (loaded, _, notes) = converted(&format!(
            "listener 8883\n{tls}require_certificate true\nlistener 8884\n{tls}"
        ));
        assert!(notes.is_empty(), "{notes:?}");
        let crl = |index: usize| loaded.config.listeners[index].tls.clone().unwrap().crl;
        assert_eq!((crl(0), crl(1)), (Some(PathBuf::from("/crl")), None));
    }

    #[test]
    fn a_tls_bridge_is_converted() {
        let (loaded, _, notes) = converted(
            "connection cloud up\naddress example.com:8883\nbridge_protocol_version mqttv311\nbridge_insecure false\nbridge_cafile /ca.pem\nbridge_certfile /c.pem\nbridge_keyfile /k.pem\nclientid plant\nnotifications false\ntopic \"\" out 1 devices/a/telemetry iot/v1/telemetry\ntopic cmd/# in\n",
        );
        assert_eq!(notes.len(), 1, "{notes:?}");
        let bridge = &loaded.config.bridges[0];
        assert_eq!(
            (bridge.name.as_str(), bridge.url.expose()),
            ("cloud-up", "mqtts://example.com:8883")
        );
        assert_eq!(
            (bridge.topics.len(), bridge.client_id.as_str()),
            (2, "plant")
        );
        assert_eq!(bridge.topics[1].qos, codec::Qos::AtMostOnce);
    }
}
