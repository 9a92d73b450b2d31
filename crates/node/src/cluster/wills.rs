//! Wills: the leader of a session's shard publishes them when they are due (DESIGN section 6).
//!
//! `PublishWill` consumes a will and hands its message on in one step, so it is published once,
//! whichever leaders try. What comes before it may be repeated: a retained will is stored first,
//! and stored again if the leader dies in between.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use codec::{Message, Qos, TopicFilter, TopicName};
use raft_store::{
    Command, DueWill, Epoch, Incarnation, NodeId, OutboxTarget, Response, ShardId, model::command,
};
use tokio::time::{sleep, timeout_at};

use crate::base::ticks;
use crate::cluster::broker::Broker;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::shared_choice::{Place, SharedRoute};
use crate::metrics::causes::LossCause;
use crate::metrics::count;
use crate::metrics::count::losses::{self, Direction, Loss};
use router::covers;

/// How often a leader looks for wills whose delay is over. Those that are due without one it sees
/// at once.
const PERIOD: Duration = Duration::from_millis(100);
/// Wills published by one batch at most.
const BATCH_MAX: usize = 256;

/// Publishes the wills of one shard when this node leads it, for ever.
pub(crate) async fn publish_due(broker: Arc<Broker>, shard: ShardId) {
    let Some(replica) = broker.shards.shard(shard) else {
        return;
    };
    let mut changes = replica.wills_watch();
    loop {
        changes.mark_unchanged();
        // A full batch: there may be more.
        if !publish_batch(&broker, shard).await {
            drop(timeout_at(ticks::next(PERIOD), changes.changed()).await);
        }
    }
}

/// One batch. True: it was full, and all of it was written.
async fn publish_batch(broker: &Broker, shard: ShardId) -> bool {
    let Some(replica) = broker.shards.shard(shard) else {
        return false;
    };
    if !replica.is_leader() || broker.serving().is_none() {
        return false;
    }
    let now = replica.leader_time();
    let (due, is_late) = replica.with_machine(|machine| {
        let due = machine.due_wills(machine.time(), BATCH_MAX);
        let is_late = due.is_empty() && !machine.due_wills(now, 1).is_empty();
        (due, is_late)
    });
    if is_late {
        // The log decides: a CONNECT that is under way may still cancel it. Then nothing must be
        // stored.
        let told = broker.propose_idempotent(shard, &[Command::Barrier]).await;
        return told.is_ok();
    }
    if due.is_empty() {
        return false;
    }
    let is_full = due.len() == BATCH_MAX;
    let stored = store_retained(broker, &due).await;
    // Matched under the lease: what a subscriber was told to get is in the table (G5).
    let Some(local) = broker.serving() else {
        return false;
    };
    let commands: Vec<Command> = due
        .iter()
        .filter_map(|will| {
            let retained_version = if is_stored(broker, will) {
                *stored.get(&will.epoch)?
            } else {
                None
            };
            Some(publish_will(&local, will, retained_version))
        })
        .collect();
    match broker.propose_idempotent(shard, &commands).await {
        Ok(_) => is_full && commands.len() == due.len(),
        Err(error) => {
            tracing::debug!(%shard, %error, "wills not published, trying again");
            sleep(PERIOD).await;
            false
        }
    }
}

fn is_stored(broker: &Broker, will: &DueWill) -> bool {
    will.message.retain && broker.config.mqtt.retain_available
}

/// Stores the retained ones, each in the shard of its topic. Those that are missing in the result
/// are to be tried again; `None`: a bound was reached, the will is published without being stored.
async fn store_retained(broker: &Broker, due: &[DueWill]) -> BTreeMap<Epoch, Option<u64>> {
    let mut by_shard: BTreeMap<ShardId, Vec<&DueWill>> = BTreeMap::new();
    for will in due.iter().filter(|will| is_stored(broker, will)) {
        let shard = broker.shard_of_topic(&will.message.topic);
        by_shard.entry(shard).or_default().push(will);
    }
    let mut stored = BTreeMap::new();
    for (shard, wills) in by_shard {
        let commands: Vec<Command> = wills
            .iter()
            .map(|will| {
                Command::SetRetained(command::SetRetained {
                    client_id: will.client_id.clone(),
                    epoch: None,
                    message: broker.to_retain(&will.message),
                    limits: broker.retained_limits(),
                })
            })
            .collect();
        let answers = match broker.propose_idempotent(shard, &commands).await {
            Ok(answers) => answers,
            Err(error) => {
                tracing::debug!(%shard, %error, "retained wills not stored, trying again");
                continue;
            }
        };
        for (will, answer) in wills.iter().zip(answers.iter()) {
            if let Response::RetainedSet { version } = answer {
                stored.insert(will.epoch, Some(*version));
            } else {
                count::dropped(LossCause::RetainedFull);
                let loss = Loss {
                    client_id: will.client_id.as_str(),
                    // Nobody is connected in whose name it is.
                    user: None,
                    topic: will.message.topic.as_str(),
                    reason: LossCause::RetainedFull,
                    direction: Direction::FromClient,
                };
                losses::note(&loss, true);
                stored.insert(will.epoch, None);
            }
        }
    }
    stored
}

