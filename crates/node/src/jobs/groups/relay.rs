//! Passes loans from shard 0 to the sessions of another shard, and their reports back. The leader of that
//! shard does both, from its own replicas, and both are idempotent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_store::{GroupCommand, LoanBody, Machine, Response, SentLoan, Shard, ShardId};
use tokio::time::{sleep, timeout_at};

use crate::base::ticks;
use crate::cluster::proposal::propose_as_leader;
use crate::cluster::{Cluster, migration};

/// The most loans or reports in a batch.
const BATCH_MAX: usize = 512;
/// The size of the messages in a batch, and separately of its names, which one loan may exceed.
const BYTES_MAX: usize = 1 << 20;
/// Delay before a failed batch is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Interval at which an idle task notices a change of the leader, and taken reports are deleted.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until a counter of a replica differs from `known`, or for the idle interval.
async fn wait_for_change(
    cluster: &Cluster,
    replica: &Shard,
    counter: fn(&Machine) -> u64,
    known: u64,
) {
    let routes = &cluster.dispatch.routes;
    let changed = routes.until(|| replica.with_machine(counter) != known);
    timeout_at(ticks::next(IDLE_INTERVAL), changed).await.ok();
}

/// Waits for the first lease, which shows that every replica has applied its log. After a restore, each log
/// ends with a recovery that restarts the numbers of loans and reports, so earlier states do not match.
/// Also waits for the cluster version that the commands need.
async fn wait_for_replicas(cluster: &Cluster) {
    while cluster.leased().is_none() || !migration::has_serving_version(cluster) {
        ticks::pause(RETRY_DELAY).await;
    }
}

/// Passes the reports of a shard to shard 0 until the node stops.
pub(crate) async fn pass_reports(cluster: Arc<Cluster>, source: ShardId) {
    let Some(own) = cluster.shards.shard(source) else {
        return;
    };
    let Some(zero) = cluster.shards.shard(ShardId::ZERO) else {
        return;
    };
    wait_for_replicas(&cluster).await;
    let (mut taken, mut deleted_at) = (0, Instant::now());
    loop {
        if !own.is_leader() {
            ticks::pause(IDLE_INTERVAL).await;
            continue;
        }
        taken = zero.with_machine(|it| it.reports_taken(source)).max(taken);
        let (last, has_taken, reports) = own.with_machine(|it| {
            let reports = it
                .reports_after(taken)
                .take(BATCH_MAX)
                .map(|(number, id, report)| (number, (id, report.clone())));
            let has_taken = it
                .reports_after(0)
                .next()
                .is_some_and(|(number, ..)| number <= taken);
            (it.last_report(), has_taken, Vec::from_iter(reports))
        });
        if has_taken && deleted_at.elapsed() >= IDLE_INTERVAL {
            deleted_at = Instant::now();
            propose_as_leader(
                &cluster,
                source,
                &[GroupCommand::ReportsTaken(taken).into()],
            )
            .await;
        }
        let Some((&(first, _), &(newest, _))) = reports.first().zip(reports.last()) else {
            wait_for_change(&cluster, own, Machine::last_report, last).await;
            continue;
        };
        let take = GroupCommand::TakeReports {
            source,
            first,
            reports: reports.into_iter().map(|(_, it)| it).collect(),
        };
        match cluster
            .propose_idempotent(ShardId::ZERO, &[take.into()])
            .await
        {
            Ok(responses) if responses.first() == Some(&Response::Done) => taken = newest,
            Ok(_) | Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

/// Passes the loans for a shard's sessions to it until the node stops.
pub(crate) async fn pass_loans(cluster: Arc<Cluster>, target: ShardId) {
    let Some(own) = cluster.shards.shard(target) else {
        return;
    };
    let Some(zero) = cluster.shards.shard(ShardId::ZERO) else {
        return;
    };
    wait_for_replicas(&cluster).await;
    let mut rotation = 0_usize;
    loop {
        if !own.is_leader() {
            ticks::pause(IDLE_INTERVAL).await;
            continue;
        }
        let known = zero.with_machine(Machine::remote_loan_count);
        rotation = rotation.wrapping_add(1);
        let loans = unseen_loans(zero, own, rotation);
        if loans.is_empty() {
            wait_for_change(&cluster, zero, Machine::remote_loan_count, known).await;
            continue;
        }
        let command = GroupCommand::Borrow(loans).into();
        let responses = propose_as_leader(&cluster, target, &[command]).await;
        if responses.first() != Some(&Response::Done) {
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns a batch of the loans that the sessions of `own` have not seen. `rotation` selects the
/// first member, so that full batches starve none.
fn unseen_loans(zero: &Shard, own: &Shard, rotation: usize) -> Vec<SentLoan> {
    let members_with_loans = zero.with_machine(|it| it.members_with_loans(own.id()));
    let mut behind = own.with_machine(|it| {
        let seen = |(client_id, member, last)| {
            Some((it.seen_before(&client_id, member, last)?, client_id, member))
        };
        Vec::from_iter(members_with_loans.into_iter().filter_map(seen))
    });
    let first = rotation.checked_rem(behind.len()).unwrap_or(0);
    behind.rotate_left(first);
    let (mut batch, mut bytes, mut name_bytes) = (Vec::new(), 0_usize, 0_usize);
    // The index of the loan that carries each message, by the ID of its body.
    let mut carriers = BTreeMap::new();
    for (seen, client_id, member) in behind {
        let max = BATCH_MAX.saturating_sub(batch.len());
        for loan in zero.with_machine(|it| Vec::from_iter(it.loans_after(member, seen).take(max))) {
            let id = loan.job.body.id;
            let body = if let Some(index) = carriers.get(&id) {
                LoanBody::SameAs(*index)
            } else if bytes < BYTES_MAX
                && let Some(stored) = zero.message(id)
            {
                carriers.insert(id, u32::try_from(batch.len()).unwrap_or(u32::MAX));
                bytes = bytes.saturating_add(stored.message.memory_bytes());
                let left_ms = stored.expires_at.map(|at| {
                    at.as_millis()
                        .saturating_sub(zero.leader_time().as_millis())
                });
                LoanBody::Carried(Box::new(stored.message.clone()), left_ms)
            } else {
                // The batch is full, or the loan has ended. The borrower would ignore loans after a gap.
                break;
            };
            name_bytes += client_id.as_str().len() + loan.group.as_str().len();
            batch.push(SentLoan {
                client_id: client_id.clone(),
                member,
                generation: loan.generation,
                number: loan.number,
                group: loan.group,
                qos: loan.job.qos,
                body,
            });
            if batch.len() >= BATCH_MAX || name_bytes >= BYTES_MAX {
                return batch;
            }
        }
    }
    batch
}
