//! The one general workload, on a fresh node. Only its sizes and its style vary.

use std::cell::RefCell;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use testkit::{Cluster, ClusterOptions, ConnectOptions, let_pass};

use crate::connection::Connection;
use crate::meter::{Meter, peak_of_restart};
use crate::operator::Operator;
use crate::packets;
use crate::verdict::{MIB, Run};
use crate::workload::{Behavior, Dimension as D, Workload};

const CONCURRENT_CONNECTS: usize = 32;
/// A little longer than a node takes between two updates of its gauges.
const GAUGE_INTERVAL: Duration = Duration::from_secs(6);

/// The result of one run.
pub(crate) struct Outcome {
    pub(crate) run: Run,
    /// One line of measurements per step.
    pub(crate) steps: String,
    pub(crate) deliveries: usize,
    pub(crate) rejections: usize,
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(workload: &Workload, slowdown: u32, cpu_budget: Duration) -> Outcome {
    let mut cluster = Cluster::start("cost", options(workload)).await;
    let meter = Meter::start(&cluster);
    let operator = Operator {
        address: cluster.admin(1),
        workload,
        traffic: &meter.traffic,
    };
    let clients = Clients {
        address: cluster.mqtt(1),
        workload,
        meter: &meter,
        credentials: operator.add_login().await,
    };
    let played = Box::pin(play_observed(&clients, &operator));
    let (mut run, mut steps) = meter
        .measure(played, workload.input(), slowdown, cpu_budget)
        .await;
    let deliveries = meter.traffic.deliveries.get();
    let rejections = meter.traffic.rejections.get();
    let fresh_bytes = meter.into_fresh().memory_bytes;
    if !run.cost.has_exited {
        match peak_of_restart(&mut cluster).await {
            Some(peak_bytes) => {
                let bytes = peak_bytes - fresh_bytes;
                run.cost.memory_bytes = run.cost.memory_bytes.max(bytes);
                writeln!(steps, "    restart    memory {:.0} MiB", bytes / MIB).unwrap();
            }
            None => run.cost.has_exited = true,
        }
    }
    if run.cost.has_exited {
        steps.push_str(&cluster.node_log(1));
    }
    Outcome {
        run,
        steps,
        deliveries,
        rejections,
    }
}

fn options(workload: &Workload) -> ClusterOptions {
    ClusterOptions {
        nodes: 1,
        shards: workload.style.shards,
        shared: true,
        // The default in a container of 512 MiB. It also sizes the buffers and caches.
        limits: "memory_high = \"410MiB\"",
        // A busy machine must not make the node disconnect its clients.
        cluster: "quorum_lost_after = \"5m\"\nnode_down_after = \"10m\"".to_owned(),
        // CPU time must not depend on the number of cores.
        environment: &[("HOLDFAST_NODE__THREADS", "1")],
        ..ClusterOptions::default()
    }
}

/// Plays the workload while its observer, if it has one, receives the wills.
async fn play_observed(clients: &Clients<'_>, operator: &Operator<'_>) {
    let (workload, meter) = (clients.workload, clients.meter);
    meter.step("rules", operator.replace_rules(0)).await;
    let mut observers = Vec::new();
    if workload.has(D::WillGroups) {
        let subscribe = async {
            let mut observer = clients.open(packets::client(workload, "observer", 0)).await;
            observer.send(packets::observer_subscribes(workload)).await;
            observers.push(observer);
        };
        meter.step("observe", subscribe).await;
    }
    while_receiving(observers, Box::pin(play(clients, operator))).await;
}

async fn play(clients: &Clients<'_>, operator: &Operator<'_>) {
    let (workload, meter) = (clients.workload, clients.meter);
    // The other half of the retained messages arrives while the replays may be unfinished.
    let stored = workload.size(D::RetainedTopics).div_ceil(2);
    if stored > 0 {
        let retain = clients.publish(packets::retained(workload).take(stored));
        meter.step("retain", retain).await;
    }
    if workload.has(D::Reporters) {
        meter.step("report", clients.report_together()).await;
    }
    let subscribers = RefCell::new(Vec::new());
    let subscribe = clients.each(async |number| {
        let connection = clients.subscriber(number).await;
        subscribers.borrow_mut().push(connection);
    });
    meter.step("subscribe", subscribe).await;

    let mut connections = subscribers.take();
    let mut reading = Vec::new();
    match workload.style.behavior {
        Behavior::Acknowledging => reading.append(&mut connections),
        Behavior::NotAcknowledging => {
            reading.append(&mut connections);
            reading.iter_mut().for_each(Connection::stop_acknowledging);
        }
        Behavior::NotReading => {}
        Behavior::Offline => connections.clear(),
    }
    while_receiving(reading, async {
        meter.step("change", operator.replace_rules(1)).await;
        meter.step("records", operator.add_records()).await;
        let retained = packets::retained(workload).skip(stored);
        let publish = clients.publish(retained.chain(packets::messages(workload)));
        meter.step("publish", publish).await;
        if workload.style.is_shared || workload.has(D::DeclaredGroups) {
            let_pass(GAUGE_INTERVAL).await;
        }
        let inspect = async { meter.record_metrics(operator.inspect().await) };
        meter.step("inspect", inspect).await;
    })
    .await;
    drop(connections);

    let reconnect = clients.each(async |number| {
        for _ in 1..workload.size(D::Reconnects) {
            clients.subscriber(number).await;
        }
        let connection = clients.subscriber(number).await;
        subscribers.borrow_mut().push(connection);
    });
    meter.step("reconnect", reconnect).await;
    while_receiving(subscribers.take(), meter.step("drain", meter.quiet(1))).await;
    let clean = clients.each(async |number| clients.end_session(number).await);
    meter.step("clean", clean).await;
}

/// Runs `work` while the connections receive messages, and then closes them without DISCONNECT.
async fn while_receiving(mut connections: Vec<Connection<'_>>, work: impl Future<Output = ()>) {
    let receiving = FuturesUnordered::from_iter(connections.iter_mut().map(Connection::receive));
    let receiving = async {
        receiving.count().await;
        std::future::pending().await
    };
    tokio::select! {
        () = work => {}
        () = receiving => {}
    }
}

struct Clients<'a> {
    address: SocketAddr,
    workload: &'a Workload,
    meter: &'a Meter<'a>,
    credentials: Option<(String, String)>,
}

