//! The periodic work of a shard's leader for shared subscriptions: it returns the jobs of members
//! whose grace has ended, advances the timers of jobs, and publishes dead letters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use codec::{ClientId, Message, Utf8};
use raft_store::model::command::Targets;
use raft_store::{
    Command, DEAD_LETTER_ORIGIN, DeadJob, GroupCommand, Machine, MemberWithLoans, Response, Shard,
    ShardId, group_queue_id,
};
use session::group::Death;

use super::grace::Grace;
use crate::base::ticks::{self, Rest};
use crate::cluster::Cluster;
use crate::cluster::proposal::propose_as_leader;
use crate::delivery::incarnation::LocalIncarnation;
use crate::delivery::outbox_targets;
use crate::jobs::Jobs;
use crate::metrics::causes::LossCause;
use crate::metrics::count;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after each scan of the replica, in proportion to the time that the scan took.
const REST: Rest = Rest {
    factor: 10,
    max: Duration::from_secs(1),
};
/// The most members that return jobs in one batch.
const RETURNS_MAX: usize = 256;
/// The most dead letters in one batch, and their size, which the last one may exceed.
const DEAD_LETTERS_MAX: usize = 256;
const DEAD_LETTER_BYTES_MAX: usize = 1 << 20;

/// What the leader keeps between two scans about a member that has jobs.
struct TrackedMember {
    grace: Grace,
    /// The member's state when it had no job to return. It is skipped until that state changes.
    finished: Option<MemberWithLoans>,
}

type TrackedMembers = BTreeMap<ClientId, TrackedMember>;

/// Runs the duties while this node leads the shard, until the node stops.
pub(crate) async fn run(jobs: Arc<Jobs>, shard: ShardId) {
    let Some(replica) = jobs.cluster.shards.shard(shard) else {
        return;
    };
    let mut tracked = TrackedMembers::new();
    loop {
        let started = Instant::now();
        let leading = if replica.is_leader() {
            jobs.cluster.serving()
        } else {
            None
        };
        let Some(local) = leading else {
            tracked.clear();
            ticks::pause(POLL_INTERVAL).await;
            continue;
        };
        let mut commands = return_commands(&jobs.cluster, replica, &mut tracked);
        commands.extend(dead_letter_commands(&jobs.cluster, &local, replica));
        if replica
            .with_machine(Machine::lending_deadline)
            .is_some_and(|at| at <= replica.leader_time())
        {
            // Any entry advances the shard's clock, which fires the timers that are due.
            commands.push(Command::Barrier);
        }
        let pause = REST.after(started.elapsed());
        let responses = propose_as_leader(&jobs.cluster, shard, &commands).await;
        for (response, command) in responses.iter().zip(&commands) {
            if *response == Response::Done && is_dead_letter(command) {
                count::groups::dead_letter();
                if has_no_recipient(command) {
                    count::dropped(LossCause::NoMember);
                }
            }
        }
        if responses.is_empty() || !commands.iter().any(is_dead_letter) {
            ticks::pause(pause.max(POLL_INTERVAL)).await;
        }
    }
}

/// Returns the commands for the members whose grace has ended. A job returns if another member is connected,
/// or if the member has resumed with the job. Otherwise the member
/// keeps its jobs, and gets them again under their packet IDs.
fn return_commands(
    cluster: &Cluster,
    replica: &Shard,
    tracked: &mut TrackedMembers,
) -> Vec<Command> {
    let Some(zero) = cluster.shards.shard(ShardId::ZERO) else {
        return Vec::new();
    };
    let (mut known, now, mut commands) = (std::mem::take(tracked), Instant::now(), Vec::new());
    for member in replica.with_machine(Machine::hosted_members_with_loans) {
        let MemberWithLoans {
            client_id, epoch, ..
        } = member.clone();
        let before = known.remove(&client_id);
        let grace = Grace::after(before.as_ref().map(|it| it.grace), &member, now);
        let mut is_finished = before.is_some_and(|it| it.finished.as_ref() == Some(&member));
        if !is_finished
            && grace.has_ended(cluster.config.mqtt.shared_grace, now)
            && commands.len() < RETURNS_MAX
        {
            let groups = replica.with_machine(|it| it.returnable_groups(&client_id));
            is_finished = groups.is_empty();
            for group in groups {
                // A group may end with its jobs once the member that has left it returns them.
                let is_subscribed = replica
                    .with_machine(|it| it.granted(&client_id, &group))
                    .is_some();
                let should_return = (is_subscribed && grace.was_resumed(&member))
                    || zero.with_machine(|it| it.has_other_member(&group, &client_id));
                if should_return {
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
        let finished = is_finished.then_some(member);
        tracked.insert(client_id, TrackedMember { grace, finished });
    }
    commands
}

fn is_dead_letter(command: &Command) -> bool {
    matches!(command, Command::Group(it) if matches!(**it, GroupCommand::DeadLetter { .. }))
}

fn has_no_recipient(dead_letter: &Command) -> bool {
    let Command::Group(command) = dead_letter else {
        return false;
    };
    matches!(&**command, GroupCommand::DeadLetter { targets, .. } if *targets == Targets::default())
}

fn dead_letter_commands(
    cluster: &Cluster,
    local: &LocalIncarnation,
    replica: &Shard,
) -> Vec<Command> {
    let (mut commands, mut bytes) = (Vec::new(), 0_usize);
    for dead in replica.with_machine(|it| it.dead_jobs(DEAD_LETTERS_MAX)) {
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
        bytes = bytes
            .saturating_add(message.memory_bytes())
            .saturating_add(outbox_targets::shared_bytes(&targets));
        commands.push(
            GroupCommand::DeadLetter {
                group: dead.group,
                position: dead.position,
                message,
                targets,
            }
            .into(),
        );
        if bytes >= DEAD_LETTER_BYTES_MAX {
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
