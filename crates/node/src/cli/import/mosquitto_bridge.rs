//! Converts a Mosquitto bridge to a `[[bridge]]` table.

use std::path::Path;

use super::mosquitto::{Keys, quoted};
use super::mosquitto_chain::{Chain, Completed};
use super::mosquitto_lines::{Line, boolean};
use super::mosquitto_notes::{Note, Protection, Warning};
use crate::base::pem;
use crate::config::bridge_topic_words;

/// The directories that hold the system CAs, which a bridge without a CA file trusts.
const SYSTEM_CA_DIRECTORIES: [&str; 2] = ["/etc/ssl/certs", "/etc/pki/tls/certs"];

/// Returns the name in Holdfast of the bridge that Mosquitto calls `connection`.
pub(super) fn bridge_name(connection: &str) -> String {
    let sanitize = |letter: char| {
        if letter.is_ascii_alphanumeric() {
            letter
        } else {
            '-'
        }
    };
    connection.chars().take(64).map(sanitize).collect()
}

/// The settings of one bridge collected so far.
#[derive(Debug, Default)]
pub(super) struct Bridge {
    name: String,
    addresses: Vec<String>,
    topics: Vec<String>,
    password: Option<String>,
    has_tls: bool,
    ca_file: Option<String>,
    ca_directory: Option<Line>,
    chain: Chain,
    /// The `connection` line, until a client ID is given.
    unnamed: Option<Line>,
    /// The protections that Holdfast cannot provide.
    pub(super) lost: Vec<Note>,
    keys: Keys,
}

impl Bridge {
    pub(super) fn new(line: &Line) -> Self {
        let (_, name) = line.option();
        Self {
            name: bridge_name(name),
            unnamed: Some(line.clone()),
            keys: Keys::from([("version", quoted("3.1.1"))]),
            ..Self::default()
        }
    }

    /// Converts a bridge option. Returns `None` if the line is not one.
    pub(super) fn convert_line(&mut self, line: &Line) -> Option<Result<(), Warning>> {
        let (name, _) = line.option();
        self.has_tls |= ["bridge_cafile", "bridge_capath", "bridge_certfile"].contains(&name);
        if let Some(option) = name.strip_prefix("bridge_") {
            self.chain.record(option, line);
        }
        self.convert_option(line)
    }

