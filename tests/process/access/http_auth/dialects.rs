//! `auth.http.dialect`: the request and the responses of each broker.

use codec::ProtocolVersion;
use serde_json::json;

use super::{ADMITTED, DENIED, PASSWORD, Setup, UNAVAILABLE, UNSUPPORTED, login, may_publish};
use crate::harness::access::{connected, transient};

#[tokio::test]
async fn an_emqx_service_authenticates() {
    let setup = Setup::start("an_emqx_service_authenticates", "dialect = \"emqx\"").await;
    let mut client = setup.admit("c1", r#"{"result":"allow"}"#).await;
    let request = setup.service.last_request();
    assert_eq!(request.line, "POST /mqtt HTTP/1.1");
    assert_eq!(request.headers["content-type"], "application/json");
    let expected = json!({
        "username": "alice", "password": PASSWORD, "clientid": "c1", "peerhost": "127.0.0.1",
    });
    assert_eq!(request.json(), expected);
    assert!(may_publish(&mut client, "a").await);
    let responses = [
        (204, "", ADMITTED),
        (200, r#"{"result":"deny"}"#, DENIED),
        (200, r#"{"result":"ignore"}"#, DENIED),
        (200, r#"{"result":"allow","zone":"z"}"#, UNSUPPORTED),
        (200, "", UNAVAILABLE),
    ];
    setup.expect(&responses).await;
    let (headers, allow) = (["content-type: text/plain"], r#"{"result":"allow"}"#);
    setup.service.respond_with(200, &headers, allow);
    assert_eq!(setup.connack("text").await, UNAVAILABLE);
    setup.expect_logged("the HTTP authorizer").await;
}

#[tokio::test]
async fn a_vernemq_webhook_authenticates() {
    let setup = Setup::start("a_vernemq_webhook_authenticates", "dialect = \"vernemq\"").await;
    let ok = r#"{"result":"ok"}"#;
    let mut client = setup.admit("c1", ok).await;
    let request = setup.service.last_request();
    assert_eq!(request.headers["vernemq-hook"], "auth_on_register_m5");
    assert_eq!(request.json()["clean_start"], true);
    assert!(!may_publish(&mut client, "a").await);

    let old = transient("c2", ProtocolVersion::V311, ("alice", PASSWORD));
    connected(&setup.cluster, 1, &old).await;
    let request = setup.service.last_request();
    assert_eq!(request.headers["vernemq-hook"], "auth_on_register");
    let port = request.json()["peer_port"].as_u64().unwrap();
    assert_ne!(port, 0);
    let expected = json!({
        "peer_addr": "127.0.0.1", "peer_port": port, "mountpoint": "", "client_id": "c2",
        "username": "alice", "password": PASSWORD, "clean_session": true,
    });
    assert_eq!(request.json(), expected);

    let mountpoint = r#"{"result":"ok","modifiers":{"mountpoint":"t","client_id":"c"}}"#;
    let responses = [
        (200, r#"{"result":"next"}"#, DENIED),
        (200, r#"{"result":{"error":"not_allowed"}}"#, DENIED),
        (200, mountpoint, UNSUPPORTED),
        (200, "", UNAVAILABLE),
    ];
    setup.expect(&responses).await;
    setup.expect_logged("auth_on_publish").await;

    // A response is cached only with `max-age`, and only for the same Clean Start.
    assert_eq!(setup.connack("c1").await, UNAVAILABLE);
    let headers = ["cache-control: max-age=600"];
    setup.service.respond_with(200, &headers, ok);
    assert_eq!(setup.connack("c1").await, ADMITTED);
    let before = setup.service.request_count();
    assert_eq!(setup.connack("c1").await, ADMITTED);
    assert_eq!(setup.service.request_count(), before);
    connected(&setup.cluster, 1, &login("c1").clean_start(false)).await;
    assert_eq!(setup.service.request_count(), before + 1);
}

#[tokio::test]
async fn a_go_auth_backend_authenticates() {
    let setup = Setup::start("a_go_auth_backend_authenticates", "dialect = \"go-auth\"").await;
    let mut client = setup.admit("c1", r#"{"Ok":true,"Error":""}"#).await;
    let expected = json!({ "username": "alice", "password": PASSWORD, "clientid": "c1" });
    assert_eq!(setup.service.last_request().json(), expected);
    assert!(!may_publish(&mut client, "a").await);
    let responses = [
        (200, "", ADMITTED),
        (200, "ok", ADMITTED),
        (200, "no such user", DENIED),
        (200, r#"{"Ok":false,"Error":"no"}"#, DENIED),
        (401, "", DENIED),
    ];
    setup.expect(&responses).await;
    setup.expect_logged("http_aclcheck_uri").await;
}

#[tokio::test]
async fn the_text_mode_of_go_auth_denies_an_empty_body() {
    let lines = "dialect = \"go-auth\"\nresponse_mode = \"text\"";
    let setup = Setup::start("the_text_mode_of_go_auth_denies_an_empty_body", lines).await;
    let responses = [(200, "ok", ADMITTED), (200, "", DENIED)];
    setup.expect(&responses).await;
}

#[tokio::test]
async fn a_rabbitmq_backend_authenticates_and_the_acl_rules_authorize() {
    let name = "a_rabbitmq_backend_authenticates_and_the_acl_rules_authorize";
    let lines = r#"dialect = "rabbitmq"
[[acl]]
who = "user:*"
allow = ["publish"]
topics = ["of/%u"]
"#;
    let setup = Setup::start(name, lines).await;
    let mut client = setup.admit("c1", "allow administrator").await;
    let request = setup.service.last_request();
    let content_type = &request.headers["content-type"];
    assert_eq!(content_type, "application/x-www-form-urlencoded");
    assert_eq!(
        request.body,
        "username=alice&vhost=%2F&client_id=c1&password=pencil+%26%3D"
    );
    assert!(may_publish(&mut client, "of/alice").await);
    assert!(!may_publish(&mut client, "of/bob").await);
    let responses = [
        (200, "deny", DENIED),
        (200, "", UNAVAILABLE),
        (200, "ok", UNAVAILABLE),
    ];
    setup.expect(&responses).await;
    setup.expect_logged("vhost_path").await;
}

#[tokio::test]
async fn only_a_complete_response_with_a_valid_transfer_encoding_admits() {
    let name = "only_a_complete_response_with_a_valid_transfer_encoding_admits";
    let setup = Setup::start(name, "").await;
    let (json, identity) = (
        "content-type: application/json",
        "transfer-encoding: identity",
    );
    let allow = r#"{"result":"allow"}"#;
    setup.service.respond_with(200, &[json, identity], allow);
    assert_eq!(setup.connack("invalid").await, UNAVAILABLE);
    setup.service.respond_with(200, &[json], allow);
    assert_eq!(setup.connack("complete").await, ADMITTED);

    let framings = [
        ("1.1", "content-length: 18"),
        ("1.1", "transfer-encoding: chunked"),
        ("1.1", "transfer-encoding: chunked, identity"),
        ("1.1", "transfer-encoding: identity"),
        ("1.1", "transfer-encoding: identity\r\ncontent-length: 18"),
        ("1.0", "transfer-encoding: chunked"),
    ];
    for (number, (version, framing)) in framings.into_iter().enumerate() {
        let head = format!("HTTP/{version} 200 OK\r\n{json}\r\n{framing}");
        setup.service.fail_after(&head, "");
        let code = setup.connack(&format!("cut{number}")).await;
        assert_eq!(code, UNAVAILABLE, "{head}");
    }

    let text = "HTTP/1.1 200 OK\r\ncontent-type: text/plain";
    let untyped = "HTTP/1.0 200 OK\r\ntransfer-encoding: chunked";
    let starts = [
        (text, " "),
        (text, "\u{b}"),
        (text, "\u{a0}"),
        (untyped, ""),
    ];
    for (number, (head, start)) in starts.into_iter().enumerate() {
        setup.service.fail_after(head, start);
        let code = setup.connack(&format!("blank{number}")).await;
        assert_eq!(code, UNAVAILABLE, "{head}, {start:?}");
    }
}
