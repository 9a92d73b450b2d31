//! Configuration: file, environment and flags become one typed [`Config`].
//!
//! Precedence: flag over `HOLDFAST_SECTION__KEY` over file over built-in default. Every key of the
//! operator's reference is known here, also those of features that do not exist yet (`later.rs`).
//!
//! Invariants:
//! - Reading depends on [`Sources`] alone (and, for `from-hostname`, on the host's name), writes
//!   nothing and never panics, whatever the input.
//! - Every problem names place, key, value and what is allowed; all problems are reported at once.
//! - The set of known keys is what the sections ask for: there is no second list to keep in step.

mod acl;
mod admin;
mod auth;
mod bridge;
mod cluster;
mod error;
mod limits;
mod listener;
mod log;
pub(crate) mod log_targets;
pub(crate) mod logging;
mod mqtt;
mod node;
mod otlp;
mod print;
mod reader;
mod shutdown;
mod sockets;
mod sources;
mod storage;
mod suggest;
mod sys_topics;
mod units;
pub(crate) mod value;

pub(crate) use acl::{AclRule, Actions, Permission, RuleText, Who};
pub(crate) use admin::AdminConfig;
pub(crate) use auth::{AnonymousAccess, AuthConfig, FirstUser, HttpAuthConfig, JwtConfig};
pub(crate) use bridge::{BridgeConfig, BridgeTopic, Direction};
pub(crate) use cluster::{ClusterConfig, Peer, peer};
pub(crate) use error::ConfigError;
pub(crate) use limits::{LimitsConfig, MemoryHigh, QueueOverflow};
pub(crate) use listener::{Bind, ClientCertificate, IdentityFrom, ListenerConfig, ListenerKind};
pub(crate) use log::{LogConfig, LogFormat, LogTarget};
pub(crate) use mqtt::MqttConfig;
pub(crate) use node::FROM_HOSTNAME;
pub(crate) use node::NodeConfig;
pub(crate) use otlp::OtlpConfig;
pub(crate) use print::{Printed, as_json, print};
pub(crate) use reader::Entry;
pub(crate) use shutdown::ShutdownConfig;
pub(crate) use sources::{Override, Sources};
pub(crate) use storage::StorageConfig;
pub(crate) use sys_topics::SysTopicsConfig;

use std::collections::BTreeSet;

use node::NodeAsWritten;
use reader::Reader;
use value::Table;

/// What `bind` and `listen` take, for error messages.
const ADDRESS: &str = "IP:PORT such as \"127.0.0.1:1883\" or \"[::]:1883\"";

/// Everything an operator can set that has an effect in this version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Config {
    /// `[node]`: who this node is and where it keeps its state.
    pub(crate) node: NodeConfig,
    /// `[cluster]`: who the nodes are, and how state is spread over them.
    pub(crate) cluster: ClusterConfig,
    /// `[[listener]]`, at least one.
    pub(crate) listeners: Vec<ListenerConfig>,
    /// `[mqtt]`: what the broker grants to clients of the protocol.
    pub(crate) mqtt: MqttConfig,
    /// `[limits]`: what clients may make the cluster keep.
    pub(crate) limits: LimitsConfig,
    /// `[storage]`: what a node keeps on its disk.
    pub(crate) storage: StorageConfig,
    /// `[auth]`: who may connect.
    pub(crate) auth: AuthConfig,
    /// `[[acl]]`, in order: which clients may publish and subscribe where.
    pub(crate) acl: Vec<AclRule>,
    /// `[admin]`: health, metrics and the admin API over HTTP.
    pub(crate) admin: AdminConfig,
    /// `[log]`: what is logged, how, and where to.
    pub(crate) log: LogConfig,
    /// `[shutdown]`: how a node leaves.
    pub(crate) shutdown: ShutdownConfig,
    /// `[[bridge]]`: topics that go to another broker, and come from there.
    pub(crate) bridges: Vec<BridgeConfig>,
    /// `[otlp]`: where spans of messages go.
    pub(crate) otlp: OtlpConfig,
    /// `[sys_topics]`: statistics as retained messages below `$SYS/`.
    pub(crate) sys_topics: SysTopicsConfig,
}

/// A configuration, and for each key who wrote it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Loaded {
    /// What the node runs with.
    pub(crate) config: Config,
    /// Every known key with its value and origin.
    pub(crate) entries: Vec<Entry>,
}

