//! What the leader of a shard does for the queues of groups by its own clock: it returns the jobs of members
//! whose grace has ended, advances the timers of jobs, and publishes dead letters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use codec::{ClientId, Message, Utf8};
use raft_store::model::command::Targets;
use raft_store::{
    Command, DEAD_LETTER_ORIGIN, DeadJob, Feature, GroupCommand, Machine, MemberWithLoans,
    Response, Shard, ShardId, group_queue_id,
};
use session::group::Death;

use super::grace::Grace;
use crate::base::ticks::{self, Rest};
use crate::cluster::Cluster;
use crate::cluster::proposal::propose_as_leader;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::outbox_targets;
use crate::jobs::Jobs;
use crate::metrics::count;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause that follows the reading of the replica.
const REST: Rest = Rest {
    factor: 10,
    max: Duration::from_secs(1),
};
/// The most members that return jobs in one batch.
const RETURNS_MAX: usize = 256;
/// The most dead letters in one batch, and their size, which one may exceed.
const LETTERS_MAX: usize = 256;
const LETTER_BYTES_MAX: usize = 1 << 20;

/// The grace of each member with jobs, and the member's state when it was last found to have none to return.
type Graces = BTreeMap<ClientId, (Grace, Option<MemberWithLoans>)>;

/// Runs the duties while this node leads the shard, until the node stops.
pub(crate) async fn run(jobs: Arc<Jobs>, shard: ShardId) {
    let Some(replica) = jobs.cluster.shards.shard(shard) else {
        return;
    };
    let mut graces = Graces::new();
    loop {
        if shard == ShardId::ZERO
            && replica.with_machine(|it| {
                it.has(Feature::JobRules) && it.is_lending() && it.awaited().next().is_none()
            })
        {
            jobs.cluster.dispatch.routes.address_groups_together();
        }
        let began = Instant::now();
        let Some(local) = jobs.cluster.serving().filter(|_| replica.is_leader()) else {
            graces.clear();
            ticks::pause(POLL_INTERVAL).await;
            continue;
        };
        let mut commands = returns(&jobs.cluster, replica, &mut graces);
        commands.extend(dead_letter_commands(&jobs.cluster, &local, replica));
        if replica
            .with_machine(Machine::lending_deadline)
            .is_some_and(|at| at <= replica.leader_time())
        {
            commands.push(Command::Barrier);
        }
        let pause = REST.after(began.elapsed());
        let responses = propose_as_leader(&jobs.cluster, shard, &commands).await;
        for (response, command) in responses.iter().zip(&commands) {
            if *response == Response::Done && is_burial(command) {
                count::groups::dead_letter();
            }
        }
        if responses.is_empty() || !commands.iter().any(is_burial) {
            ticks::pause(pause.max(POLL_INTERVAL)).await;
        }
    }
}

/// Returns the commands for the members whose grace has ended. A job returns if another member is connected,
/// or if the job keeps failing and can become a dead letter. Otherwise the member keeps its jobs, and gets
/// them again under their packet IDs.
fn returns(cluster: &Cluster, replica: &Shard, graces: &mut Graces) -> Vec<Command> {
    let Some(zero) = cluster.shards.shard(ShardId::ZERO) else {
        return Vec::new();
    };
    let (mut known, now, mut commands) = (std::mem::take(graces), Instant::now(), Vec::new());
    for debtor in replica.with_machine(Machine::hosted_members_with_loans) {
        let MemberWithLoans {
            client_id, epoch, ..
        } = debtor.clone();
        let (before, finished) = known.remove(&client_id).unzip();
        let grace = Grace::after(before, &debtor, now);
        let mut is_finished = finished.flatten().as_ref() == Some(&debtor);
        if !is_finished
            && grace.has_ended(cluster.config.mqtt.shared_grace, now)
            && commands.len() < RETURNS_MAX
        {
            let groups = replica.with_machine(|it| it.returnable_groups(&client_id));
            is_finished = groups.is_empty();
            for group in groups {
                let has_use = zero.with_machine(|it| {
                    it.has_other_member(&group, &client_id)
                        || (grace.was_resumed(&debtor) && it.has_dead_letter_topic(&group))
                });
                if has_use {
                    commands.push(
                        GroupCommand::Return {
                            client_id: client_id.clone(),
                            epoch,
                            group,
                        }
                        .into(),
                    );
                }
            }
        }
        graces.insert(client_id, (grace, is_finished.then_some(debtor)));
    }
    commands
}

fn is_burial(command: &Command) -> bool {
    matches!(command, Command::Group(it) if matches!(**it, GroupCommand::DeadLetter { .. }))
}

fn dead_letter_commands(
    cluster: &Cluster,
    local: &LocalIncarnation,
    replica: &Shard,
) -> Vec<Command> {
    let (mut commands, mut bytes) = (Vec::new(), 0_usize);
    for dead in replica.with_machine(|it| it.dead_jobs(LETTERS_MAX)) {
        let Some((stored, publisher)) = replica.message(dead.body).zip(group_queue_id(&dead.group))
        else {
            continue;
        };
        let mut message = dead_letter(&stored.message, &dead);
        cluster.stamp(&mut message, &publisher, || None);
        let routes = local.routes.route(&publisher, &message);
        let targets = Targets {
            shards: routes.shards,
            nodes: outbox_targets::incarnations(local, &routes.nodes),
            shared: outbox_targets::shared_targets(local, routes.shared, message.qos),
        };
        bytes = bytes.saturating_add(message.memory_bytes());
        commands.push(
            GroupCommand::DeadLetter {
                group: dead.group,
                position: dead.position,
                message,
                targets,
            }
            .into(),
        );
        if bytes >= LETTER_BYTES_MAX {
            break;
        }
    }
    commands
}

/// Returns a job on its dead-letter topic, with its origin and the reason. It does not expire.
fn dead_letter(job: &Message, dead: &DeadJob) -> Message {
    let mut letter = Message {
        topic: dead.topic.clone(),
        retain: false,
        ..job.clone()
    };
    let reason = match dead.death {
        Death::Failures => "max_deliveries",
        Death::Declined => "declined",
    };
    let added = [
        (DEAD_LETTER_ORIGIN, job.topic.as_str()),
        ("holdfast-group", dead.group.as_str()),
        ("holdfast-reason", reason),
    ];
    let added = added
        .into_iter()
        .filter_map(|(name, value)| Utf8::try_from(name).ok().zip(Utf8::try_from(value).ok()));
    letter.properties.user_properties.extend(added);
    letter.properties.message_expiry_interval = None;
    letter
}
