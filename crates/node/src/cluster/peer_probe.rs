//! Looks for peers that do not respond to heartbeats: finds those that have moved, compares their
//! history with this node's, admits those with an emptied disk, and logs the others. Also ends a node
//! that another process is already.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use metrics::counter;
use raft_store::storage::history::Provenance;
use raft_store::transport::identify::{Answer, objection};
use raft_store::transport::local_history::Relation;
use raft_store::{Command, Inquiry, Introduction, NodeId, ReplicaId, ShardId};
use tokio::time::sleep;

use super::Reminder;
use crate::base::ticks;
use crate::cluster::broker::Broker;
use crate::cluster::join;
use crate::cluster::leader_duties::propose_as_leader;
use crate::cluster::upgrade::{WITH_CLUSTER_ID, WITH_LATER_LOGS};
use crate::metrics::MEMBER_REPLACEMENTS_TOTAL;

/// How often peers are looked for that do not answer this node.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The pause after each look; it bounds their rate while hints keep coming.
const PAUSE: Duration = Duration::from_millis(100);
/// A peer that is restarted is found again within this time, and not worth a word.
const PATIENCE: Duration = Duration::from_secs(5);

/// A peer that is looked for.
struct Sought {
    peer: NodeId,
    missing_since: Option<Instant>,
    reminder: Reminder,
}

/// Looks at this node's own address until somebody answers there. That must be this process:
/// another one has the same id, so that one of the two runs on a copy of the other's data folder.
pub(crate) async fn look_for_twin(broker: Arc<Broker>) {
    let (dialer, history) = (broker.shards.dialer(), broker.shards.history());
    let answer = loop {
        let address = broker.address_of(broker.node).unwrap_or_default();
        match Inquiry::new(dialer, &address).ask(history).await {
            who @ Ok(_) => break Answer { address, who },
            // A node of the first release says as little as nobody.
            Err(_) => sleep(LOOK_EVERY).await,
        }
    };
    let own = broker.shards.introduction(broker.node);
    let is_twin = |who: &Introduction| {
        who.node == own.node && who.replica == own.replica && is_related(&broker, who)
    };
    if answer.who.as_ref().is_ok_and(is_twin)
        && let Some(reason) = objection(&own, None, &[answer], None, join::date)
    {
        // Only this task sets it.
        broker.must_end.set(reason).ok();
    }
}

/// Whether a node may be of this cluster. A reused address can lead to another one.
fn is_related(broker: &Broker, who: &Introduction) -> bool {
    let ids = [
        &broker.shards.history().provenance(),
        &who.history.provenance,
    ]
    .map(|of| of.history().map(|history| history.id));
    !matches!(ids, [Some(own), Some(other)] if own != other)
}

/// Looks for a member, or for a node in `cluster.peers`, until the task is aborted.
pub(crate) async fn run(broker: Arc<Broker>, peer: NodeId) {
    let mut sought = Sought {
        peer,
        missing_since: None,
        reminder: Reminder::default(),
    };
    let mut tick = ticks::every(LOOK_EVERY);
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            () = broker.shards.dialer().hinted(peer) => {}
        }
        match problem(&broker, peer).await {
            Some(problem) => sought.is_missing(&broker, &problem),
            None => sought.is_found(&broker),
        }
        sleep(PAUSE).await;
    }
}

/// Whether heartbeats show that the peer is where it should be, and of this history.
fn is_well(broker: &Broker, peer: NodeId) -> bool {
    broker.answers(peer)
        && broker.lease.is_held()
        && !broker.reachability.is_failing(peer)
        && !broker.shards.history().refuses(peer)
        && broker.histories.observations().foreign(peer).is_none()
}

/// What is wrong with a member, as the rest of a sentence about it.
async fn problem(broker: &Broker, peer: NodeId) -> Option<String> {
    let is_member = broker.is_member(peer);
    if is_member && is_well(broker, peer) {
        broker.histories.observations().note_member(peer);
        return None;
    }
    let own = broker.shards.introduction(broker.node);
    // Only a single voter can be in the wrong without its members telling it.
    if !is_member && own.history.voters.len() > 1 {
        broker.histories.observations().forget(peer);
        return None;
    }
    let (dialer, history) = (broker.shards.dialer(), broker.shards.history());
    let answer = dialer
        .identify(peer, Some(broker.shards.replica_of(peer)), history)
        .await;
    let relation = observe(broker, &own, peer, &answer);
    if !is_member {
        return None;
    }
    let is_outdated = |who: &Introduction| who.batch_format < WITH_CLUSTER_ID;
    if own.history.provenance.history().is_some()
        && relation.is_some()
        && answer.who.as_ref().is_ok_and(is_outdated)
    {
        return Some("runs a release without cluster ids: upgrade its binary".to_owned());
    }
    if let (Ok(who), Some(Relation::Empty | Relation::Same)) = (&answer.who, relation) {
        let directory = match who.history.provenance {
            Provenance::Pending(directory) => Some(directory),
            Provenance::Unknown | Provenance::Known(_) => None,
        };
        broker
            .reports
            .note_format(peer, who.batch_format, directory);
        if who.joins {
            admit(broker, who.replica).await;
        }
    }
    let problem = answer.problem(&own, peer);
    if problem.is_some() && is_elsewhere(broker, peer, &own).await {
        return None;
    }
    problem.or_else(|| {
        let who = answer.who.ok()?;
        let is_idle = !who.idle.is_empty();
        is_idle.then(|| format!("takes no part: {}", who.idle))
    })
}