/// Consumes the will and hands it to everybody who matches now.
fn publish_will(
    local: &LocalIncarnation,
    will: &DueWill,
    retained_version: Option<u64>,
) -> Command {
    let qos = will.message.qos;
    let routes = local.routes.route(&will.client_id, &will.message);
    Command::PublishWill(command::PublishWill {
        epoch: will.epoch,
        retained_version,
        targets: command::Targets {
            shards: routes.shards,
            nodes: incarnations(local, &routes.nodes),
            shared: shared_targets(local, routes.shared, qos),
        },
    })
}

/// The incarnations of nodes that live messages reach.
pub(crate) fn incarnations(
    local: &LocalIncarnation,
    nodes: &[NodeId],
) -> Vec<(NodeId, Incarnation)> {
    nodes
        .iter()
        .filter_map(|node| Some((*node, local.incarnation_of(*node)?)))
        .collect()
}

/// The outbox lanes for the groups of shared subscriptions.
pub(crate) fn shared_targets(
    local: &LocalIncarnation,
    routes: Vec<SharedRoute>,
    qos: Qos,
) -> Vec<(TopicFilter, OutboxTarget)> {
    routes
        .into_iter()
        .filter_map(|SharedRoute { filter, place }| {
            let target = outbox_target(local, &filter, qos, place?);
            Some((TopicFilter::clone(&filter), target))
        })
        .collect()
}

/// The outbox lane of a place. A node that has no incarnation at the moment has no members either:
/// the next place is asked, and if there is none, the shard's leader places the item later.
fn outbox_target(
    local: &LocalIncarnation,
    filter: &TopicFilter,
    qos: Qos,
    place: Place,
) -> OutboxTarget {
    let mut tried = Vec::new();
    let mut next = Some(place);
    while let Some(place) = next {
        match place {
            Place::Shard(shard) => return OutboxTarget::Shard(shard),
            Place::Node(node) => {
                if let Some(incarnation) = local.incarnation_of(node) {
                    return OutboxTarget::Node(node, incarnation);
                }
            }
        }
        tried.push(place);
        next = local.routes.shared_place(filter, qos, &tried, None);
    }
    OutboxTarget::Unplaced
}

/// Where an item of an outbox goes that has no place; `None`: the group has no member.
pub(crate) fn place_of_item(
    local: &LocalIncarnation,
    filter: &TopicFilter,
    qos: Qos,
) -> Option<OutboxTarget> {
    let place = local.routes.shared_place(filter, qos, &[], None)?;
    Some(outbox_target(local, filter, qos, place))
}

impl Broker {
    /// The shard that keeps the retained message of a topic.
    pub(crate) fn shard_of_topic(&self, topic: &TopicName) -> ShardId {
        ShardId::of_topic(topic.as_str(), self.shards.count())
    }

    /// A retained message as it is stored: with the end that `limits.retained_expiry` gives its topic.
    pub(crate) fn to_retain(&self, message: &Message) -> Message {
        let mut stored = message.clone();
        let limits = self.limits();
        let mut rules = limits.retained_expiry.iter();
        if let Some(rule) = rules.find(|rule| covers(rule.filter.as_str(), message.topic.as_str()))
        {
            let interval = &mut stored.properties.message_expiry_interval;
            *interval = Some(interval.unwrap_or(u32::MAX).min(rule.seconds));
        }
        stored
    }

    /// This node's bounds of the retained messages of one shard: an equal part of the cluster's.
    pub(crate) fn retained_limits(&self) -> raft_store::RetainedLimits {
        let shards = u64::from(self.shards.count().max(1));
        let limits = self.limits();
        raft_store::RetainedLimits {
            messages_max: limits.retained_max.div_ceil(shards),
            bytes_max: limits.retained_max_bytes.div_ceil(shards),
        }
    }
}