impl<'a> Clients<'a> {
    /// Calls `action` with the number of each subscriber.
    async fn each(&self, action: impl AsyncFn(usize)) {
        futures::stream::iter(0..self.workload.size(D::Clients))
            .for_each_concurrent(CONCURRENT_CONNECTS, |number| action(number))
            .await;
    }

    /// Connects a subscriber, which subscribes unless it has resumed its session.
    async fn subscriber(&self, number: usize) -> Connection<'a> {
        let options = ConnectOptions {
            will: packets::will(self.workload, number),
            ..packets::client(self.workload, "subscriber", number)
        };
        let mut connection = self.open(options).await;
        if !connection.has_session {
            let subscribes = packets::subscribes(self.workload, number);
            connection.send(subscribes).await;
        }
        connection
    }

    async fn publish(&self, packets: impl Iterator<Item = bytes::Bytes>) {
        let options = packets::client(self.workload, "publisher", 0);
        self.open(options).await.send(packets).await;
    }

    /// Connects all reporters, and then lets them publish at the same time.
    async fn report_together(&self) {
        let mut reports = Vec::new();
        for number in 0..self.workload.size(D::Reporters) {
            let options = packets::client(self.workload, "reporter", number);
            let mut connection = self.open(options).await;
            let packet = packets::report(self.workload, number);
            reports.push(async move {
                connection.send([packet]).await;
                connection
            });
        }
        futures::future::join_all(reports).await;
    }

    async fn end_session(&self, number: usize) {
        let options = packets::client(self.workload, "subscriber", number);
        self.open(options.clean_start(true).session_expiry_s(0))
            .await;
    }

    async fn open(&self, mut options: ConnectOptions) -> Connection<'a> {
        options.credentials.clone_from(&self.credentials);
        Connection::open(self.address, &options, &self.meter.traffic).await
    }
}
