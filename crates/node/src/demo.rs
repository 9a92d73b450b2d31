//! `holdfast demo`: a local cluster of real processes, for trying out failover.
//!
//! Each node runs as `holdfast run --config DIR/node-N.toml`, as an operator would start it. Each
//! has its own process group, so that Ctrl-C reaches only the demo, which then stops the nodes
//! gracefully. Each also watches a pipe from the demo, so that no node outlives it, even after
//! `kill -9`.

mod error;
mod instructions;
mod layout;
mod probe;

use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, timeout};

pub(crate) use self::error::DemoError;
use self::error::UnreadyNode;
use self::layout::{DemoNode, Layout};
use crate::base::data_dir::permissions;
use crate::cli::{CliError, DemoArguments, print_line};
use crate::signals::{Hangup, StopSignals};

/// Maximum time for all nodes to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time allowed for a graceful shutdown before the nodes are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the demo until Ctrl-C, SIGTERM or SIGHUP.
///
/// # Errors
/// A port or the directory cannot be used, or a node does not start.
pub(crate) async fn run(arguments: &DemoArguments) -> Result<(), CliError> {
    let mut signals = StopSignals::install(Hangup::Stops)?;
    // The logs name clients, and the user may add secrets to the configuration files.
    permissions::keep_new_files_private();
    let (dir, scratch) = create_directory(arguments)?;
    let layout = Layout::prepare(arguments, &dir)?;
    layout.check_ports()?;
    print_line(&instructions::starting(&layout));
    let mut nodes = Nodes::start(&layout)?;
    let outcome = nodes.run(&mut signals).await;
    nodes.stop().await;
    if let Some(scratch) = scratch {
        std::fs::remove_dir_all(&scratch)
            .map_err(|error| CliError::io("remove", scratch.display(), error))?;
    }
    if outcome.is_ok() {
        print_line("All nodes stopped.");
    }
    outcome
}

/// Creates the demo directory. Returns its path, and again as `Some` if it is temporary.
fn create_directory(arguments: &DemoArguments) -> Result<(PathBuf, Option<PathBuf>), CliError> {
    let dir = if arguments.ephemeral {
        // Unpredictable, so that another user cannot create it first.
        std::env::temp_dir().join(format!("holdfast-demo-{:016x}", rand::random::<u64>()))
    } else {
        arguments.dir.clone()
    };
    let failed = |error| CliError::io("create", dir.display(), error);
    raft_store::storage::directory_sync::create_durably(&dir).map_err(failed)?;
    // Absolute, so that the printed commands work from anywhere.
    let dir = dir.canonicalize().map_err(failed)?;
    let scratch = arguments.ephemeral.then(|| dir.clone());
    Ok((dir, scratch))
}

/// A change in the state of a node; `node` is its index.
enum Event {
    /// The node's process exited.
    Exited { node: usize, status: ExitStatus },
    /// A node that had exited is ready again: the user restarted it.
    Restarted { node: usize },
}

/// Capacity of the event queue. Each node's watcher task waits while the queue is full.
const EVENTS_MAX: usize = 16;

/// The processes of the demo.
struct Nodes {
    nodes: Vec<DemoNode>,
    /// The process ID of each node that the demo started; `None` once it has exited.
    process_ids: Vec<Option<u32>>,
    events: mpsc::Receiver<Event>,
    watchers: JoinSet<()>,
}

impl Nodes {
    fn start(layout: &Layout) -> Result<Self, CliError> {
        let executable = std::env::current_exe()
            .map_err(|error| CliError::io("locate", "the holdfast executable", error))?;
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let mut watchers = JoinSet::new();
        let mut process_ids = Vec::new();
        for (index, node) in layout.nodes.iter().enumerate() {
            let child = spawn(&executable, node)
                .map_err(|error| CliError::io("start", format!("node {}", node.id), error))?;
            process_ids.push(child.id());
            watchers.spawn(watch(index, node.clone(), child, sender.clone()));
        }
        Ok(Self {
            nodes: layout.nodes.clone(),
            process_ids,
            events,
            watchers,
        })
    }

    /// Waits until the nodes are ready, then reports exits and restarts until a signal arrives.
    async fn run(&mut self, signals: &mut StopSignals) -> Result<(), CliError> {
        let started = Instant::now();
        let all_ready = probe::wait_for_all(self.nodes.clone(), POLL_INTERVAL);
        tokio::pin!(all_ready);
        tokio::select! {
            () = signals.any() => return Ok(()),
            ready = timeout(READY_TIMEOUT, &mut all_ready) => if ready.is_err() {
                return Err(self.not_ready().await.into());
            },
            event = self.events.recv() => return Err(self.exited_early(event).into()),
        }
        print_line(&instructions::ready(
            &self.nodes,
            &self.process_ids,
            started.elapsed(),
        ));
        loop {
            tokio::select! {
                () = signals.any() => {
                    print_line("\nStopping the nodes...");
                    return Ok(());
                }
                Some(event) = self.events.recv() => self.report(&event),
            }
        }
    }

