//! Adding nodes to a running cluster and removing them.

use std::time::{Duration, Instant};

use codec::{ProtocolVersion, Qos};
use serde_json::Value;
use testkit::{
    Client, Cluster, ClusterOptions, ConnectOptions, NodeId, Receiver, oracle, report, wait_until,
};

use crate::cli::commands::{ask, ask_json, run};
use crate::harness::scene::{payloads, publish_all, publisher, sharded};

const IN_TIME: Duration = Duration::from_secs(60);
const MESSAGES: u64 = 200;

fn growing(founders: u16) -> ClusterOptions {
    ClusterOptions {
        nodes: 5,
        founders,
        ..sharded()
    }
}

/// What the nodes are, as one of them says: id and membership.
pub(crate) async fn members(cluster: &Cluster, asked: NodeId) -> Vec<(u64, String)> {
    let nodes = ask_json(cluster.admin(asked), &["members", "list"]).await;
    let nodes = nodes.as_array().unwrap().iter();
    let text = |node: &Value| node["membership"].as_str().unwrap().to_owned();
    nodes
        .map(|node| (node["id"].as_u64().unwrap(), text(node)))
        .collect()
}

/// Adds nodes and starts them; returns when all serve.
async fn add(cluster: &mut Cluster, asked: NodeId, added: &[NodeId]) {
    let began = Instant::now();
    let peers: Vec<String> = added.iter().map(|id| cluster.peer(*id)).collect();
    let mut arguments = vec!["members", "add"];
    arguments.extend(peers.iter().map(String::as_str));
    let said = ask(cluster.admin(asked), &arguments).await;
    assert!(said.contains("is joining"), "{said}");
    for id in added {
        cluster.restart(*id);
    }
    cluster.wait_ready().await;
    wait_until("they are members", IN_TIME, async || {
        let members = members(cluster, asked).await;
        members.iter().all(|(_, standing)| standing == "member")
    })
    .await;
    report(&format!(
        "{added:?} are members after {:?}",
        began.elapsed()
    ));
}

async fn remove(cluster: &Cluster, asked: NodeId, removed: &[&str]) {
    let began = Instant::now();
    let arguments = [&["members", "remove"], removed].concat();
    let said = ask(cluster.admin(asked), &arguments).await;
    assert!(said.contains("was removed: stop it"), "{said}");
    report(&format!("{removed:?} are gone after {:?}", began.elapsed()));
}

/// Every message once, from a cluster of one to one of five and on to three that are not the first.
#[tokio::test]
async fn a_cluster_grows_from_one_node_to_five_and_shrinks_to_others() {
    let name = "a_cluster_grows_from_one_node_to_five_and_shrinks_to_others";
    let mut cluster = Cluster::start(name, growing(1)).await;
    let receiving = ConnectOptions::persistent("receiver", ProtocolVersion::V5);
    let everywhere = cluster.mqtt_from(1);
    let receiver = Receiver::start(
        receiving,
        everywhere,
        &[("kept", Qos::ExactlyOnce)],
        cluster.history(),
    )
    .await;
    let mut sent = 0;
    publish(&cluster, 1, &mut sent).await;

    let lone = run(&[
        "members",
        "add",
        &cluster.peer(2),
        "--url",
        &format!("http://{}", cluster.admin(1)),
    ])
    .await;
    assert!(lone.error.contains("cluster.peers"), "{}", lone.error);
    cluster.terminate_and_wait(1).await;
    cluster.list_peers(1, &[1, 2, 3]);
    cluster.restart(1);
    cluster.wait_ready().await;
    publish(&cluster, 1, &mut sent).await;
    add(&mut cluster, 1, &[2, 3]).await;
    publish(&cluster, 3, &mut sent).await;
    add(&mut cluster, 2, &[4, 5]).await;
    publish(&cluster, 5, &mut sent).await;

    // With five nodes two may die.
    cluster.kill(1);
    cluster.kill(2);
    publish(&cluster, 4, &mut sent).await;
    cluster.restart(2);
    cluster.wait_node_ready(2).await;
    // One is dead, the other one serves.
    remove(&cluster, 4, &["1", "2"]).await;
    let left: Vec<u64> = members(&cluster, 4)
        .await
        .iter()
        .map(|(id, _)| *id)
        .collect();
    assert_eq!(left, [3, 4, 5]);
    publish(&cluster, 3, &mut sent).await;
    let last = format!("m/{}", sent - 1);
    receiver.wait_for(&last, IN_TIME).await;
    assert_eq!(oracle::exactly_once(&receiver.sequence("m"), sent), Ok(()));

    cluster.terminate_and_wait(2).await;
    // With its old data the removed one stays out; with an empty disk it may be added again.
    cluster.restart(1);
    wait_until("node 1 says why it stays out", IN_TIME, async || {
        let ready = cluster.get(1, "/readyz?verbose").await;
        ready.is_some_and(|(_, text)| text.contains("was removed from cluster"))
    })
    .await;
    cluster.terminate_and_wait(1).await;
    cluster.empty_disk(1);
    add(&mut cluster, 3, &[1]).await;
    publish(&cluster, 1, &mut sent).await;
}