    fn convert_option(&mut self, line: &Line) -> Option<Result<(), Warning>> {
        let (name, value) = line.option();
        let mut lose = |protection| self.lost.push(line.note(Warning::Disabled(protection)));
        match name {
            "address" | "addresses" => {
                self.addresses = value.split_whitespace().map(str::to_owned).collect();
            }
            "topic" => {
                // Mosquitto's defaults are `out` and QoS 0.
                let defaults = match bridge_topic_words(value).len() {
                    1 => " out 0",
                    2 => " 0",
                    _ => "",
                };
                self.topics.push(quoted(&format!("{value}{defaults}")));
            }
            "remote_username" | "username" => drop(self.keys.insert("user", quoted(value))),
            "remote_password" | "password" => self.password = Some(format!("{value}\n")),
            "remote_clientid" | "clientid" => {
                self.unnamed = None;
                self.keys.insert("exact_client_id", quoted(value));
            }
            "local_clientid" => return Some(Err(Warning::BridgeLocalClientId)),
            "local_username" | "local_password" => return Some(Err(Warning::BridgeLocalLogin)),
            "bridge_cafile" => {
                self.keys.insert("ca", quoted(value));
                self.ca_file = Some(value.to_owned());
            }
            "bridge_capath" => self.ca_directory = Some(line.clone()),
            "bridge_certfile" => drop(self.keys.insert("cert", quoted(value))),
            "bridge_keyfile" => drop(self.keys.insert("key", quoted(value))),
            "bridge_protocol_version" if value == "mqttv31" => {
                return Some(Err(Warning::BridgeVersion));
            }
            "bridge_protocol_version" if value == "mqttv311" => {}
            "bridge_protocol_version" => drop(self.keys.insert("version", quoted("5"))),
            "bridge_alpn" => drop(self.keys.insert("alpn", quoted(value))),
            "bridge_max_packet_size" => drop(self.keys.insert("max_packet_size", quoted(value))),
            "bridge_outgoing_retain" => {
                self.keys
                    .insert("retain_available", (boolean(value) == Ok(true)).to_string());
            }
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
            | "bridge_attempt_unsubscribe"
            | "bridge_tls_version" => {
                return Some(Err(Warning::BridgeAlwaysActive));
            }
            "bridge_insecure" if boolean(value) == Ok(true) => {
                return Some(Err(Warning::BridgeInsecure));
            }
            "bridge_insecure" => {}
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

    /// Returns a note if the bridge relied on Mosquitto's default client ID, which has the host name.
    pub(super) fn client_id_note(&self) -> Option<Note> {
        Some(self.unnamed.as_ref()?.note(Warning::BridgeClientId))
    }

    /// Returns the name and content of one file with the CAs of `bridge_capath` and `bridge_cafile`,
    /// if it is needed. Disables the bridge if they cannot be read.
    pub(super) fn bundle_cas(&mut self, to: &Path) -> Option<(String, String)> {
        let line = self.ca_directory.take()?;
        let directory = Path::new(line.option().1);
        if self.ca_file.is_none() && SYSTEM_CA_DIRECTORIES.map(Path::new).contains(&directory) {
            return None;
        }
        let bundle = read_cas(directory, self.ca_file.as_deref());
        let Some(bundle) = bundle.filter(|it| pem::certificates(it.as_bytes()).is_ok()) else {
            self.lost
                .push(line.note(Warning::Disabled(Protection::CaDirectory)));
            return None;
        };
        let name = format!("bridge-{}-ca.pem", self.name);
        self.keys
            .insert("ca", quoted(&to.join(&name).to_string_lossy()));
        Some((name, bundle))
    }

    /// Adds the intermediate CAs that Mosquitto presents with the client certificate.
    pub(super) fn complete_chain(&mut self, to: &Path) -> Option<Completed> {
        let owner = format!("bridge-{}", self.name);
        self.chain.complete(&mut self.keys, &owner, to)
    }

    /// Returns the keys of the table, and the name and content of the password file, if any.
    pub(super) fn finish(mut self, directory: &Path) -> (Keys, Option<(String, String)>) {
        let has_tls = self.has_tls || self.addresses.iter().any(|it| it.ends_with(":8883"));
        let scheme = if has_tls { "mqtts" } else { "mqtt" };
        let mut urls = self.addresses.iter().map(|address| {
            let port = if address.contains(':') { "" } else { ":1883" };
            quoted(&format!("{scheme}://{address}{port}"))
        });
        self.keys.insert("name", quoted(&self.name));
        self.keys.extend(urls.next().map(|url| ("url", url)));
        let fallbacks: Vec<String> = urls.collect();
        if !fallbacks.is_empty() {
            self.keys
                .insert("fallback_urls", format!("[{}]", fallbacks.join(", ")));
        }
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

/// Concatenates `file` and the files of `directory` that OpenSSL reads: those named `HASH.NUMBER`.
pub(super) fn read_cas(directory: &Path, file: Option<&str>) -> Option<String> {
    let is_hashed = |path: &Path| {
        let name = path
            .file_name()
            .and_then(|name| name.to_str()?.split_once('.'));
        name.is_some_and(|(hash, number)| {
            hash.len() == 8
                && u32::from_str_radix(hash, 16).is_ok()
                && number.parse::<u32>().is_ok()
        })
    };
    let entries = std::fs::read_dir(directory).ok()?.flatten();
    let mut paths: Vec<_> = entries
        .map(|it| it.path())
        .filter(|it| is_hashed(it))
        .collect();
    paths.sort();
    paths.extend(file.map(Into::into));
    let texts = paths.iter().map(|path| std::fs::read_to_string(path).ok());
    Some(texts.collect::<Option<Vec<String>>>()?.join("\n"))
}
