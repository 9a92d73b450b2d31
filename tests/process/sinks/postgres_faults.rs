//! Rows equal the acknowledged messages, whatever fails around a commit.

use std::time::{Duration, Instant};

use codec::Qos;
use testkit::postgres::Postgres;
use testkit::proxy::{Link, Mode, Proxy, Way};
use testkit::{Cluster, ConnectOptions, NodeId, Random, Sender, SenderOptions, scale, wait_until};

use super::{
    IN_TIME, V5, publish, wait_for_error, wait_for_rows, wait_for_status, wait_until_written,
    with_sink, written,
};
use crate::harness::operator::insist;
use crate::harness::scene::{payloads, publisher};

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillOwner,
    /// Until another node has taken over, and has written what the owner is about to.
    PauseOwner,
    CrashDatabase,
    CutConnection,
}

const FAULTS: [Fault; 4] = [
    Fault::KillOwner,
    Fault::PauseOwner,
    Fault::CrashDatabase,
    Fault::CutConnection,
];

async fn owner(cluster: &Cluster) -> NodeId {
    let status = wait_for_status(cluster, "a node writes", |it| it["state"] == "connected").await;
    status["node"].as_u64().unwrap().try_into().unwrap()
}

async fn start_sender(cluster: &Cluster, node: NodeId) -> Sender {
    let options = SenderOptions {
        connect: ConnectOptions::persistent(format!("device-{node}"), V5),
        addresses: cluster.mqtt_from(node),
        topic: format!("sensors/{node}"),
        qos: Qos::ExactlyOnce,
        in_flight_max: 10,
        interval: Duration::from_millis(10),
        count: None,
    };
    Sender::start(options, cluster.history()).await
}

/// Causes a fault after the broker has acknowledged this many messages, and ends it.
async fn inject(
    fault: Fault,
    acknowledged: u64,
    owner: NodeId,
    cluster: &mut Cluster,
    database: &mut Postgres,
    link: &Link,
) {
    match fault {
        Fault::KillOwner => drop(cluster.kill(owner)),
        Fault::PauseOwner => cluster.suspend(owner).await,
        Fault::CrashDatabase => database.crash().await,
        Fault::CutConnection => link.cut(),
    }
    link.heal();
    match fault {
        Fault::KillOwner => cluster.restart(owner),
        Fault::PauseOwner => {
            wait_for_rows(database, "mqtt_messages", acknowledged).await;
            cluster.wake(owner);
        }
        Fault::CrashDatabase => database.start().await,
        Fault::CutConnection => {}
    }
}

#[tokio::test]
async fn each_message_becomes_one_row_in_order_while_owners_and_the_database_fail() {
    let name = "each_message_becomes_one_row_in_order_while_owners_and_the_database_fail";
    let (mut database, link) = (Postgres::with_database().await, Link::default());
    let proxy = Proxy::start(database.address(), &link);
    let mut cluster = Cluster::start(
        name,
        with_sink(3, &database.sink(proxy.address(), "sensors/#")),
    )
    .await;
    let senders = [
        start_sender(&cluster, 1).await,
        start_sender(&cluster, 2).await,
    ];
    let (mut random, started) = (Random::from_environment(), Instant::now());
    for (round, fault) in FAULTS.iter().cycle().enumerate() {
        if round >= 2 * FAULTS.len() && started.elapsed() > Duration::from_secs(20) * scale() {
            break;
        }
        let owner = owner(&cluster).await;
        // Either the statement does not arrive, or the response to its commit.
        link.set(
            *random.choose(&[Way::There, Way::Back, Way::Back]),
            Mode::Stall,
        );
        senders[0]
            .wait_acknowledged(senders[0].log().acknowledged.len() + 10, IN_TIME)
            .await;
        cluster.history().note(format!("{fault:?}"));
        let acknowledged = senders
            .iter()
            .map(|it| it.log().acknowledged.len() as u64)
            .sum();
        inject(
            *fault,
            acknowledged,
            owner,
            &mut cluster,
            &mut database,
            &link,
        )
        .await;
        cluster.wait_ready().await;
        wait_for_rows(
            &database,
            "mqtt_messages",
            database.count("mqtt_messages").await + 1,
        )
        .await;
    }
    let mut sent = Vec::new();
    for sender in senders {
        sent.push((sender.name().to_owned(), sender.finish().await.begun));
    }
    wait_for_rows(
        &database,
        "mqtt_messages",
        sent.iter().map(|(_, count)| count).sum(),
    )
    .await;
    wait_until_written(&cluster).await;
    let rows = written(&database).await;
    for (device, count) in sent {
        let of_device = Vec::from_iter(rows.iter().filter(|it| it.starts_with(&device)).cloned());
        assert_eq!(
            of_device,
            payloads(&device, 0..count),
            "seed {}",
            random.seed()
        );
    }
}

/// Publishes `count` messages, and waits until they are the newest rows.
async fn expect_written(cluster: &Cluster, database: &Postgres, prefix: &str, count: u64) {
    let sent = payloads(prefix, 0..count);
    publish(cluster, &sent).await;
    wait_until_written(cluster).await;
    let rows = written(database).await;
    assert!(rows.ends_with(&sent), "{prefix}: {rows:?}");
}

