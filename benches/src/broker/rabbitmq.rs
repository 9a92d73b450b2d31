//! Starts RabbitMQ with quorum queues, which also fsync each message on a majority of the nodes.

use std::env;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{BrokerNode, Brokers, Ports, create_empty, free_port, spawn, write};
use crate::error::LoadError;

/// Erlang's schedulers spin while they wait by default, which would count as CPU time.
const NO_BUSY_WAITING: &str = "+sbwt none +sbwtdcpu none +sbwtdio none";

/// An installation of RabbitMQ.
#[derive(Debug)]
pub struct RabbitMq {
    server: PathBuf,
}

impl RabbitMq {
    /// What to tell a user who has no installation.
    pub const HOW_TO_INSTALL: &str = "install RabbitMQ 4 with \
        `micromamba create -p DIR -c conda-forge rabbitmq-server`, and add DIR/bin to PATH";

    /// Searches `PATH` for the server.
    #[must_use]
    pub fn find() -> Option<Self> {
        let path = env::var_os("PATH")?;
        let mut candidates = env::split_paths(&path).map(|dir| dir.join("rabbitmq-server"));
        let server = candidates.find(|file| file.is_file())?;
        Some(Self { server })
    }

    /// Starts a cluster of `count` nodes, and waits until all accept clients.
    ///
    /// # Errors
    /// A node does not start: the reason is in `dir/node-N.log`.
    pub fn start(&self, dir: &Path, count: u16) -> Result<Brokers, LoadError> {
        create_empty(dir)?;
        write(&dir.join("plugins"), "[rabbitmq_mqtt].\n")?;
        // Erlang would otherwise start a port mapper that listens on all interfaces and outlives the nodes.
        let mapper = free_port().map_err(LoadError::io("find a free port"))?;
        let mut command = Command::new("epmd");
        use_port_mapper(&mut command, mapper);
        let mut brokers = Brokers::new(Vec::new());
        brokers.port_mapper = Some(spawn(&mut command, &dir.join("epmd.log"))?);
        for id in 1..=count {
            let ports = Ports::free().map_err(LoadError::io("find free ports"))?;
            let home = dir.join(format!("node-{id}"));
            create_empty(&home)?;
            let file = home.join("rabbitmq.conf");
            write(&file, &configuration(ports, id))?;
            let mut command = Command::new(&self.server);
            use_port_mapper(&mut command, mapper);
            command
                // The first node creates the cluster's secret here, and the others read it.
                .env("HOME", dir)
                // The script then replaces itself with the server, whose CPU time is measured.
                .env("RUNNING_UNDER_SYSTEMD", "true")
                .env("RABBITMQ_NODENAME", node_name(id))
                .env("RABBITMQ_DIST_PORT", ports.cluster.port().to_string())
                .env("RABBITMQ_CONFIG_FILE", &file)
                .env("RABBITMQ_ENABLED_PLUGINS_FILE", dir.join("plugins"))
                .env("RABBITMQ_MNESIA_BASE", &home)
                .env("RABBITMQ_LOG_BASE", &home)
                .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", NO_BUSY_WAITING);
            let log = dir.join(format!("node-{id}.log"));
            brokers.nodes.push(BrokerNode {
                child: spawn(&mut command, &log)?,
                command,
                log,
                mqtt: ports.mqtt,
                admin: None,
                ready: None,
            });
            brokers.wait_until_ready(dir)?;
        }
        Ok(brokers)
    }
}

fn use_port_mapper(command: &mut Command, mapper: SocketAddr) {
    command
        .env("ERL_EPMD_ADDRESS", mapper.ip().to_string())
        .env("ERL_EPMD_PORT", mapper.port().to_string());
}

fn node_name(id: u16) -> String {
    format!("node-{id}@localhost")
}

/// Returns the configuration of node `id`, which joins the nodes that have started before it.
fn configuration(ports: Ports, id: u16) -> String {
    let mut lines = vec![
        "listeners.tcp = none".to_owned(),
        format!("distribution.listener.interface = {}", ports.cluster.ip()),
        format!("mqtt.listeners.tcp.default = {}", ports.mqtt),
        "mqtt.durable_queue_type = quorum".to_owned(),
        "mqtt.prefetch = 100".to_owned(),
        "log.file.level = warning".to_owned(),
        "cluster_formation.peer_discovery_backend = classic_config".to_owned(),
    ];
    for peer in 1..=id {
        let name = node_name(peer);
        lines.push(format!(
            "cluster_formation.classic_config.nodes.{peer} = {name}"
        ));
    }
    lines.join("\n") + "\n"
}
