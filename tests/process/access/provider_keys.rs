//! `auth.jwt.jwks_url`: keys that an identity provider publishes and rotates.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use codec::{ProtocolVersion, ReasonCode};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use testkit::{Client, Cluster, ConnectOptions, wait_until};
use tokio::time::Instant;

use super::credentials::{SECRET, now_s, token};
use super::http_auth::service::Service;
use crate::harness::access::{cluster, connected, expect_ended, refused, transient};

const V5: ProtocolVersion = ProtocolVersion::V5;
const IN_TIME: Duration = Duration::from_secs(30);

fn key(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap()
}

/// Publishes these keys, beside a secret.
fn publish(provider: &Service, numbers: &[u8]) {
    let public = numbers.iter().map(|number| {
        let x = URL_SAFE_NO_PAD.encode(key(*number).public_key());
        json!({"kty": "OKP", "crv": "Ed25519", "kid": number.to_string(), "x": x})
    });
    let secret = json!({"kty": "oct", "k": URL_SAFE_NO_PAD.encode(SECRET)});
    provider.respond(
        200,
        &json!({"keys": Vec::from_iter(public.chain([secret]))}).to_string(),
    );
}

fn claims() -> Value {
    json!({"sub": "ann", "exp": now_s() + 600})
}

fn login(client_id: &str, number: u8) -> ConnectOptions {
    let header = json!({"alg": "EdDSA", "kid": number.to_string()});
    let text = [header, claims()]
        .map(|it| URL_SAFE_NO_PAD.encode(it.to_string()))
        .join(".");
    let signature = URL_SAFE_NO_PAD.encode(key(number).sign(text.as_bytes()));
    transient(client_id, V5, ("ann", &format!("{text}.{signature}")))
}

async fn start(name: &'static str, nodes: u16, refresh: &str) -> (Cluster, Service) {
    let provider = Service::default();
    publish(&provider, &[1]);
    let url = format!("http://{}/keys", provider.start().await);
    let auth =
        format!("anonymous = false\njwt = {{ jwks_url = {url:?}, jwks_refresh = {refresh:?} }}");
    (cluster(name, nodes, auth).await, provider)
}

#[tokio::test]
async fn an_unknown_key_is_fetched_at_a_limited_rate_and_applies_on_all_nodes() {
    let name = "an_unknown_key_is_fetched_at_a_limited_rate_and_applies_on_all_nodes";
    let (cluster, provider) = start(name, 3, "1h").await;
    let mut old = connected(&cluster, 1, &login("old", 1)).await;
    wait_until("every node has read the keys", IN_TIME, async || {
        let mut nodes = 0;
        for node in cluster.ids() {
            let label = ("result", "refreshed");
            nodes += u16::from(
                cluster
                    .metric(node, "holdfast_jwks_refreshes_total", label)
                    .await
                    > 0.0,
            );
        }
        nodes == 3
    })
    .await;
    publish(&provider, &[2]);
    let mut new = connected(&cluster, 2, &login("new", 2)).await;
    expect_ended(&mut old, V5, ReasonCode::NotAuthorized).await;

    let (before, began) = (provider.request_count(), Instant::now());
    let by_secret = transient("stranger", V5, ("ann", &token(&claims(), SECRET)));
    let mut codes = vec![refused(&cluster, 3, &by_secret).await.unwrap()];
    for number in 10..50 {
        codes.push(
            refused(&cluster, 3, &login("stranger", number))
                .await
                .unwrap(),
        );
    }
    // Only a login that has caused a request is known to be wrong.
    let count = |code| codes.iter().filter(|it| **it == code).count();
    let wrong = count(ReasonCode::BadUserNameOrPassword);
    assert_eq!(wrong, provider.request_count() - before);
    assert_eq!(count(ReasonCode::ServerUnavailable), codes.len() - wrong);
    let requests = u64::try_from(provider.request_count() - before).unwrap();
    assert!(
        (1..=1 + began.elapsed().as_secs() / 5).contains(&requests),
        "{requests}"
    );
    connected(&cluster, 3, &login("third", 2)).await;
    new.ping_barrier().await;
}

#[tokio::test]
async fn the_last_good_keys_outlast_an_outage_and_a_restart() {
    let name = "the_last_good_keys_outlast_an_outage_and_a_restart";
    let (mut cluster, provider) = start(name, 1, "1s").await;
    let mut device = connected(&cluster, 1, &login("device", 1)).await;
    for (status, body) in [(200, r#"{"keys":[]}"#), (200, "<html>"), (503, "")] {
        provider.respond(status, body);
        let before = provider.request_count();
        wait_until("a refresh has ended", IN_TIME, async || {
            provider.request_count() >= before + 2
        })
        .await;
        device.ping_barrier().await;
    }
    cluster.kill(1);
    cluster.restart(1);
    cluster.wait_ready().await;
    let mut device = connected(&cluster, 1, &login("device", 1)).await;
    let unknown = refused(&cluster, 1, &login("other", 2)).await;
    assert_eq!(unknown, Some(ReasonCode::ServerUnavailable));

    publish(&provider, &[2]);
    expect_ended(&mut device, V5, ReasonCode::NotAuthorized).await;
}

#[tokio::test]
async fn one_stale_response_removes_no_key() {
    let name = "one_stale_response_removes_no_key";
    let (cluster, provider) = start(name, 1, "1h").await;
    let mut device = connected(&cluster, 1, &login("device", 1)).await;
    publish(&provider, &[2]);
    // This login succeeds only after the node has processed the stale response.
    wait_until("the other key is stored", IN_TIME, async || {
        let options = login("other", 2);
        let other = Client::connect(cluster.mqtt(1), &options, cluster.history()).await;
        other.is_ok()
    })
    .await;
    let before = provider.request_count();
    publish(&provider, &[1, 2]);
    wait_until("the node has checked again", IN_TIME, async || {
        provider.request_count() > before
    })
    .await;
    device.ping_barrier().await;
    connected(&cluster, 1, &login("later", 1)).await;
}