#[tokio::test]
async fn no_new_message_is_skipped_after_a_deleted_queue_or_two_restores() {
    let name = "no_new_message_is_skipped_after_a_deleted_queue_or_two_restores";
    let database = Postgres::with_database().await;
    let options = || with_sink(1, &database.sink(database.address(), "sensors/#"));
    let (cluster, backup) = (
        Cluster::start(name, options()).await,
        database.path("backup.tar.zst"),
    );
    expect_written(&cluster, &database, "first", 20).await;
    insist(&cluster, 1, "sessions kick $sink/db --purge").await;
    expect_written(&cluster, &database, "deleted", 10).await;
    insist(&cluster, 1, &format!("backup create {}", backup.display())).await;
    expect_written(&cluster, &database, "later", 30).await;
    drop(cluster);
    for prefix in ["restored", "again"] {
        let cluster = Cluster::restored(name, options(), &backup).await;
        expect_written(&cluster, &database, prefix, 5).await;
        assert!(wait_until_written(&cluster).await["lost_rows"].is_null());
    }
    assert_eq!(database.count("mqtt_messages").await, 70);
}

#[tokio::test]
async fn no_new_message_is_skipped_after_the_data_directory_is_put_back() {
    let name = "no_new_message_is_skipped_after_the_data_directory_is_put_back";
    let mut database = Postgres::with_database().await;
    let mut cluster = Cluster::start(
        name,
        with_sink(1, &database.sink(database.address(), "sensors/#")),
    )
    .await;
    expect_written(&cluster, &database, "first", 5).await;
    cluster.terminate_and_wait(1).await;
    let copies = [cluster.copy_disk(1), cluster.copy_disk(1)];
    cluster.restart_all().await;
    expect_written(&cluster, &database, "later", 10).await;
    // The queue is behind its checkpoint, or has passed it, when the database returns.
    for (copy, count) in copies.into_iter().zip([3, 30]) {
        cluster.kill(1);
        cluster.mount(1, copy);
        database.crash().await;
        cluster.restart_all().await;
        let sent = payloads("reverted", 0..count);
        publish(&cluster, &sent).await;
        database.start().await;
        wait_until_written(&cluster).await;
        assert!(written(&database).await.ends_with(&sent), "{count}");
    }
}

#[tokio::test]
async fn a_row_that_the_encoding_cannot_hold_is_rejected_once_if_the_response_is_lost() {
    let name = "a_row_that_the_encoding_cannot_hold_is_rejected_once_if_the_response_is_lost";
    let database = Postgres::with_database().await;
    database.query_in("postgres", "DROP DATABASE iot").await;
    let create = "CREATE DATABASE iot OWNER holdfast ENCODING 'LATIN1' TEMPLATE template0";
    database.query_in("postgres", create).await;
    let sink = database.sink(database.address(), "sensors/#") + "timeout = \"1s\"";
    let mut cluster = Cluster::start(name, with_sink(1, &sink)).await;
    wait_until_written(&cluster).await;
    // The statement commits after its node has gone.
    let slow = "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        PERFORM pg_sleep(0.9); RETURN NEW; END $$;
        CREATE TRIGGER slow BEFORE INSERT ON mqtt_messages_rejects FOR EACH ROW EXECUTE FUNCTION slow()";
    database.query(slow).await;
    let mut source = publisher(&cluster, 1, "source", V5).await;
    source.publish_qos1(1, "sensors/€", "m").await;
    wait_until("the row is being rejected", IN_TIME, async || {
        database
            .count("pg_stat_activity WHERE wait_event = 'PgSleep'")
            .await
            + database.count("mqtt_messages_rejects").await
            > 0
    })
    .await;
    cluster.kill(1);
    wait_for_rows(&database, "mqtt_messages_rejects", 1).await;
    cluster.restart_all().await;
    wait_until_written(&cluster).await;
    assert_eq!(database.count("mqtt_messages_rejects").await, 1);
    assert_eq!(database.count("mqtt_messages_checkpoints").await, 1);
}

#[tokio::test]
async fn batches_grow_again_after_one_row_has_timed_out() {
    let name = "batches_grow_again_after_one_row_has_timed_out";
    let (database, link) = (Postgres::with_database().await, Link::default());
    let proxy = Proxy::start(database.address(), &link);
    let sink = database.sink(proxy.address(), "sensors/#") + "timeout = \"1s\"";
    let cluster = Cluster::start(name, with_sink(1, &sink)).await;
    wait_until_written(&cluster).await;
    link.set(Way::There, Mode::Stall);
    publish(&cluster, &payloads("first", 0..1)).await;
    wait_for_error(&cluster, "no response within").await;
    publish(&cluster, &payloads("m", 0..1_000)).await;
    link.heal();
    wait_until_written(&cluster).await;
    assert_eq!(database.count("mqtt_messages").await, 1_001);
    let commits = "(SELECT DISTINCT xmin::text FROM mqtt_messages) AS commits";
    assert!(database.count(commits).await < 100);
}
