//! A remote broker that sends a large backlog at once, also while the bridge releases packet IDs.

use codec::{Ack, Packet, PacketId, PacketType, Qos};
use testkit::{Cluster, ClusterOptions};
use tokio::net::TcpListener;

use super::bridge_outages::{bridged, single};
use super::bridge_remotes::client;
use super::bridge_sessions::Remote;
use crate::cli::commands::ask;
use crate::harness::access::counted;
use crate::harness::exchange::{Sent, take_up_to, texts};

/// Starts a node whose bridge can hold 20 MiB, and leaves an outgoing QoS 2 handshake open.
async fn start(name: &'static str) -> (Cluster, TcpListener, Remote) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("mqtt://{}", listener.local_addr().unwrap());
    let options = ClusterOptions {
        auth: format!(
            "[[bridge]]\nname = \"m\"\nurl = {url:?}\nexact_client_id = \"site\"\n\
             topics = [\"up out 2\", \"down in 1\"]"
        ),
        limits: "buffers_max_bytes = \"5MiB\"",
        ..single()
    };
    let site = Cluster::start(name, options).await;
    let mut remote = Remote::accept(&listener, false).await;
    remote.grant_subscription().await;
    let mut source = client(site.mqtt(1), "source").await;
    Sent::new("up", "x", Qos::ExactlyOnce)
        .publish(&mut source, 1)
        .await;
    let ack = Ack::success(remote.message().await.packet_id.unwrap());
    remote.send(&Packet::Pubrec(ack)).await;
    remote.wait_for(PacketType::Pubrel).await;
    (site, listener, remote)
}

fn lower_max_qos(site: &mut Cluster) {
    site.kill_all();
    site.reconfigure(1, |text| {
        text.replace("exact_client_id", "max_qos = 1\nexact_client_id")
    });
}

async fn restore(site: &mut Cluster) {
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    let arguments = ["backup", "create", backup.to_str().unwrap()];
    ask(site.admin(1), &arguments).await;
    site.restore(&backup).await;
}

async fn next_release(remote: &mut Remote) -> Ack {
    let Packet::Pubrel(ack) = remote.wait_for(PacketType::Pubrel).await else {
        unreachable!()
    };
    ack
}

/// Sends 30 MB before the responses to `releases` PUBRELs. The bridge must reconnect and then forward.
async fn overflow(site: &Cluster, listener: &TcpListener, releases: u16) {
    let mut inside = client(site.mqtt(1), "inside").await;
    inside.subscribe("down", Qos::AtLeastOnce).await;
    let mut remote = Remote::accept(listener, true).await;
    let large = Sent::new("down", "x".repeat(100_000), Qos::AtLeastOnce);
    for packet_id in 1..=300 {
        remote.send(&large.packet(packet_id, false)).await;
    }
    for _ in 0..releases {
        let ack = next_release(&mut remote).await;
        remote.send(&Packet::Pubcomp(ack)).await;
    }
    let mut packet = remote.next().await.unwrap();
    while packet == Packet::Pingreq {
        packet = remote.next().await.unwrap();
    }
    assert_eq!(packet.packet_type(), PacketType::Disconnect);
    drop(remote);

    // This connection responds to no PUBREL, so a second release would hold the message back.
    let mut remote = Remote::accept(listener, true).await;
    let resent = Sent::new("down", "resent", Qos::AtLeastOnce);
    remote.send(&resent.packet(1, true)).await;
    assert_eq!(texts(&take_up_to(&mut inside, "resent").await), ["resent"]);
}

#[tokio::test]
async fn a_bridge_with_a_lowered_qos_leaves_a_large_backlog_for_its_next_connection() {
    let name = "a_bridge_with_a_lowered_qos_leaves_a_large_backlog_for_its_next_connection";
    let (mut site, listener, _first) = start(name).await;
    lower_max_qos(&mut site);
    site.restart(1);
    site.wait_ready().await;
    overflow(&site, &listener, 1).await;
}

#[tokio::test]
async fn a_restored_bridge_leaves_a_large_backlog_for_its_next_connection() {
    let name = "a_restored_bridge_leaves_a_large_backlog_for_its_next_connection";
    let (mut site, listener, _first) = start(name).await;
    restore(&mut site).await;
    overflow(&site, &listener, u16::MAX).await;
}

#[tokio::test]
async fn a_bridge_waits_for_a_response_behind_a_slow_backlog() {
    let name = "a_bridge_waits_for_a_response_behind_a_slow_backlog";
    let (mut site, listener, _first) = start(name).await;
    lower_max_qos(&mut site);
    site.restart(1);
    let mut remote = Remote::accept(&listener, true).await;
    let release = next_release(&mut remote).await;
    // Three pings take longer than the 20 seconds for which a broker may be silent.
    let message = Sent::new("down", "x", Qos::AtLeastOnce);
    for packet_id in 1..=3 {
        remote.send(&message.packet(packet_id, false)).await;
        remote.wait_for(PacketType::Pingreq).await;
    }
    remote.send(&Packet::Pubcomp(release)).await;
    for packet_id in 1..=3 {
        remote.send(&Packet::Pingresp).await;
        let expected = Ack::success(PacketId::new(packet_id).unwrap());
        assert_eq!(
            remote.wait_for(PacketType::Puback).await,
            Packet::Puback(expected)
        );
    }
}