/// The next leader goes on where the dead one stopped.
#[tokio::test]
async fn a_change_goes_on_whichever_leader_dies_at_whichever_step() {
    let name = "a_change_goes_on_whichever_leader_dies_at_whichever_step";
    let mut cluster = Cluster::start(name, growing(3)).await;
    let mut sent = 0;
    publish(&cluster, 1, &mut sent).await;
    let new = cluster.peer(4);
    ask(cluster.admin(1), &["members", "add", &new]).await;
    cluster.restart(4);
    for shard in 0..cluster.shards() {
        wait_until("the shards before have taken it in", IN_TIME, async || {
            voted_in(&cluster, 4).await >= u64::from(shard)
        })
        .await;
        let leader = cluster.leaders().await[&shard];
        cluster.kill(leader);
        cluster.restart(leader);
        cluster.wait_ready().await;
    }
    wait_until("it is a member", IN_TIME, async || {
        let members = members(&cluster, 4).await;
        members.iter().all(|(_, standing)| standing == "member")
    })
    .await;
    publish(&cluster, 4, &mut sent).await;

    let leader = cluster.leaders().await[&0];
    let mut others = cluster.running();
    others.retain(|node| *node != leader);
    let [asked, leaving, _] = others[..] else {
        panic!("four nodes run")
    };
    let leaving = leaving.to_string();
    let admin = cluster.admin(asked);
    let arguments = ["members", "remove", &leaving];
    let (said, ()) = tokio::join!(ask(admin, &arguments), async {
        wait_until("it has begun", IN_TIME, async || {
            let members = members(&cluster, asked).await;
            members.iter().any(|(_, standing)| standing != "member") || members.len() < 4
        })
        .await;
        cluster.kill(leader);
        cluster.restart(leader);
    });
    assert!(said.contains("was removed: stop it"), "{said}");
    publish(&cluster, asked, &mut sent).await;
}

/// In how many shards a node has a vote.
async fn voted_in(cluster: &Cluster, node: u64) -> u64 {
    for asked in cluster.running() {
        let url = format!("http://{}", cluster.admin(asked));
        let listed = run(&["members", "list", "--json", "--url", &url]).await;
        let listed: Value = serde_json::from_str(&listed.out).unwrap_or_default();
        let nodes = listed.as_array().into_iter().flatten();
        let mut known = nodes.filter(|listed| listed["id"] == node);
        if let Some(count) = known
            .next()
            .and_then(|node| node["shards_voted_in"].as_u64())
        {
            return count;
        }
    }
    0
}

async fn publish(cluster: &Cluster, node: NodeId, sent: &mut u64) {
    let mut source = publisher(cluster, node, "source", ProtocolVersion::V5).await;
    let more = payloads("m", *sent..*sent + MESSAGES);
    *sent += MESSAGES;
    publish_all(&mut source, Qos::ExactlyOnce, "kept", &more).await;
    source.disconnect().await;
}

