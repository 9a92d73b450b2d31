//! A bridge of mosquitto → `[[bridge]]`.

use super::mosquitto::{Keys, quoted};

/// What was read of a bridge so far.
#[derive(Debug, Default)]
pub(super) struct Bridge {
    name: String,
    address: String,
    topics: Vec<String>,
    password: Option<String>,
    keys: Keys,
}

impl Bridge {
    pub(super) fn new(name: &str) -> Self {
        let plain = |letter: char| {
            if letter.is_ascii_alphanumeric() {
                letter
            } else {
                '-'
            }
        };
        Self {
            name: name.chars().take(64).map(plain).collect(),
            ..Self::default()
        }
    }

    /// A line about a bridge; `None`: it is about something else.
    pub(super) fn take(&mut self, name: &str, value: &str) -> Option<Result<(), String>> {
        match name {
            "address" | "addresses" => {
                let mut addresses = value.split_whitespace();
                self.address = addresses.next().unwrap_or_default().to_owned();
                if addresses.next().is_some() {
                    let note = "only the first address is taken: name a balancer in front of them";
                    return Some(Err(note.to_owned()));
                }
            }
            "topic" => {
                let words: Vec<&str> = value.split_whitespace().collect();
                // Its own defaults: out, QoS 0.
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
                let note = "the bridge speaks MQTT 5.0, so that no message goes round; set version = \"3.1.1\" if the other broker cannot";
                return Some(Err(note.to_owned()));
            }
            "bridge_protocol_version" => {}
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
                let note =
                    "not needed here: a bridge is always on, and keeps what it could not send";
                return Some(Err(note.to_owned()));
            }
            "bridge_insecure" if value == "true" => {
                return Some(Err("certificates are always checked".to_owned()));
            }
            // What is trusted without a file.
            "bridge_capath" | "bridge_insecure" => {}
            "notifications" if value == "false" => {}
            "notifications" | "notifications_local_only" | "notification_topic" => {
                let note = "see the metric holdfast_bridge_up instead";
                return Some(Err(note.to_owned()));
            }
            name if name.starts_with("bridge_") => {
                return Some(Err("not available in this version".to_owned()));
            }
            _ => return None,
        }
        Some(Ok(()))
    }

    /// Its keys, and a file with its password.
    pub(super) fn finish(mut self, folder: &std::path::Path) -> (Keys, Option<(String, String)>) {
        let (scheme, port) = if self.keys.contains_key("ca") || self.address.ends_with(":8883") {
            ("mqtts", 8883)
        } else {
            ("mqtt", 1883)
        };
        let address = if self.address.contains(':') {
            self.address
        } else {
            format!("{}:{port}", self.address)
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
                quoted(&folder.join(&file).to_string_lossy()),
            );
        }
        (self.keys, secret)
    }
}