impl Default for Config {
    /// The built-in defaults: one durable node for this machine, on 127.0.0.1:1883.
    fn default() -> Self {
        read(&mut Reader::default(), Table::new())
    }
}

impl Loaded {
    /// Reads file, environment and flags, and checks every value.
    ///
    /// # Errors
    /// [`ConfigError`]: the file cannot be read, or at least one key is wrong.
    pub(crate) fn load(sources: &Sources) -> Result<Self, ConfigError> {
        let known = known_keys();
        let is_key = |key: &str| known.contains(&first_place(key));
        let mut reader = Reader::default();
        let table = sources.merge(is_key, &mut reader.problems)?;
        let config = read(&mut reader, table);
        if reader.problems.is_empty() {
            Ok(Self {
                config,
                entries: reader.entries,
            })
        } else {
            Err(ConfigError::Invalid(reader.problems))
        }
    }
}

/// All keys there are, with place 0 for those of a list.
fn known_keys() -> BTreeSet<String> {
    let mut reader = Reader::default();
    read(&mut reader, Table::new());
    acl::know_keys(&mut reader);
    bridge::know_keys(&mut reader);
    reader.known_keys()
}

/// The key with every place in a list as 0: `listener.3.bind` is `listener.0.bind`.
fn first_place(key: &str) -> String {
    let is_place = |step: &str| !step.is_empty() && step.bytes().all(|byte| byte.is_ascii_digit());
    let steps: Vec<&str> = key
        .split('.')
        .map(|step| if is_place(step) { "0" } else { step })
        .collect();
    steps.join(".")
}

/// Reads every section; what is wrong is in `reader.problems` afterwards.
fn read(reader: &mut Reader, mut root: Table) -> Config {
    let node = node::read(reader, &mut root);
    let cluster = cluster::read(reader, &mut root);
    let listeners = listener::read(reader, &mut root);
    let mqtt = mqtt::read(reader, &mut root);
    let limits = limits::read(reader, &mut root, &mqtt);
    let storage = storage::read(reader, &mut root);
    let auth = auth::read(reader, &mut root);
    let acl = acl::read(reader, &mut root);
    let admin = admin::read(reader, &mut root);
    let log = log::read(reader, &mut root);
    let shutdown = shutdown::read(reader, &mut root);
    let sys_topics = sys_topics::read(reader, &mut root);
    let bridges = bridge::read(reader, &mut root);
    let otlp = otlp::read(reader, &mut root);
    reader.finish(root);
    let (node, cluster) = identify(reader, node, cluster);
    sockets::check(reader, &listeners, &cluster, &admin);
    Config {
        node,
        cluster,
        listeners,
        mqtt,
        limits,
        storage,
        auth,
        acl,
        admin,
        log,
        shutdown,
        sys_topics,
        bridges,
        otlp,
    }
}

/// Settles who this node is among its peers.
fn identify(
    reader: &mut Reader,
    node: NodeAsWritten,
    mut cluster: ClusterConfig,
) -> (NodeConfig, ClusterConfig) {
    let id = node.id.unwrap_or(1);
    let own_entry = cluster.peers.iter().find(|peer| peer.id == id);
    if !cluster.is_single_node() && node.id.is_none() {
        if !reader
            .problems
            .iter()
            .any(|problem| problem.key() == "node.id")
        {
            reader.conflict(
                &["cluster.peers", "node.id"],
                "node.id is missing: a member of a cluster needs one, 1..65535 or \"from-hostname\" (or --node-id)",
            );
        }
    } else if !cluster.is_single_node() && own_entry.is_none() {
        reader.conflict(
            &["cluster.peers", "node.id"],
            "node.id must be one of the ids in cluster.peers",
        );
    }
    if cluster.advertise.is_none() {
        cluster.advertise = own_entry.map(|peer| peer.address.clone());
    }
    let name = if node.name.is_empty() {
        format!("node-{id}")
    } else {
        node.name
    };
    (
        NodeConfig {
            threads: node.threads,
            id,
            data_dir: node.data_dir,
            name,
        },
        cluster,
    )
}

#[cfg(test)]
mod mistakes;
#[cfg(test)]
#[path = "config/tests.rs"]
mod tests;
