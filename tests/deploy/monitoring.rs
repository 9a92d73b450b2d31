//! Prometheus: its configuration, its rules, a real scrape; and the Grafana dashboard.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use codec::{ProtocolVersion, Qos};
use tempfile::TempDir;
use testkit::{Client, Cluster, ClusterOptions, ConnectOptions, skip, wait_until};

use crate::metrics::{AWAITED, documented};
use crate::prometheus::Prometheus;
use crate::tools::{checkout, installed, printed, python, read, run, succeeded};

/// For a start of Prometheus and two scrapes on a busy machine.
const SCRAPED_WITHIN: Duration = Duration::from_secs(60);

#[test]
fn promtool_takes_configuration_and_rules() {
    let name = "promtool_takes_configuration_and_rules";
    let Some(promtool) = installed("promtool") else {
        return skip(name, "promtool is not installed");
    };
    let configuration = checkout("deploy/prometheus/prometheus.yml");
    let arguments = [
        "check".as_ref(),
        "config".as_ref(),
        configuration.as_os_str(),
    ];
    let text = succeeded("config", &run(&promtool, arguments));
    assert!(text.contains("rules found"), "{text}");
}

/// How a rule begins in rules.yml, and a case in rules_test.yml.
pub(crate) const RULE: &str = "      - alert: ";
const CASE: &str = "  - name: ";

#[test]
fn each_alert_fires_when_it_should_and_not_otherwise() {
    let name = "each_alert_fires_when_it_should_and_not_otherwise";
    let Some(promtool) = installed("promtool") else {
        return skip(name, "promtool is not installed");
    };
    let rules = read("deploy/prometheus/rules.yml");
    let cases = read("deploy/prometheus/rules_test.yml");
    let (rules_head, rules) = rules.split_once(RULE).expect("there are rules");
    let (cases_head, cases) = cases.split_once(CASE).expect("there are cases");
    let passes = |rules: &[&str], case: &str| {
        let directory = TempDir::new().expect("a temporary directory");
        let rules = [&[rules_head], rules].concat().join(RULE);
        std::fs::write(directory.path().join("rules.yml"), rules).expect("writable");
        let file = directory.path().join("rules_test.yml");
        std::fs::write(&file, [cases_head, case].join(CASE)).expect("writable");
        run(
            &promtool,
            ["test".as_ref(), "rules".as_ref(), file.as_os_str()],
        )
    };
    let mut untested: Vec<&str> = rules.split(RULE).collect();
    for case in cases.split(CASE) {
        // Only with the rules that it names: some cases last for days, and each rule is evaluated all along.
        let is_named = |rule: &&str| case.contains(rule.lines().next().unwrap_or_default());
        let named: Vec<&str> = rules.split(RULE).filter(is_named).collect();
        succeeded(case, &passes(&named, case));
        untested.retain(|left_out| {
            let others: Vec<&str> = named
                .iter()
                .copied()
                .filter(|rule| rule != left_out)
                .collect();
            others == named || !printed(&passes(&others, case)).contains("got:")
        });
    }
    assert_eq!(untested, [""; 0], "no case notices when these are missing");
}

#[test]
fn the_dashboard_is_one_for_grafana() {
    let name = "the_dashboard_is_one_for_grafana";
    let (Some(python), Some(_)) = (python(), installed("promtool")) else {
        return skip(
            name,
            "no Python of scripts/setup/deploy_tools.sh, or promtool is not installed",
        );
    };
    let directory = TempDir::new().expect("a temporary directory");
    let metrics = directory.path().join("metrics.txt");
    // With all suffixes a name may have; which names there are is another test's matter.
    let types = documented()
        .into_iter()
        .chain(AWAITED.map(str::to_owned))
        .map(|name| format!("# TYPE {name} histogram\n"));
    std::fs::write(&metrics, types.collect::<String>()).expect("it is writable");
    let script = checkout("tests/deploy/check_dashboard.py");
    let dashboard = checkout("deploy/grafana/holdfast.json");
    let output = run(&python, [script, dashboard, metrics, "holdfast_".into()]);
    let text = printed(&output);
    assert!(
        output.status.success() && !text.contains("absent"),
        "{text}"
    );
}

#[tokio::test]
async fn prometheus_scrapes_a_cluster() {
    let name = "prometheus_scrapes_a_cluster";
    let (Some(program), Some(promtool)) = (installed("prometheus"), installed("promtool")) else {
        return skip(name, "prometheus is not installed");
    };
    let cluster = Cluster::start(name, ClusterOptions::sharded()).await;
    traffic(&cluster).await;
    let targets = [1, 2, 3].map(|id| cluster.admin(id).to_string());
    let prometheus = Prometheus::start(&program, &targets, str::to_owned, str::to_owned);
    wait_until("three nodes are scraped", SCRAPED_WITHIN, async || {
        prometheus.value("sum(up)").await == Some(3.0)
    })
    .await;
    for (query, least) in [
        ("sum(holdfast_publish_received_total%7Bqos=%222%22%7D)", 1.0),
        (
            "count(holdfast_raft_has_leader%7Bjob=%22holdfast%22%7D==1)",
            12.0,
        ),
        ("sum(holdfast_storage_fsync_duration_seconds_count)", 1.0),
        ("count(process_start_time_seconds)", 3.0),
    ] {
        wait_until(query, SCRAPED_WITHIN, async || {
            prometheus
                .value(query)
                .await
                .is_some_and(|value| value >= least)
        })
        .await;
    }
    wait_until("all rules are evaluated", SCRAPED_WITHIN, async || {
        let rules = prometheus.get("/api/v1/rules").await;
        rules.contains("HoldfastNodeDown") && !rules.contains("\"health\":\"unknown\"")
    })
    .await;
    let rules = prometheus.get("/api/v1/rules").await;
    assert!(!rules.contains("\"health\":\"err\""), "{rules}");
    lint(&promtool, &cluster).await;
}

/// One message to a persistent session.
async fn traffic(cluster: &Cluster) {
    let options = |id: &str| ConnectOptions::persistent(id, ProtocolVersion::V5);
    let history = cluster.history();
    let mut subscriber = Client::connect_any(&[cluster.mqtt(1)], &options("s"), history).await;
    subscriber.subscribe("a/b", Qos::ExactlyOnce).await;
    let mut publisher = Client::connect_any(&[cluster.mqtt(2)], &options("p"), history).await;
    publisher.publish_qos2(1, "a/b", "hello").await;
    assert_eq!(subscriber.take_message().await.payload, "hello");
}

/// `promtool check metrics`, and only names that the page has.
async fn lint(promtool: &Path, cluster: &Cluster) {
    let documented = documented();
    for id in cluster.ids() {
        let (_, text) = cluster.get(id, "/metrics").await.expect("it answers");
        let directory = TempDir::new().expect("a temporary directory");
        let file = directory.path().join("metrics.txt");
        std::fs::write(&file, &text).expect("it is writable");
        let mut command = Command::new(promtool);
        command
            .args(["check", "metrics"])
            .stdin(std::fs::File::open(&file).expect("it is there"));
        let output = command.output().expect("promtool runs");
        assert_eq!(printed(&output), "", "node {id}");
        for line in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
            let name = line.split(' ').next().unwrap_or_default();
            assert!(documented.contains(name), "{name} is not on the page");
        }
    }
}
