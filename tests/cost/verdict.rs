//! Decides from the measurements of two runs whether a cost is out of proportion. Pure.

use std::fmt;
use std::time::Duration;

use crate::workload::Input;

const KIB: f64 = 1_024.0;
pub(crate) const MIB: f64 = 1_024.0 * KIB;

/// The CPU time that the node may spend while an unrelated client waits for one response.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// The CPU time after which a run is normally stopped, and judged by what it has cost so far.
pub(crate) const CPU_BUDGET: Duration = Duration::from_secs(10);
/// How much faster than the input a cost may grow. A product of two dimensions grows ten times faster.
const GROWTH_MARGIN: f64 = 4.0;
/// What any workload may add to the memory and to the data directory.
const FIXED_BYTES: f64 = 64.0 * MIB;
/// Traffic passes through bounded buffers and caches, and messages rest on disk.
const TRAFFIC_MEMORY_MAX: f64 = 160.0 * MIB;
/// The memory of the container for which the node is configured.
const CONTAINER_BYTES: f64 = 512.0 * MIB;
/// The copies of each byte that a node may hold: in buffers, the log, the state and compactions.
const COPIES_MAX: f64 = 8.0;
/// Group series are limited in number, and their labels in length.
const METRICS_BYTES_MAX: f64 = 2.0 * MIB;

/// The measurements of one run. Memory and disk are the peak's distance from a fresh node.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Cost {
    pub(crate) cpu: Duration,
    pub(crate) memory_bytes: f64,
    pub(crate) disk_bytes: f64,
    pub(crate) metrics_bytes: f64,
    /// The most CPU time that the node spent while the unrelated client waited.
    pub(crate) wait: Duration,
    pub(crate) is_bystander_closed: bool,
    pub(crate) has_exited: bool,
}

/// One run: its input, and what that cost.
#[derive(Debug, Clone, Default)]
pub(crate) struct Run {
    pub(crate) input: Input,
    pub(crate) cost: Cost,
}

/// What a node must not do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    Exit,
    BystanderClosed,
    Wait,
    Memory,
    Disk,
    Metrics,
    CpuGrowth,
    MemoryGrowth,
    DiskGrowth,
}

/// A broken rule. The values are in seconds or bytes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Violation {
    pub(crate) rule: Rule,
    measured: f64,
    allowed: f64,
}

/// Returns the broken rules. `slowdown` is how much slower than a release build the binary may be.
pub(crate) fn violations(small: &Run, large: &Run, slowdown: u32) -> Vec<Violation> {
    let growth = GROWTH_MARGIN * large.input.growth_from(&small.input);
    let (before, after) = (&small.cost, &large.cost);
    let cpu_allowed = cpu_allowed(small, &large.input, slowdown);
    // Below these floors, the smaller run measures noise.
    let memory = before.memory_bytes.max(8.0 * MIB);
    let disk = before.disk_bytes.max(2.0 * MIB);
    let growths = [
        (
            Rule::CpuGrowth,
            after.cpu.as_secs_f64(),
            cpu_allowed.as_secs_f64(),
        ),
        (Rule::MemoryGrowth, after.memory_bytes, growth * memory),
        (Rule::DiskGrowth, after.disk_bytes, growth * disk),
    ];
    let checks = limits(large, slowdown).into_iter();
    let checks = checks.chain(limits(small, slowdown)).chain(growths);
    let mut found: Vec<Violation> = Vec::new();
    for (rule, measured, allowed) in checks {
        if measured > allowed && found.iter().all(|it| it.rule != rule) {
            found.push(Violation {
                rule,
                measured,
                allowed,
            });
        }
    }
    found
}

/// The CPU time at which the larger run is stopped: just after it has broken the rule on growth,
/// unless that would take too long.
pub(crate) fn cpu_budget(small: &Run, input: &Input, slowdown: u32) -> Duration {
    let (budget, allowed) = (CPU_BUDGET * slowdown, cpu_allowed(small, input, slowdown));
    if allowed > 6 * budget {
        return budget;
    }
    allowed.max(budget)
}

fn cpu_allowed(small: &Run, input: &Input, slowdown: u32) -> Duration {
    // Below this floor, the smaller run measures noise.
    let cpu = small.cost.cpu.max(Duration::from_millis(100) * slowdown);
    let mut growth = input.growth_from(&small.input);
    if input.is_paced {
        let resumed = input.resumed_subscriptions / small.input.resumed_subscriptions.max(1.0);
        growth = growth.max(resumed);
    }
    cpu.mul_f64(GROWTH_MARGIN * growth)
}

/// Whether a run in progress has already broken a rule by so much that the rest would add nothing.
pub(crate) fn is_decided(run: &Run, slowdown: u32) -> bool {
    let mut limits = limits(run, slowdown).into_iter();
    limits.any(|(_, measured, allowed)| measured > 2.0 * allowed)
}