    fn report(&mut self, event: &Event) {
        match event {
            Event::Exited { node, status } => {
                if let Some(process_id) = self.process_ids.get_mut(*node) {
                    *process_id = None;
                }
                if let Some(node) = self.nodes.get(*node) {
                    print_line(&instructions::exited(node, *status));
                }
            }
            Event::Restarted { node } => {
                if let Some(node) = self.nodes.get(*node) {
                    print_line(&instructions::restarted(node));
                }
            }
        }
    }

    /// Returns the error for a node that exited before the cluster was ready.
    fn exited_early(&mut self, event: Option<Event>) -> DemoError {
        let index = match event {
            Some(Event::Exited { node, .. } | Event::Restarted { node }) => node,
            None => 0,
        };
        if let Some(process_id) = self.process_ids.get_mut(index) {
            *process_id = None;
        }
        let Some(node) = self.nodes.get(index) else {
            return DemoError::UnknownNodeExited;
        };
        DemoError::NodeExited {
            node: node.id,
            log_file: node.log_file.clone(),
            last_line: layout::last_log_line(&node.log_file),
        }
    }

    /// Returns the error that lists the nodes that are still not ready.
    async fn not_ready(&self) -> DemoError {
        let mut nodes = Vec::new();
        for node in &self.nodes {
            if let Err(source) = probe::ready(node.admin).await {
                nodes.push(UnreadyNode {
                    node: node.id,
                    log_file: node.log_file.clone(),
                    source,
                });
            }
        }
        DemoError::Timeout { nodes }
    }

    /// Sends SIGTERM to the running nodes, and SIGKILL to those that remain after [`STOP_TIMEOUT`].
    async fn stop(mut self) {
        self.signal_all(rustix::process::Signal::TERM);
        let all_exited = async {
            while self.process_ids.iter().any(Option::is_some) {
                let Some(event) = self.events.recv().await else {
                    return;
                };
                if let Event::Exited { node, .. } = event
                    && let Some(process_id) = self.process_ids.get_mut(node)
                {
                    *process_id = None;
                }
            }
        };
        if timeout(STOP_TIMEOUT, all_exited).await.is_err() {
            print_line(&format!(
                "Killing the nodes that did not stop within {}s.",
                STOP_TIMEOUT.as_secs()
            ));
        }
        // Aborting a watcher drops its child process, which kills it if it is still running.
        self.watchers.shutdown().await;
    }

    fn signal_all(&self, signal: rustix::process::Signal) {
        for process_id in self.process_ids.iter().flatten() {
            let raw = i32::try_from(*process_id)
                .ok()
                .and_then(rustix::process::Pid::from_raw);
            if let Some(process_id) = raw {
                // An error means that the process has already exited.
                rustix::process::kill_process(process_id, signal).ok();
            }
        }
    }
}

/// Starts the process of one node.
fn spawn(executable: &Path, node: &DemoNode) -> std::io::Result<Child> {
    let log = std::fs::File::options()
        .create(true)
        .append(true)
        .open(&node.log_file)?;
    let mut command = Command::new(executable);
    command
        .args(["run", "--exit-with-stdin", "--config"])
        .arg(&node.config_file)
        .stdin(Stdio::piped())
        .stdout(log.try_clone()?)
        .stderr(log)
        .process_group(0)
        .kill_on_drop(true);
    // Demo nodes are configured only by their files.
    for (name, _) in std::env::vars_os() {
        if name
            .to_str()
            .is_some_and(|name| name.starts_with("HOLDFAST_") && name.contains("__"))
        {
            command.env_remove(name);
        }
    }
    command.spawn()
}

/// Reports when a node exits, and when the user has restarted it.
async fn watch(index: usize, node: DemoNode, mut child: Child, events: mpsc::Sender<Event>) {
    // `wait` would close standard input, which stops the node.
    let _standard_input = child.stdin.take();
    let Ok(status) = child.wait().await else {
        return;
    };
    if events
        .send(Event::Exited {
            node: index,
            status,
        })
        .await
        .is_err()
    {
        return;
    }
    let mut poll = interval(POLL_INTERVAL);
    let mut was_ready = false;
    loop {
        poll.tick().await;
        let is_ready = probe::ready(node.admin).await.is_ok();
        if is_ready && !was_ready && events.send(Event::Restarted { node: index }).await.is_err() {
            return;
        }
        was_ready = is_ready;
    }
}
