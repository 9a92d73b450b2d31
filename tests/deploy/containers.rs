//! The life cycle of the Compose cluster: start, use, partition, stop, restart and fault injection.

use std::time::{Duration, Instant};

use codec::{ProtocolVersion, Qos};
use testkit::{
    Client, ConnectOptions, History, Random, chaos, http, report, scale, skip, wait_until,
};

use crate::compose::{Compose, HEALTH_TIMEOUT, NODES};
use crate::engine::{Engine, composes, docker_text};
use crate::tools::{printed, succeeded};

/// The duration of fault injection in the full tests.
const CHAOS: Duration = Duration::from_secs(180);
/// A partitioned node detects it within its lease plus a second. The rest is a margin for load.
const DETECT_TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test]
async fn a_compose_cluster_keeps_its_promises() {
    let name = "a_compose_cluster_keeps_its_promises";
    let Some(engine) = Engine::start().await else {
        return skip(
            name,
            "no Docker engine: scripts/engine.sh starts one where that is possible",
        );
    };
    let composes = composes().await;
    if composes.is_empty() {
        return skip(name, "neither compose v2 nor 1.29 is there");
    }
    let count = if scale() > 1 { composes.len() } else { 1 };
    for command in &composes[..count] {
        let started = Instant::now();
        scenario(&Compose::new(&engine, command)).await;
        report(&format!(
            "{name}: {command:?} in {:.0} s",
            started.elapsed().as_secs_f64()
        ));
    }
}

async fn scenario(compose: &Compose<'_>) {
    compose.up().await;
    is_confined(compose).await;
    let history = History::new();
    used_through_published_ports(compose, &history).await;
    compose.publish_over_tls(1);
    sees_an_edited_configuration(compose).await;
    partitioned(compose).await;
    stopped(compose).await;
    compose.up().await;
    // The volumes kept the queued message, which is delivered once.
    let mut again = Client::connect_any(&[compose.mqtt(3)], &subscriber(), &history).await;
    assert!(again.session_present(), "the session survived");
    assert_eq!(again.take_message().await.payload, "while you were out");
    again.disconnect().await;
}

fn subscriber() -> ConnectOptions {
    ConnectOptions::persistent("subscriber", ProtocolVersion::V5)
}

/// No root, capabilities or writable root file system, and ports only on loopback.
async fn is_confined(compose: &Compose<'_>) {
    for node in NODES {
        assert_eq!(
            compose.inspect(node, "{{.Config.User}}").await,
            "10001:10001"
        );
        assert_eq!(
            compose
                .inspect(node, "{{.HostConfig.ReadonlyRootfs}}")
                .await,
            "true"
        );
        assert_eq!(
            compose.inspect(node, "{{.HostConfig.CapDrop}}").await,
            "[ALL]"
        );
        let published = compose
            .inspect(node, "{{json .NetworkSettings.Ports}}")
            .await;
        assert!(
            published.contains("127.0.0.1") && !published.contains("0.0.0.0"),
            "{published}"
        );
        assert!(
            !compose
                .succeeds_inside(node, &["touch", "/etc/holdfast/x"])
                .await
        );
        assert!(
            compose
                .succeeds_inside(node, &["touch", "/var/lib/holdfast/x"])
                .await
        );
    }
}

/// Queues a message through node 1 for an offline session that last connected to node 3.
async fn used_through_published_ports(compose: &Compose<'_>, history: &History) {
    let mut client = Client::connect_any(&[compose.mqtt(3)], &subscriber(), history).await;
    client.subscribe("post/#", Qos::ExactlyOnce).await;
    let publisher = ConnectOptions::persistent("publisher", ProtocolVersion::V311);
    let mut publisher = Client::connect_any(&[compose.mqtt(1)], &publisher, history).await;
    publisher.publish_qos2(1, "post/box", "at once").await;
    assert_eq!(client.take_message().await.payload, "at once");
    client.disconnect().await;
    publisher
        .publish_qos2(2, "post/box", "while you were out")
        .await;
    publisher.disconnect().await;
    for node in NODES {
        let answer = http::request(compose.admin(node), ("GET", "/readyz"), &[], "").await;
        assert_eq!(answer.status, 200, "node {node}");
    }
}

/// Editors replace the file, which a container with a file mount would not see.
async fn sees_an_edited_configuration(compose: &Compose<'_>) {
    compose.edit_configuration("anonymous = true", "anonymous = false");
    succeeded("kill", &compose.run(&["kill", "-s", "HUP"]).await);
    let refused = async || {
        let options = ConnectOptions::transient("stranger", ProtocolVersion::V5);
        let client = Client::connect(compose.mqtt(1), &options, &History::new()).await;
        client.is_err()
    };
    wait_until("nobody is let in any more", DETECT_TIMEOUT, refused).await;
    compose.edit_configuration("anonymous = false", "anonymous = true");
    succeeded("kill", &compose.run(&["kill", "-s", "HUP"]).await);
    wait_until("they are let in again", DETECT_TIMEOUT, async || {
        !refused().await
    })
    .await;
}

