//! Converts a Mosquitto bridge to a `[[bridge]]` table.

use super::mosquitto::{Keys, quoted};
use super::mosquitto_lines::{Line, boolean};
use super::mosquitto_notes::{Note, Protection, Warning};

/// The settings of one bridge collected so far.
#[derive(Debug, Default)]
pub(super) struct Bridge {
    name: String,
    address: String,
    topics: Vec<String>,
    password: Option<String>,
    has_tls: bool,
    /// The `connection` line, until a protocol version is given.
    unversioned: Option<Line>,
    /// The protections that Holdfast cannot provide.
    pub(super) lost: Vec<Note>,
    keys: Keys,
}

impl Bridge {
    pub(super) fn new(line: &Line) -> Self {
        let (_, name) = line.option();
        let sanitize = |letter: char| {
            if letter.is_ascii_alphanumeric() {
                letter
            } else {
                '-'
            }
        };
        Self {
            name: name.chars().take(64).map(sanitize).collect(),
            unversioned: Some(line.clone()),
            ..Self::default()
        }
    }

    /// Converts a bridge option. Returns `None` if the line is not one.
    pub(super) fn convert_line(&mut self, line: &Line) -> Option<Result<(), Warning>> {
        let (name, value) = line.option();
        self.has_tls |= ["bridge_cafile", "bridge_capath", "bridge_certfile"].contains(&name);
        self.unversioned
            .take_if(|_| name == "bridge_protocol_version");
        let mut lose = |protection| self.lost.push(line.note(Warning::Disabled(protection)));
        match name {
            "address" | "addresses" => {
                let mut addresses = value.split_whitespace();
                self.address = addresses.next().unwrap_or_default().to_owned();
                if addresses.next().is_some() {
                    return Some(Err(Warning::BridgeAddresses));
                }
            }
            "topic" => {
                let words: Vec<&str> = value.split_whitespace().collect();
                // Mosquitto's defaults are `out` and QoS 0.
                let topic = match words.as_slice() {
                    [filter] => format!("{filter} out 0"),
                    [filter, direction] => format!("{filter} {direction} 0"),
                    _ => words.join(" "),
                };
                self.topics.push(quoted(&topic));
            }
            "remote_username" | "username" => drop(self.keys.insert("user", quoted(value))),
            "remote_password" | "password" => self.password = Some(format!("{value}\n")),
            "remote_clientid" | "clientid" => drop(self.keys.insert("client_id", quoted(value))),
            "bridge_cafile" => drop(self.keys.insert("ca", quoted(value))),
            "bridge_certfile" => drop(self.keys.insert("cert", quoted(value))),
            "bridge_keyfile" => drop(self.keys.insert("key", quoted(value))),
            "bridge_protocol_version" if value != "mqttv50" && value != "mqttv5" => {
                return Some(Err(Warning::BridgeVersion));
            }
            "bridge_protocol_version" => {}
            "bridge_psk" => lose(Protection::PreSharedKey),
            "bridge_require_ocsp" if boolean(value) != Ok(false) => lose(Protection::Ocsp),
            "bridge_tls_version" if value == "tlsv1.3" => lose(Protection::TlsVersion),
            "cleansession"
            | "try_private"
            | "start_type"
            | "restart_timeout"
            | "keepalive_interval"
            | "idle_timeout"
            | "threshold"
            | "round_robin"
            | "local_clientid"
            | "local_username"
            | "bridge_attempt_unsubscribe"
            | "bridge_tls_version" => {
                return Some(Err(Warning::BridgeAlwaysActive));
            }
            "bridge_insecure" if boolean(value) == Ok(true) => {
                return Some(Err(Warning::BridgeInsecure));
            }
            // Without a CA file, the bridge uses the system trust store.
            "bridge_capath" | "bridge_insecure" => {}
            "notifications" if boolean(value) == Ok(false) => {}
            "notifications" | "notifications_local_only" | "notification_topic" => {
                return Some(Err(Warning::BridgeNotifications));
            }
            name if name.starts_with("bridge_") => {
                return Some(Err(Warning::Unsupported));
            }
            _ => return None,
        }
        Some(Ok(()))
    }

    /// Returns a note if the bridge relied on Mosquitto's default protocol version, 3.1.1.
    pub(super) fn version_note(&self) -> Option<Note> {
        Some(self.unversioned.as_ref()?.note(Warning::BridgeVersion))
    }

    /// Returns the keys of the table, and the name and content of the password file, if any.
    pub(super) fn finish(
        mut self,
        directory: &std::path::Path,
    ) -> (Keys, Option<(String, String)>) {
        let has_tls = self.has_tls || self.address.ends_with(":8883");
        let scheme = if has_tls { "mqtts" } else { "mqtt" };
        let address = if self.address.contains(':') {
            self.address
        } else {
            format!("{}:1883", self.address)
        };
        self.keys.insert("name", quoted(&self.name));
        self.keys
            .insert("url", quoted(&format!("{scheme}://{address}")));
        self.keys
            .insert("topics", format!("[{}]", self.topics.join(", ")));
        let file = format!("bridge-{}.password", self.name);
        let secret = self.password.map(|password| (file.clone(), password));
        if secret.is_some() {
            self.keys.insert(
                "password_file",
                quoted(&directory.join(&file).to_string_lossy()),
            );
        }
        (self.keys, secret)
    }
}