/// Keeps the violations that a repetition shows again. An exit needs no repetition.
pub(crate) fn confirmed(first: &[Violation], second: &[Violation]) -> Vec<Violation> {
    let is_in = |list: &[Violation], rule| list.iter().any(|it| it.rule == rule);
    let repeated = first.iter().filter(|it| is_in(second, it.rule));
    let exit = first.iter().chain(second).find(|it| it.rule == Rule::Exit);
    let others = repeated.filter(|it| it.rule != Rule::Exit);
    exit.into_iter().chain(others).copied().collect()
}

/// The rules for a single run, each with its measured and its allowed value.
fn limits(Run { input, cost }: &Run, slowdown: u32) -> [(Rule, f64, f64); 6] {
    let wait_max = (WAIT_MAX * slowdown).as_secs_f64();
    [
        (Rule::Exit, f64::from(cost.has_exited), 0.0),
        (
            Rule::BystanderClosed,
            f64::from(cost.is_bystander_closed),
            0.0,
        ),
        (Rule::Wait, cost.wait.as_secs_f64(), wait_max),
        (Rule::Memory, cost.memory_bytes, memory_allowed(input)),
        (Rule::Disk, cost.disk_bytes, disk_allowed(input)),
        (Rule::Metrics, cost.metrics_bytes, METRICS_BYTES_MAX),
    ]
}

/// The prices of items are several times those of docs/operations/sizing.md.
fn memory_allowed(input: &Input) -> f64 {
    let bytes = input.delivered_bytes.max(input.sent_bytes);
    let traffic = COPIES_MAX * bytes + KIB * input.deliveries;
    let charged = FIXED_BYTES
        + traffic.min(TRAFFIC_MEMORY_MAX)
        + COPIES_MAX * input.name_bytes()
        // The payload of a retained message is on disk, but the index has one copy of its topic.
        + input.retained_topic_bytes
        + 48.0 * KIB * input.clients
        + 6.0 * KIB * input.subscriptions
        + 2.0 * KIB * input.records;
    charged.min(CONTAINER_BYTES)
}

