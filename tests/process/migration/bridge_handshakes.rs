//! Incoming QoS 2 handshakes that the remote broker does not resume after a reconnect.

use std::time::Duration;

use codec::{Ack, Packet, PacketId, PacketType, Qos};
use testkit::proxy::{Link, Mode, Proxy, Way};
use testkit::{Cluster, let_pass};

use super::bridge_outages::{bridged, single, wait_routed, wait_state};
use super::bridge_remotes::client;
use super::bridge_sessions::{Remote, start};
use crate::cli::commands::ask;
use crate::harness::exchange::{Sent, take_up_to, texts};

/// Longer than the bridge waits for the remote broker to resend its messages.
const WITHHELD_FOR: Duration = Duration::from_secs(12);

/// Lets an ACL rule of the hub withhold a message whose PUBREC was lost, and then undoes the change.
async fn withhold(name: &'static str, has_other_traffic: bool) {
    let (hub, link) = (Cluster::start(name, single()).await, Link::default());
    let rules = async |words: &str| {
        let words: Vec<&str> = ["rules"].into_iter().chain(words.split(' ')).collect();
        ask(hub.admin(1), &words).await;
    };
    rules("add --who all --allow publish,subscribe other").await;
    rules("add --who all --allow publish,subscribe t").await;
    let proxy = Proxy::start(hub.mqtt(1), &link);
    let site = bridged(name, proxy.address(), &["t in 2", "other in 2"], "").await;
    let mut inside = client(site.mqtt(1), "inside").await;
    inside.subscribe("+", Qos::ExactlyOnce).await;
    wait_routed(&hub, "t", true).await;
    let mut source = client(hub.mqtt(1), "source").await;
    let mut expect_only = async |topic: &str, payload: &'static str| {
        Sent::new(topic, payload, Qos::ExactlyOnce)
            .publish(&mut source, 1)
            .await;
        assert_eq!(texts(&take_up_to(&mut inside, payload).await), [payload]);
    };
    link.set(Way::There, Mode::Stall);
    expect_only("t", "withheld").await;
    rules("remove 2").await;
    link.refuse(true);
    link.cut();
    wait_state(&site, "disconnected").await;
    link.heal();
    if has_other_traffic {
        expect_only("other", "early").await;
    }
    let_pass(WITHHELD_FOR).await;
    expect_only("other", "late").await;
    rules("add --who all --allow publish,subscribe t").await;
    expect_only("t", "last").await;
}

#[tokio::test]
async fn a_message_that_a_silent_hub_withholds_is_not_repeated() {
    withhold(
        "a_message_that_a_silent_hub_withholds_is_not_repeated",
        false,
    )
    .await;
}

#[tokio::test]
async fn a_message_that_a_busy_hub_withholds_is_not_repeated() {
    withhold("a_message_that_a_busy_hub_withholds_is_not_repeated", true).await;
}

#[tokio::test]
async fn a_new_message_under_an_unreleased_packet_id_is_no_duplicate() {
    let name = "a_new_message_under_an_unreleased_packet_id_is_no_duplicate";
    let (site, listener) = start(name, "t in 2").await;
    let mut inside = client(site.mqtt(1), "inside").await;
    inside.subscribe("t", Qos::ExactlyOnce).await;
    // The DUP flags are misleading, and the third session is a new one whose first CONNACK was lost.
    for (payload, dup) in [("old", false), ("old", false), ("new", true)] {
        let mut remote = Remote::accept(&listener, true).await;
        if payload == "new" {
            remote.wait_for(PacketType::Pingreq).await;
            remote.send(&Packet::Pingresp).await;
            let ack = Ack::success(PacketId::MIN);
            assert_eq!(remote.next().await, Some(Packet::Pubrec(ack.clone())));
            remote.send(&Packet::Pubrel(ack.clone())).await;
            assert_eq!(remote.next().await, Some(Packet::Pubcomp(ack)));
            remote.wait_for(PacketType::Subscribe).await;
        }
        remote
            .send(&Sent::new("t", payload, Qos::ExactlyOnce).packet(1, dup))
            .await;
        remote.wait_for(PacketType::Pubrec).await;
    }
    assert_eq!(texts(&take_up_to(&mut inside, "new").await), ["old", "new"]);
}

#[tokio::test]
async fn a_remote_broker_may_reuse_the_packet_id_of_a_handshake_that_it_has_forgotten() {
    let name = "a_remote_broker_may_reuse_the_packet_id_of_a_handshake_that_it_has_forgotten";
    let (site, listener) = start(name, "t in 2").await;
    let mut inside = client(site.mqtt(1), "inside").await;
    inside.subscribe("t", Qos::ExactlyOnce).await;
    let before = vec![(1, "expired", false), (2, "resent", false)];
    let after = vec![
        (2, "resent", true),
        (3, "new", false),
        (1, "reused", false),
        (4, "last", false),
    ];
    for messages in [before, after] {
        let mut remote = Remote::accept(&listener, true).await;
        for (packet_id, payload, dup) in messages {
            let message = Sent::new("t", payload, Qos::ExactlyOnce);
            remote.send(&message.packet(packet_id, dup)).await;
            remote.wait_for(PacketType::Pubrec).await;
        }
    }
    let received = texts(&take_up_to(&mut inside, "last").await);
    assert_eq!(received, ["expired", "resent", "new", "reused", "last"]);
}