/// Records which history the peer has, and whether its cluster has replaced this node's log. `None`:
/// the peer did not respond.
fn observe(broker: &Broker, own: &Introduction, peer: NodeId, answer: &Answer) -> Option<Relation> {
    let Some(who) = answer.who.as_ref().ok().filter(|who| who.node == peer) else {
        broker.histories.observations().note_silent(peer);
        return None;
    };
    let relation = broker.shards.history().relation(&own.history.voters, who);
    broker
        .histories
        .observations()
        .note(peer, relation, &who.history, &who.members);
    let is_foreign = matches!(relation, Relation::OtherCluster | Relation::Diverged);
    broker.shards.dialer().set_diverged(peer, is_foreign);
    // A peer that lags names an earlier log of this node.
    let (known, since) = broker.shards.known_log(broker.node);
    let is_news = own.replica.is_first() || (known == own.replica && who.yours_since > since);
    if relation == Relation::Same
        && is_news
        && let Some(reason) = objection(own, None, std::slice::from_ref(answer), None, join::date)
    {
        broker.histories.replaced.get_or_init(|| reason);
    }
    Some(relation)
}

/// Whether the peer answers where `cluster.peers` has it: then it is looked for there from now on.
async fn is_elsewhere(broker: &Broker, peer: NodeId, own: &Introduction) -> bool {
    let configured = broker
        .config
        .cluster
        .peers
        .iter()
        .find(|listed| listed.id == peer.0);
    let addresses = broker
        .address_of(peer)
        .zip(configured.map(|listed| listed.address.to_string()));
    let Some((listed, address)) = addresses.filter(|(listed, address)| listed != address) else {
        return false;
    };
    let (dialer, history) = (broker.shards.dialer(), broker.shards.history());
    // Not a process that the peer's move has left behind.
    let is_peer = |who: Introduction| match history.relation(&own.history.voters, &who) {
        Relation::Empty => who.node == peer,
        Relation::Same => who.node == peer && broker.shards.is_current(who.replica),
        Relation::OtherCluster | Relation::Diverged => false,
    };
    if !Inquiry::new(dialer, &address)
        .ask(history)
        .await
        .is_ok_and(is_peer)
    {
        return false;
    }
    tracing::warn!(%peer, listed, address, "the peer has moved: it answers where cluster.peers has it");
    dialer.found_at(peer, listed, address);
    broker.dispatch.set_members(broker.members());
    true
}

impl Sought {
    fn is_missing(&mut self, broker: &Broker, problem: &str) {
        let since = *self.missing_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= PATIENCE && self.reminder.is_due() {
            tracing::warn!(
                peer = %self.peer,
                address = broker.address_of(self.peer),
                for_s = since.elapsed().as_secs(),
                "node {} {problem}",
                self.peer
            );
        }
    }

    fn is_found(&mut self, broker: &Broker) {
        if self.reminder.was_due() {
            tracing::info!(peer = %self.peer, address = broker.address_of(self.peer), "the peer is there again");
        }
        self.missing_since = None;
        self.reminder = Reminder::default();
    }
}

/// As the leader of shard 0: lets a node's new log take the place of the one that it lost. The
/// shards' leaders fill it from then on.
async fn admit(broker: &Broker, replica: ReplicaId) {
    let node = replica.node();
    let zero = broker.shards.shard(ShardId::ZERO);
    let Some(zero) = zero.filter(|zero| zero.is_leader()) else {
        return;
    };
    let (version, instead_of) =
        zero.with_machine(|machine| (machine.cluster_version(), machine.replica_of(node)));
    if version < WITH_LATER_LOGS {
        broker.upgrade.need(WITH_LATER_LOGS);
        return;
    }
    if instead_of == replica {
        return;
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let command = Command::Admit {
        instead_of,
        replica,
        unix_s: now.map_or(0, |now| now.as_secs()),
    };
    propose_as_leader(broker, ShardId::ZERO, &[command]).await;
    if broker.shards.replica_of(node) == replica {
        counter!(MEMBER_REPLACEMENTS_TOTAL).increment(1);
        tracing::warn!(
            "node {node} has an empty disk: its new log takes the place of the lost one, and gets the data from the \
             others"
        );
    }
}
