//! Notes about the lines of a Mosquitto configuration or ACL file that are not converted exactly.

use serde::{Serialize, Serializer};

/// A line that has no equivalent in Holdfast, or a different meaning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Note {
    pub(super) file: String,
    pub(super) line: usize,
    /// The text of the line; only the option name if the value is a password.
    pub(super) text: String,
    #[serde(rename = "note")]
    pub(super) warning: Warning,
}

/// Why a line is not converted exactly, and what to do about it. Serialized as its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Warning {
    #[error("unknown option")]
    Unknown,
    #[error("not supported in this version")]
    Unsupported,
    #[error("not needed")]
    NotNeeded,
    #[error("invalid value: expected a number")]
    InvalidNumber,
    #[error("invalid value: expected a number followed by h, d, w, m or y")]
    InvalidExpiration,
    #[error("not needed: persistence is always enabled")]
    AlwaysPersistent,
    #[error(
        "set node.data_dir instead; use `holdfast import retained` and `holdfast import sessions` \
         to import mosquitto.db"
    )]
    PersistenceLocation,
    #[error("logs are written to standard error: see log.level and log.format")]
    Logging,
    #[error("users and ACL rules apply to all listeners")]
    PerListenerSettings,
    #[error(
        "skipped: another listener uses a different file, and users and ACL rules apply to all listeners"
    )]
    ConflictingFile,
    #[error("conflicts with another listener: anonymous access is disabled on all listeners")]
    ConflictingAnonymous,
    #[error("set the address in the listener's bind key instead")]
    BindAddress,
    #[error("plugins are not supported: see auth.http, auth.jwt and `holdfast users`")]
    Plugin,
    #[error("skipped: plugins are not supported")]
    PluginOption,
    #[error("pre-shared keys are not supported: use certificates")]
    PreSharedKey,
    #[error("not configurable: TLS 1.2 and 1.3 are always used, with secure cipher suites")]
    TlsParameters,
    #[error("use ACL rules with %u and %c instead")]
    Prefix,
    #[error("QoS 0 messages are not queued for offline clients")]
    QueueQos0,
    #[error("see limits.buffers_max_bytes and limits.memory_high")]
    MemoryLimit,
    #[error("an empty client ID is always allowed, as the MQTT standard specifies")]
    EmptyClientId,
    #[error("static files are not served; the dashboard is on the admin port")]
    HttpDirectory,
    #[error("only the first address is used: put a load balancer in front of the remote brokers")]
    BridgeAddresses,
    #[error(
        "the bridge uses MQTT 5.0 to prevent message loops; set version = \"3.1.1\" if the remote \
         broker does not support it"
    )]
    BridgeVersion,
    #[error("not needed: a bridge is always active, and queues the messages that it cannot send")]
    BridgeAlwaysActive,
    #[error("certificates are always verified")]
    BridgeInsecure,
    #[error("use the metric holdfast_bridge_up instead")]
    BridgeNotifications,
    #[error("invalid ACL line: expected user, topic or pattern")]
    AclKeyword,
    #[error("invalid ACL rule: expected [read|write|readwrite|deny] TOPIC")]
    AclRule,
    #[error("the ACL rules of this user are skipped: * in the name would match other users")]
    AclWildcardUser,
    #[error(
        "skipped: Mosquitto treats %c and %u in a topic line as plain text, but Holdfast expands them"
    )]
    AclLiteralPlaceholder,
    #[error(
        "skipped: Mosquitto expands %c and %u only as a whole topic level, but Holdfast also \
         expands them within a level"
    )]
    AclPartialPlaceholder,
}

impl Warning {
    /// Returns the warning for an option that has no equivalent.
    pub(super) fn for_option(name: &str) -> Self {
        match name {
            "persistence" | "persistence_file" | "autosave_interval" | "autosave_on_changes" => {
                Self::AlwaysPersistent
            }
            "persistence_location" => Self::PersistenceLocation,
            "user"
            | "pid_file"
            | "set_tcp_nodelay"
            | "websockets_log_level"
            | "websockets_headers_size"
            | "allow_duplicate_messages"
            | "upgrade_outgoing_qos"
            | "socket_domain" => Self::NotNeeded,
            "log_dest"
            | "log_type"
            | "log_timestamp"
            | "log_timestamp_format"
            | "log_facility"
            | "connection_messages" => Self::Logging,
            "per_listener_settings" => Self::PerListenerSettings,
            "bind_address" | "bind_interface" => Self::BindAddress,
            "plugin" | "auth_plugin" | "global_plugin" => Self::Plugin,
            "psk_file" | "psk_hint" | "use_psk" => Self::PreSharedKey,
            "capath" | "use_subject_as_username" | "use_username_as_clientid" => Self::Unsupported,
            "tls_version"
            | "ciphers"
            | "ciphers_tls1.3"
            | "dhparamfile"
            | "tls_engine"
            | "tls_keyform"
            | "tls_engine_kpass_sha1" => Self::TlsParameters,
            "mount_point" | "clientid_prefixes" | "auto_id_prefix" => Self::Prefix,
            "queue_qos0_messages" => Self::QueueQos0,
            "max_inflight_bytes" | "memory_limit" => Self::MemoryLimit,
            "allow_zero_length_clientid" => Self::EmptyClientId,
            "http_dir" => Self::HttpDirectory,
            name if name.starts_with("auth_opt_") || name.starts_with("plugin_opt_") => {
                Self::PluginOption
            }
            _ => Self::Unknown,
        }
    }
}

impl Serialize for Warning {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