/// A partitioned container is live but not ready, and the others stay ready.
async fn partitioned(compose: &Compose<'_>) {
    let (id, network) = (compose.container(2).await, compose.network());
    docker_text(&["network", "disconnect", &network, &id]).await;
    let ready = ["holdfast", "healthcheck", "--ready"];
    wait_until("the lonely node is not ready", DETECT_TIMEOUT, async || {
        !compose.succeeds_inside(2, &ready).await
    })
    .await;
    assert!(
        compose
            .succeeds_inside(2, &["holdfast", "healthcheck", "--live"])
            .await
    );
    wait_until("compose shows it", HEALTH_TIMEOUT, async || {
        compose.inspect(2, "{{.State.Health.Status}}").await == "unhealthy"
    })
    .await;
    assert_eq!(
        compose.inspect(2, "{{.RestartCount}}").await,
        "0",
        "it was left alone"
    );
    for node in [1, 3] {
        assert!(
            compose.succeeds_inside(node, &ready).await,
            "node {node} is ready"
        );
    }
    docker_text(&["network", "connect", "--alias", "holdfast-2", &network, &id]).await;
    compose.wait_healthy(2).await;
}

/// All nodes drain and exit. One that exceeded `stop_grace_period` would be killed, with exit code 137.
async fn stopped(compose: &Compose<'_>) {
    succeeded("stop", &compose.run(&["stop"]).await);
    for node in NODES {
        let state = "{{.State.Status}} {{.State.ExitCode}} {{.State.OOMKilled}}";
        assert_eq!(
            compose.inspect(node, state).await,
            "exited 0 false",
            "node {node}"
        );
    }
}

/// Runs the equivalent of `make chaos`.
#[tokio::test]
#[ignore = "make test-full"]
async fn chaos_loses_and_repeats_nothing() {
    let name = "chaos_loses_and_repeats_nothing";
    let Some(engine) = Engine::start().await else {
        return skip(
            name,
            "no Docker engine: scripts/engine.sh starts one where that is possible",
        );
    };
    let composes = composes().await;
    let Some(command) = composes.first() else {
        return skip(name, "neither compose v2 nor 1.29 is there");
    };
    let compose = Compose::new(&engine, command);
    compose.up().await;
    let options = chaos::Options {
        binary: None,
        project: Some(compose.project.clone()),
        length: CHAOS,
        seed: Random::from_environment().seed(),
        credentials: None,
    };
    let verdict = chaos::run(&options, |line| report(&line)).await;
    let verdict = verdict.unwrap_or_else(|error| panic!("seed {}: {error}", options.seed));
    report(&verdict.to_string());
    assert!(
        verdict.reasons().is_empty(),
        "seed {}: {verdict}",
        options.seed
    );
    // Every kind of fault was injected.
    assert!(verdict.rows.len() == 4, "{verdict}");
}

#[tokio::test]
async fn compose_does_not_start_without_secrets() {
    let name = "compose_does_not_start_without_secrets";
    let Some(engine) = Engine::start().await else {
        return skip(
            name,
            "no Docker engine: scripts/engine.sh starts one where that is possible",
        );
    };
    for command in composes().await {
        let compose = Compose::without_secrets(&engine, &command);
        let up = compose.run(&["up", "-d", "--no-build"]).await;
        let text = printed(&up);
        assert!(!up.status.success(), "{command:?}: {text}");
        assert!(
            text.contains("secrets/"),
            "{command:?} does not name it: {text}"
        );
    }
}

/// Both versions accept the monitoring override. The Prometheus and Grafana images are not run.
#[tokio::test]
async fn both_versions_of_compose_take_the_files() {
    let name = "both_versions_of_compose_take_the_files";
    let (Some(engine), composes) = (Engine::start().await, composes().await) else {
        return skip(
            name,
            "no Docker engine: scripts/engine.sh starts one where that is possible",
        );
    };
    if composes.len() < 2 {
        return skip(name, "compose v2 and 1.29 are not both there");
    }
    for command in composes {
        let compose = Compose::new(&engine, &command);
        let monitoring = [
            "-f",
            "docker-compose.yml",
            "-f",
            "docker-compose.monitoring.yml",
            "config",
        ];
        let mut postgres = monitoring;
        postgres[3] = "docker-compose.postgres.yml";
        for arguments in [&["config"][..], &monitoring, &postgres] {
            let text = succeeded("config", &compose.run(arguments).await);
            assert!(text.contains("holdfast-3"), "{text}");
        }
    }
}
