//! The ACL rules in the response of an authentication service.

use codec::{Packet, Qos};
use serde_json::json;
use testkit::Client;

use super::{Setup, may_publish};
use crate::harness::exchange::Sent;

async fn may_subscribe(client: &mut Client, filter: &str, qos: Qos) -> bool {
    let id = client.send_subscribe(filter, qos).await;
    let code = client.expect("SUBACK", |packet| match packet {
        Packet::Suback(suback) if suback.packet_id.get() == id => Some(suback.reason_codes[0]),
        _ => None,
    });
    !code.await.is_error()
}

async fn may_retain(client: &mut Client, topic: &str) -> bool {
    let message = Sent::new(topic, "x", Qos::AtLeastOnce).retained();
    client.send(&message.packet(1, false)).await;
    !client.expect_puback(1).await.is_error()
}

#[tokio::test]
async fn every_restriction_of_a_rule_is_enforced() {
    let name = "every_restriction_of_a_rule_is_enforced";
    let body = json!({
        "result": "allow",
        "client_attrs": { "site": "north" },
        "acl": [
            { "permission": "deny", "action": "subscribe", "topic": "eq open/#" },
            { "permission": "deny", "action": "all", "topic": "open/${client_attrs.site}" },
            { "permission": "allow", "action": "all", "topic": "open/#" },
            { "permission": "allow", "action": "subscribe", "topic": "eq exact/+" },
            { "permission": "allow", "action": "all", "topic": "low", "qos": [0] },
            { "permission": "allow", "action": "publish", "topic": "live", "retain": false },
        ],
    });
    for lines in ["", "dialect = \"emqx\""] {
        let setup = Setup::start(name, lines).await;
        let mut client = setup.admit("c1", &body.to_string()).await;
        assert!(may_publish(&mut client, "open/south").await);
        assert!(!may_publish(&mut client, "open/north").await);
        assert!(!may_publish(&mut client, "low").await);
        assert!(may_publish(&mut client, "live").await);
        assert!(!may_retain(&mut client, "live").await);
        for (filter, qos, expected) in [
            ("open/#", Qos::AtMostOnce, false),
            ("open/west", Qos::AtMostOnce, true),
            ("exact/+", Qos::AtMostOnce, true),
            ("exact/a", Qos::AtMostOnce, false),
            ("low", Qos::AtLeastOnce, false),
            ("low", Qos::AtMostOnce, true),
        ] {
            let is_granted = may_subscribe(&mut client, filter, qos).await;
            assert_eq!(is_granted, expected, "{lines}: {filter} {qos:?}");
        }
    }
}

#[tokio::test]
async fn a_list_that_allows_nothing_does_not_allow_everything() {
    let name = "a_list_that_allows_nothing_does_not_allow_everything";
    let setup = Setup::start(name, "").await;
    let own = r#"{"result":"allow","acl":[{"permission":"allow","action":"all","topic":"${clientid}/x"}]}"#;
    for (client_id, body, expected) in [
        ("no-list", r#"{"result":"allow"}"#, true),
        ("empty", r#"{"result":"allow","acl":[]}"#, false),
        ("null", r#"{"result":"allow","acl":null}"#, false),
        ("root", r#"{"ok":true,"is_superuser":true,"acl":[]}"#, true),
        ("a", own, true),
        ("+", own, false),
    ] {
        let mut client = setup.admit(client_id, body).await;
        let is_accepted = may_publish(&mut client, "a/x").await;
        assert_eq!(is_accepted, expected, "{client_id}");
    }
}