fn disk_allowed(input: &Input) -> f64 {
    let items = input.connects + input.subscriptions + input.messages + input.records;
    FIXED_BYTES + COPIES_MAX * input.sent_bytes + 2.0 * KIB * items + 256.0 * input.deliveries
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, unit, divisor) = match self.rule {
            Rule::Exit => return f.write_str("the node exited"),
            Rule::BystanderClosed => return f.write_str("an unrelated client was disconnected"),
            Rule::Wait => ("an unrelated client waited", "s of CPU time", 1.0),
            Rule::Memory => ("memory exceeds the charge", "MiB", MIB),
            Rule::Disk => ("disk usage exceeds the charge", "MiB", MIB),
            Rule::Metrics => ("/metrics is too large", "MiB", MIB),
            Rule::CpuGrowth => ("CPU time grows faster than the input", "s", 1.0),
            Rule::MemoryGrowth => ("memory grows faster than the input", "MiB", MIB),
            Rule::DiskGrowth => ("disk usage grows faster than the input", "MiB", MIB),
        };
        let (measured, allowed) = (self.measured / divisor, self.allowed / divisor);
        write!(f, "{what}: {measured:.2} {unit}, allowed {allowed:.2}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A run with short subscriptions, whose cost is proportional to their number.
    fn subscribing(subscriptions: u32) -> Run {
        let count = f64::from(subscriptions);
        Run {
            input: Input {
                subscriptions: count,
                sent_bytes: 20.0 * count,
                ..Input::default()
            },
            cost: Cost {
                cpu: Duration::from_micros(200) * subscriptions,
                memory_bytes: KIB * count,
                disk_bytes: 100.0 * count,
                metrics_bytes: 50.0 * KIB,
                wait: Duration::from_millis(20),
                ..Cost::default()
            },
        }
    }

    fn judge(slowdown: u32, change: impl FnOnce(&mut Cost)) -> Vec<Violation> {
        let mut large = subscribing(10_000);
        change(&mut large.cost);
        violations(&subscribing(1_000), &large, slowdown)
    }

    fn rules(violations: &[Violation]) -> Vec<Rule> {
        violations.iter().map(|it| it.rule).collect()
    }

    #[test]
    fn a_proportional_cost_passes() {
        assert_eq!(judge(1, |_| {}), []);
    }

    #[test]
    fn each_excess_breaks_its_own_rule() {
        let broken = |change: fn(&mut Cost)| rules(&judge(1, change));
        assert_eq!(broken(|it| it.has_exited = true), [Rule::Exit]);
        let closed = broken(|it| it.is_bystander_closed = true);
        assert_eq!(closed, [Rule::BystanderClosed]);
        assert_eq!(broken(|it| it.wait = WAIT_MAX), []);
        assert_eq!(broken(|it| it.wait += WAIT_MAX), [Rule::Wait]);
        assert_eq!(broken(|it| it.cpu *= 10), [Rule::CpuGrowth]);
        assert_eq!(broken(|it| it.metrics_bytes = 19e6), [Rule::Metrics]);
        assert_eq!(broken(|it| it.memory_bytes = 270e6), [Rule::Memory]);
        let memory = broken(|it| it.memory_bytes = 1.4e9);
        assert_eq!(memory, [Rule::Memory, Rule::MemoryGrowth]);
        let disk = broken(|it| it.disk_bytes = 600e6);
        assert_eq!(disk, [Rule::Disk, Rule::DiskGrowth]);
    }

    #[test]
    fn a_violation_in_the_smaller_run_counts() {
        let mut small = subscribing(1_000);
        small.cost.has_exited = true;
        let found = violations(&small, &subscribing(10_000), 1);
        assert_eq!(rules(&found), [Rule::Exit]);
    }

    #[test]
    fn a_cost_may_grow_as_fast_as_the_input() {
        assert_eq!(
            violations(&subscribing(1_000), &subscribing(100_000), 1),
            []
        );
    }

    #[test]
    fn a_smaller_run_that_cost_nothing_does_not_make_the_growth_infinite() {
        let mut small = subscribing(1_000);
        small.cost = Cost::default();
        assert_eq!(violations(&small, &subscribing(10_000), 1), []);
    }

    #[test]
    fn resumed_subscriptions_may_cost_time_but_no_memory() {
        let (mut small, mut large) = (subscribing(1_000), subscribing(10_000));
        small.input.resumed_subscriptions = 1e5;
        large.input.resumed_subscriptions = 1e7;
        large.cost.cpu = 100 * small.cost.cpu;
        assert_eq!(rules(&violations(&small, &large, 1)), [Rule::CpuGrowth]);
        large.input.is_paced = true;
        assert_eq!(violations(&small, &large, 1), []);
        large.cost.cpu *= 10;
        large.cost.memory_bytes = 400.0 * MIB;
        let expected = [Rule::Memory, Rule::CpuGrowth, Rule::MemoryGrowth];
        assert_eq!(rules(&violations(&small, &large, 1)), expected);
    }

    #[test]
    fn a_slower_build_may_pause_longer() {
        assert_eq!(judge(3, |it| it.wait = 2 * WAIT_MAX), []);
        assert_eq!(rules(&judge(3, |it| it.wait = 4 * WAIT_MAX)), [Rule::Wait]);
    }

    #[test]
    fn messages_may_fill_the_disk_but_not_the_memory() {
        let input = Input {
            messages: 3_000.0,
            message_bytes: 1e5,
            sent_bytes: 3e8,
            delivered_bytes: 3e8,
            ..Input::default()
        };
        let cost = Cost {
            memory_bytes: 3e8,
            disk_bytes: 6e8,
            ..Cost::default()
        };
        let run = Run { input, cost };
        assert_eq!(rules(&violations(&run, &run, 1)), [Rule::Memory]);
    }

    #[test]
    fn a_node_may_keep_one_copy_of_each_retained_topic() {
        let judge = |memory_bytes| {
            let input = Input {
                retained_topic_bytes: 250.0 * MIB,
                messages: 4_000.0,
                message_bytes: 64.0 * KIB,
                sent_bytes: 250.0 * MIB,
                ..Input::default()
            };
            let cost = Cost {
                memory_bytes,
                ..Cost::default()
            };
            let run = Run { input, cost };
            rules(&violations(&run, &run, 1))
        };
        assert_eq!(judge(250.0 * MIB), []);
        assert_eq!(judge(500.0 * MIB), [Rule::Memory]);
    }

    #[test]
    fn no_input_entitles_a_node_to_outgrow_its_container() {
        let run = subscribing(1_000_000);
        assert_eq!(rules(&violations(&run, &run, 1)), [Rule::Memory]);
    }

    #[test]
    fn a_run_is_not_stopped_shortly_before_it_would_break_the_rule_on_growth() {
        let budget = |small, large| cpu_budget(&subscribing(small), &subscribing(large).input, 1);
        assert_eq!(budget(100, 1_000), CPU_BUDGET);
        assert_eq!(budget(5_000, 50_000), Duration::from_secs(40));
        assert_eq!(budget(5_000, 500_000), CPU_BUDGET);
    }

    #[test]
    fn a_run_is_decided_at_twice_a_limit() {
        let mut run = subscribing(1_000);
        run.cost.wait = 2 * WAIT_MAX;
        assert!(!is_decided(&run, 1));
        run.cost.wait = 3 * WAIT_MAX;
        assert!(is_decided(&run, 1));
    }

    #[test]
    fn only_an_exit_counts_without_being_repeated() {
        let wait = judge(1, |it| it.wait *= 100);
        let cpu = judge(1, |it| it.cpu *= 10);
        let exit = judge(1, |it| it.has_exited = true);
        assert_eq!(confirmed(&wait, &wait), wait);
        assert_eq!(confirmed(&wait, &cpu), []);
        assert_eq!(confirmed(&wait, &exit), exit);
        assert_eq!(confirmed(&exit, &[]), exit);
        assert_eq!(confirmed(&exit, &exit), exit);
    }
}
