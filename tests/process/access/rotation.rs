//! Credential files take effect when they change, without a signal, as a rotated Secret requires.

use codec::{ProtocolVersion, ReasonCode};
use testkit::cluster::READY_WITHIN;
use testkit::{Cluster, ClusterOptions, NodeId, http, wait_until};

use crate::cli::commands::run;
use crate::harness::access::{
    Files, RELOADED, cluster, connected, expect_ended, refused, reload, transient,
};
use crate::harness::scene::options;

const VERSION: ProtocolVersion = ProtocolVersion::V5;

async fn logged(cluster: &Cluster, node: NodeId, text: &str) {
    wait_until(text, READY_WITHIN, async || {
        let log = std::fs::read_to_string(cluster.log_file(node)).unwrap();
        log.contains(text)
    })
    .await;
}

#[tokio::test]
async fn a_changed_password_file_takes_effect_and_an_invalid_one_does_not() {
    let name = "a_changed_password_file_takes_effect_and_an_invalid_one_does_not";
    let files = Files::new();
    files.passwords(&[("alice", "old")]);
    let auth = files.key("password_file", "passwd") + "anonymous = false";
    let cluster = cluster(name, 1, auth).await;
    let [old, new] =
        ["old", "new"].map(|password| transient(password, VERSION, ("alice", password)));
    let mut client = connected(&cluster, 1, &old).await;
    // An unfinished edit of the configuration neither takes effect nor blocks the rotation.
    cluster.reconfigure(1, |text| text.replace("anonymous = false", "anonymous = 7"));
    files.add_password("alice", "new");
    logged(&cluster, 1, RELOADED).await;
    expect_ended(&mut client, VERSION, ReasonCode::NotAuthorized).await;
    let code = refused(&cluster, 1, &old).await;
    assert_eq!(code, Some(ReasonCode::BadUserNameOrPassword));

    files.write("passwd", "not a password line");
    logged(&cluster, 1, "cannot reload the credential files").await;
    connected(&cluster, 1, &new).await.disconnect().await;
}

#[tokio::test]
async fn a_file_that_a_reload_added_is_watched() {
    let files = Files::new();
    files.write("bans", "");
    let auth = "anonymous = true".to_owned();
    let mut cluster = cluster("a_file_that_a_reload_added_is_watched", 1, auth.clone()).await;
    cluster.reconfigure(1, |text| {
        text.replace(&auth, &(files.key("ban_file", "bans") + &auth))
    });
    reload(&mut cluster, 1, RELOADED).await;
    let mut client = connected(&cluster, 1, &transient("banned", VERSION, ("", ""))).await;
    files.write("bans", "client:banned");
    expect_ended(&mut client, VERSION, ReasonCode::AdministrativeAction).await;
}

#[tokio::test]
async fn a_new_admin_token_works_immediately_and_a_removed_one_expires() {
    let name = "a_new_admin_token_works_immediately_and_a_removed_one_expires";
    let [first, second, third] = ["a", "b", "c"].map(|letter| letter.repeat(20));
    let files = Files::new();
    files.write("tokens", &format!("admin {first}"));
    let options = ClusterOptions {
        nodes: 1,
        admin: files.key("token_file", "tokens"),
        ..options()
    };
    let cluster = Cluster::start(name, options).await;
    let status = async |token: &str| {
        let headers = [("authorization", &*format!("Bearer {token}"))];
        let response = http::request(cluster.admin(1), ("GET", "/api/v1/cluster"), &headers, "");
        response.await.status
    };
    files.write("tokens", &format!("admin {second}\nadmin {third}"));
    assert_eq!([status(&second).await, status(&first).await], [200, 401]);
    files.write("tokens", &format!("admin {third}"));
    wait_until("the token is rejected", READY_WITHIN, async || {
        status(&second).await == 401
    })
    .await;
    files.write("tokens", "no role");
    logged(&cluster, 1, "cannot reload the admin tokens").await;
    assert_eq!([status(&first).await, status(&third).await], [401, 200]);
}

#[tokio::test]
async fn a_node_that_restarts_after_the_cluster_secret_changed_rejoins() {
    let name = "a_node_that_restarts_after_the_cluster_secret_changed_rejoins";
    let files = Files::new();
    files.write("secret", "the first secret of this cluster");
    let options = ClusterOptions {
        cluster: files.key("secret_file", "secret"),
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    files.write("secret", "the second secret of this cluster");
    for node in cluster.ids() {
        logged(&cluster, node, "cluster secret reloaded").await;
    }
    cluster.kill(3);
    cluster.restart(3);
    cluster.wait_ready().await;
}

#[tokio::test]
async fn a_node_that_waits_with_the_wrong_cluster_secret_joins_when_it_is_corrected() {
    let name = "a_node_that_waits_with_the_wrong_cluster_secret_joins_when_it_is_corrected";
    let files = Files::new();
    let secret = "the secret of this cluster";
    files.write("secret", secret);
    files.write("other", "the secret of another cluster");
    let shared = files.key("secret_file", "secret");
    let options = ClusterOptions {
        cluster: shared.clone(),
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    cluster.kill(3);
    cluster.empty_disk(3);
    let own = files.key("secret_file", "other");
    cluster.configure(3, |text| text.replace(&shared, &own));
    cluster.restart(3);
    wait_until("node 3 waits for its peers", READY_WITHIN, async || {
        let ready = cluster.get(3, "/readyz?verbose").await;
        ready.is_some_and(|(_, text)| text.contains("log is empty"))
    })
    .await;
    files.write("other", secret);
    logged(&cluster, 3, "cluster secret reloaded").await;
    cluster.wait_ready().await;
}

#[tokio::test]
async fn nodes_open_new_connections_while_only_one_has_the_new_cluster_secret() {
    let name = "nodes_open_new_connections_while_only_one_has_the_new_cluster_secret";
    let files = Files::new();
    for file in ["secret", "own"] {
        files.write(file, "the first secret of this cluster");
    }
    let [shared, own] = ["secret", "own"].map(|file| files.key("secret_file", file));
    let options = ClusterOptions {
        cluster: shared.clone(),
        ..options()
    };
    let mut cluster = Cluster::start(name, options).await;
    cluster.kill(1);
    cluster.configure(1, |text| text.replace(&shared, &own));
    cluster.restart_all().await;
    files.write("own", "the second secret of this cluster");
    logged(&cluster, 1, "cluster secret reloaded").await;

    // Node 1 and a restarted node 3 dial each other, and so does the command.
    cluster.kill(3);
    cluster.restart_all().await;
    for node in cluster.ids() {
        let url = format!("http://{}", cluster.admin(node));
        wait_until("the cluster is healthy", READY_WITHIN, async || {
            run(&["status", "--url", &url])
                .await
                .out
                .contains("healthy")
        })
        .await;
    }
}
