//! Measures a node step by step, and stops a run before it harms the machine.

use std::cell::{Cell, RefCell};
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use testkit::{Cluster, let_pass, wait_until};

use crate::bystander::Bystander;
use crate::connection::Traffic;
use crate::usage::Usage;
use crate::verdict::{Cost, MIB, Run, is_decided};
use crate::workload::Input;

/// A run ends when the node has used this much disk space. Its verdict ends it before
/// the node has much more than a gigabyte of memory.
const DISK_BYTES_MAX: f64 = 1_536.0 * MIB;
/// The kernel's limit, for a node that allocates faster than the checks notice.
const ALLOCATED_BYTES_MAX: u64 = 4 << 30;
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The node is quiet in an interval without traffic in which it uses less than a tenth of a core.
const QUIET_INTERVAL: Duration = Duration::from_millis(250);
/// A step is abandoned after this many quiet intervals: a node may pause a client indefinitely.
const STALLED_AFTER_INTERVALS: u32 = 20;
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);

/// Kills the node and starts it again. Returns its peak memory until it is ready, or `None` if it exits.
/// A node replays its log without the checks that admitted the requests.
pub(crate) async fn peak_of_restart(cluster: &mut Cluster) -> Option<f64> {
    cluster.kill(1);
    cluster.restart(1);
    let usage = Usage {
        process_id: cluster.process_id(1),
    };
    usage.limit_memory(ALLOCATED_BYTES_MAX);
    wait_until("the node restarts", RESTART_TIMEOUT, async || {
        usage.peak_memory_bytes().is_none() || cluster.is_ready(1).await
    })
    .await;
    usage.peak_memory_bytes()
}

pub(crate) struct Meter<'a> {
    cluster: &'a Cluster,
    usage: Usage,
    bystander: Arc<Bystander>,
    pub(crate) traffic: Traffic,
    /// The absolute values of the fresh node.
    fresh: Cost,
    cost: RefCell<Cost>,
    step: Cell<&'static str>,
    /// The bystander's longest wait in the current step.
    step_wait: Cell<Duration>,
    /// One line of measurements per step.
    steps: RefCell<String>,
}

impl<'a> Meter<'a> {
    pub(crate) fn start(cluster: &'a Cluster) -> Self {
        let usage = Usage {
            process_id: cluster.process_id(1),
        };
        usage.limit_memory(ALLOCATED_BYTES_MAX);
        let bystander = Bystander::start(cluster.mqtt(1), usage);
        Self {
            cluster,
            usage,
            bystander,
            traffic: Traffic::default(),
            fresh: Cost {
                cpu: usage.cpu().expect("the node runs"),
                memory_bytes: usage.peak_memory_bytes().expect("the node runs"),
                disk_bytes: cluster.disk_bytes(1) as f64,
                ..Cost::default()
            },
            cost: RefCell::default(),
            step: Cell::new(""),
            step_wait: Cell::default(),
            steps: RefCell::default(),
        }
    }

    /// Runs `work` until it ends or stalls, and then waits until the node has finished its part.
    pub(crate) async fn step(&self, name: &'static str, work: impl Future<Output = ()>) {
        self.step.set(name);
        let bytes = self.traffic.bytes.get();
        let remark = tokio::select! {
            biased;
            () = work => "",
            () = self.quiet(STALLED_AFTER_INTERVALS) => ", stalled",
        };
        if self.traffic.bytes.get() > bytes || !remark.is_empty() {
            self.quiet(1).await;
            self.record_step(remark);
        }
    }

    /// Runs a whole workload, unless its verdict is decided early or the node reaches a cap.
    /// Returns the measurements, and a description of each step.
    pub(crate) async fn measure(
        &self,
        workload: impl Future<Output = ()>,
        input: Input,
        slowdown: u32,
        cpu_budget: Duration,
    ) -> (Run, String) {
        let sample = || Run {
            input,
            cost: self.sample(),
        };
        let watchdog = async {
            loop {
                let run = sample();
                let cost = &run.cost;
                if is_decided(&run, slowdown)
                    || cost.disk_bytes > DISK_BYTES_MAX
                    || cost.cpu > cpu_budget
                {
                    return self.record_step(", ended early");
                }
                let_pass(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            () = workload => {}
            () = watchdog => {}
        }
        (sample(), self.steps.take())
    }

    /// Ends the measurement, and returns the absolute values of the fresh node.
    pub(crate) fn into_fresh(self) -> Cost {
        self.fresh
    }

    pub(crate) fn record_metrics(&self, bytes: usize) {
        self.cost.borrow_mut().metrics_bytes = bytes as f64;
    }

    /// Returns after this many quiet intervals in a row.
    pub(crate) async fn quiet(&self, intervals: u32) {
        let activity = || (self.traffic.bytes.get(), self.sample().cpu);
        let mut quiet = 0;
        while quiet < intervals {
            let (bytes, cpu) = activity();
            let_pass(QUIET_INTERVAL).await;
            let (bytes_now, cpu_now) = activity();
            let is_quiet = bytes_now == bytes && cpu_now - cpu < QUIET_INTERVAL / 10;
            quiet = if is_quiet { quiet + 1 } else { 0 };
        }
    }

    fn sample(&self) -> Cost {
        let mut cost = self.cost.borrow_mut();
        if let Some(cpu) = self.usage.cpu() {
            cost.cpu = cpu - self.fresh.cpu;
        }
        match self.usage.peak_memory_bytes() {
            Some(bytes) => cost.memory_bytes = bytes - self.fresh.memory_bytes,
            None => cost.has_exited = true,
        }
        let disk_bytes = self.cluster.disk_bytes(1) as f64 - self.fresh.disk_bytes;
        cost.disk_bytes = cost.disk_bytes.max(disk_bytes);
        let wait = self.bystander.take_wait();
        self.step_wait.update(|longest| longest.max(wait));
        cost.wait = cost.wait.max(wait);
        cost.is_bystander_closed = self.bystander.is_closed();
        cost.clone()
    }

    fn record_step(&self, remark: &str) {
        let (cost, wait) = (self.sample(), self.step_wait.take());
        writeln!(
            self.steps.borrow_mut(),
            "    {:<10} wait {:.2} s; so far CPU {:.2} s, memory {:.0} MiB, disk {:.0} MiB, \
             traffic {:.1} MiB, {} deliveries, {} rejections{remark}",
            self.step.get(),
            wait.as_secs_f64(),
            cost.cpu.as_secs_f64(),
            cost.memory_bytes / MIB,
            cost.disk_bytes / MIB,
            self.traffic.bytes.get() as f64 / MIB,
            self.traffic.deliveries.get(),
            self.traffic.rejections.get(),
        )
        .unwrap();
    }
}