#[tokio::test]
async fn a_bridge_reconnects_to_a_broker_that_answers_pings_but_ignores_a_release() {
    let name = "a_bridge_reconnects_to_a_broker_that_answers_pings_but_ignores_a_release";
    let (mut site, listener, _first) = start(name).await;
    lower_max_qos(&mut site);
    site.restart(1);
    let mut remote = Remote::accept(&listener, true).await;
    let ignored = next_release(&mut remote).await;
    tokio::spawn(remote.answer_pings());
    let mut remote = Remote::accept(&listener, true).await;
    assert_eq!(next_release(&mut remote).await, ignored);
}

/// Mosquitto discards responses while its output queue is full.
#[tokio::test]
async fn a_bridge_sends_its_releases_at_once_and_repeats_only_the_unanswered_ones() {
    let name = "a_bridge_sends_its_releases_at_once_and_repeats_only_the_unanswered_ones";
    let (mut site, listener, _first) = start(name).await;
    restore(&mut site).await;
    let mut remote = Remote::accept(&listener, true).await;
    let mut releases = Vec::new();
    for _ in 0..u16::MAX {
        releases.push(next_release(&mut remote).await);
    }
    let discarded = [releases.remove(7), releases.remove(40_000)];
    for ack in releases {
        remote.send(&Packet::Pubcomp(ack)).await;
    }
    remote.answer_pings().await;

    let mut remote = Remote::accept(&listener, true).await;
    let shown = ask(site.admin(1), &["bridges", "--json"]).await;
    assert!(shown.contains("2 of the bridge's PUBREL"), "{shown}");
    for ack in discarded {
        assert_eq!(next_release(&mut remote).await, ack);
        remote.send(&Packet::Pubcomp(ack)).await;
    }
    remote.grant_subscription().await;
}

/// A rate limit or a bad link can end every connection before the last response.
#[tokio::test]
async fn a_bridge_finishes_its_release_although_every_connection_ends_early() {
    let name = "a_bridge_finishes_its_release_although_every_connection_ends_early";
    let (mut site, listener, _first) = start(name).await;
    restore(&mut site).await;
    let all: Vec<u16> = (1..=u16::MAX).collect();
    let mut remaining = all.as_slice();
    while !remaining.is_empty() {
        let mut remote = Remote::accept(&listener, true).await;
        let mut releases = Vec::new();
        for expected in remaining {
            let ack = next_release(&mut remote).await;
            assert_eq!(ack.packet_id.get(), *expected);
            releases.push(ack);
        }
        releases.truncate(25_000);
        remaining = &remaining[releases.len()..];
        for ack in releases {
            remote.send(&Packet::Pubcomp(ack)).await;
        }
        if remaining.is_empty() {
            remote.grant_subscription().await;
        }
    }
}

#[tokio::test]
async fn a_bridge_reconnects_to_a_broker_that_sends_messages_but_no_responses() {
    let name = "a_bridge_reconnects_to_a_broker_that_sends_messages_but_no_responses";
    let (mut site, listener, _first) = start(name).await;
    lower_max_qos(&mut site);
    site.reconfigure(1, |text| {
        text.replace("max_qos = 1", "max_qos = 1\nresponse_timeout = \"6s\"")
    });
    site.restart(1);
    let mut remote = Remote::accept(&listener, true).await;
    let ignored = next_release(&mut remote).await;
    // The time limit of 24 seconds is longer than the time for which a broker may be silent.
    let message = Sent::new("down", "x", Qos::AtMostOnce);
    for _ in 0..2 {
        remote.send(&message.packet(0, false)).await;
        remote.wait_for(PacketType::Pingreq).await;
    }
    assert_eq!(remote.next().await, None);

    let mut remote = Remote::accept(&listener, true).await;
    let shown = ask(site.admin(1), &["bridges", "--json"]).await;
    assert!(shown.contains("timed out after 24s"), "{shown}");
    assert_eq!(next_release(&mut remote).await, ignored);
    remote.send(&Packet::Pubcomp(ignored)).await;
    remote.grant_subscription().await;
}

/// Compares the CPU time of the node, which other load on the machine hardly changes.
#[tokio::test]
async fn a_resent_backlog_costs_about_the_same_at_once_as_in_parts() {
    let name = "a_resent_backlog_costs_about_the_same_at_once_as_in_parts";
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let site = bridged(name, listener.local_addr().unwrap(), &["t/# in 1"], "").await;
    let mut remote = Remote::accept(&listener, true).await;
    remote.grant_subscription().await;
    let cpu_s = async || counted(&site, 1, "process_cpu_seconds_total", &[]).await;
    let packet_ids = Vec::from_iter(1..=40_000_u16);
    let mut costs = Vec::new();
    for part_size in [500, packet_ids.len()] {
        let before = cpu_s().await;
        for part in packet_ids.chunks(part_size) {
            for packet_id in part {
                let message =
                    Sent::new(&format!("t/{}", packet_id % 10_000), "x", Qos::AtLeastOnce);
                remote
                    .send(&message.retained().packet(*packet_id, true))
                    .await;
            }
            for _ in part {
                remote.wait_for(PacketType::Puback).await;
            }
        }
        costs.push(cpu_s().await - before);
    }
    assert!(costs[1] < 3.0 * costs[0] + 1.0, "CPU seconds: {costs:?}");
}