#[tokio::test]
async fn changes_that_make_no_sense_are_refused_with_what_to_do() {
    let name = "changes_that_make_no_sense_are_refused_with_what_to_do";
    let mut cluster = Cluster::start(name, growing(3)).await;
    let url = format!("http://{}", cluster.admin(1));
    let refused = async |arguments: &[&str], words: &str| {
        let ran = run(&[&["members"], arguments, &["--url", &url]].concat()).await;
        assert_ne!(ran.code, 0, "{arguments:?}: {}", ran.out);
        assert!(ran.error.contains(words), "{arguments:?}: {}", ran.error);
    };
    refused(&["add", "4"], "expected ID@HOST:PORT").await;
    // Node 1 may have its lease from node 3 alone, and would then accept a move of node 2.
    wait_until("node 2 responds to node 1", IN_TIME, async || {
        cluster.metric(1, "holdfast_peer_up", ("peer", "2")).await > 0.5
    })
    .await;
    refused(
        &["add", "2@127.0.0.1:1"],
        "use a different id for the new node",
    )
    .await;
    let taken = cluster.peer(2).replacen("2@", "8@", 1);
    refused(&["add", &taken], "is the address of node 2").await;
    let again = ask(cluster.admin(1), &["members", "add", &cluster.peer(2)]).await;
    assert_eq!(again.trim(), "node 2 is a member");
    refused(
        &["add", "7@127.0.0.1:1", "8@127.0.0.1:1"],
        "is the address of node 7",
    )
    .await;
    refused(&["remove", "9"], "node 9 is not a member").await;
    refused(&["promote", "9"], "node 9 is not a member").await;
    // One that never comes can be taken back, also while a member is dead.
    ask(cluster.admin(1), &["members", "add", "9@127.0.0.1:1"]).await;
    ask(cluster.admin(2), &["members", "add", "9@127.0.0.1:1"]).await;
    wait_until("node 3 has applied the change", IN_TIME, async || {
        members(&cluster, 3).await.len() > 3
    })
    .await;
    assert_eq!(members(&cluster, 3).await[3], (9, "joins".to_owned()));
    cluster.kill(3);
    wait_until("node 3 is missed", IN_TIME, async || {
        let nodes = ask_json(cluster.admin(1), &["members", "list"]).await;
        nodes[2]["answers"] == false
    })
    .await;
    remove(&cluster, 1, &["9"]).await;
    refused(&["remove", "2"], "start the others first").await;
    let partial = run(&["members", "remove", "3", "8", "--url", &url]).await;
    assert!(
        partial.code != 0 && partial.error.contains("node 8"),
        "{}",
        partial.error
    );
    assert_eq!(partial.out.trim(), "node 3 is leaving");
    wait_until("node 3 has left", IN_TIME, async || {
        members(&cluster, 1).await.len() == 2
    })
    .await;
    // The node itself is asked, and does not hear of the end.
    add(&mut cluster, 1, &[4]).await;
    remove(&cluster, 4, &["4"]).await;
    let mut client = Client::connect_any(
        &[cluster.mqtt(2)],
        &ConnectOptions::persistent("c", ProtocolVersion::V5),
        cluster.history(),
    )
    .await;
    client.subscribe("t", Qos::AtLeastOnce).await;
}

#[tokio::test]
async fn two_operators_at_once_both_get_their_change() {
    let name = "two_operators_at_once_both_get_their_change";
    let mut cluster = Cluster::start(name, growing(3)).await;
    let add = async |asked, new| {
        ask(
            cluster.admin(asked),
            &["members", "add", &cluster.peer(new)],
        )
        .await
    };
    tokio::join!(add(1, 4), add(2, 5));
    cluster.restart(4);
    cluster.restart(5);
    cluster.wait_ready().await;
    let are_members = async |ids: &[u64]| {
        let wanted: Vec<_> = ids.iter().map(|id| (*id, "member".to_owned())).collect();
        let are = async || members(&cluster, 3).await == wanted;
        wait_until(&format!("the members are {ids:?}"), IN_TIME, are).await;
    };
    are_members(&[1, 2, 3, 4, 5]).await;
    tokio::join!(remove(&cluster, 3, &["1"]), remove(&cluster, 4, &["2"]));
    are_members(&[3, 4, 5]).await;
    publish(&cluster, 5, &mut 0).await;
}
