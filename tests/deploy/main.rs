//! The contents of `deploy/`, checked with the programs that use them: Kubernetes and Helm, systemd,
//! both versions of Compose, Prometheus and HAProxy.
//!
//! A missing tool skips its tests. `scripts/kubernetes.sh install`, `scripts/systemd.sh install`,
//! `scripts/setup/deploy_tools.sh` and `scripts/engine.sh` provide the tools. Long variants run with
//! `HOLDFAST_TEST_SCALE` above 1.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests fail by panicking, and whatever they do not expect is a failure"
)]
#![allow(
    clippy::print_stdout,
    reason = "the harness captures the steps, and shows them when a test fails"
)]

mod chart;
mod compose;
mod containers;
#[path = "../process/damage.rs"]
mod damage;
mod engine;
mod files;
mod image;
mod incidents;
mod kubernetes;
mod manual;
mod metrics;
mod monitoring;
mod packages;
mod pages;
mod prometheus;
mod sandbox;
mod systemd;
mod tools;
mod tutorial;
