//! `GET /topics`: one level of the tree of topics that have a retained message or recent traffic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::State;
use codec::{TopicFilter, TopicName};
use serde::Deserialize;

use super::page_size::PageSize;
use super::problem::Problem;
use super::query::activity::Question;
use super::request::{Params, limit};
use super::response::{Reply, ok};
use super::{AdminState, cursor};
use crate::api::activity::{TopicBranch, TopicPage};
use crate::broker::Broker;
use crate::cluster::Cluster;

/// Counting retained messages stops after this time.
const COUNT_TIMEOUT: Duration = Duration::from_millis(250);
const SYSTEM_FILTER: &str = "$SYS/#";

/// Query of `GET /topics`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListParams {
    parent: Option<String>,
    limit: Option<u32>,
    cursor: Option<String>,
}

/// The first branches below a parent, from a name on.
struct Branches {
    /// The parent and its separator; empty at the root.
    prefix: String,
    from: String,
    /// One more than a page, which starts the next.
    max: usize,
    by_name: BTreeMap<String, TopicBranch>,
}

/// Handles `GET /topics`.
pub(super) async fn list(
    State(state): State<Arc<AdminState>>,
    Params(params): Params<ListParams>,
) -> Reply<TopicPage> {
    let (cluster, limit) = (state.queries()?, limit(params.limit)?);
    let prefix = params.parent.map(|parent| parent + "/").unwrap_or_default();
    let filter = TopicFilter::try_from(format!("{prefix}#").as_str()).ok();
    let filter = filter.filter(|_| !prefix.contains('+')).ok_or_else(|| {
        Problem::bad_request("invalid parent: expected a topic without wildcards, such as plant/7")
    })?;
    let system = TopicFilter::try_from(SYSTEM_FILTER)
        .ok()
        .filter(|_| prefix.is_empty());
    let mut branches = Branches {
        prefix: prefix.clone(),
        from: cursor::decode(params.cursor.as_deref())?.unwrap_or_default(),
        max: limit.saturating_add(1),
        by_name: BTreeMap::new(),
    };
    let broker = Arc::clone(&cluster.broker);
    let counted = tokio::task::spawn_blocking(move || {
        let mut count = |topic: &TopicName| branches.change(topic.as_str(), |it| it.retained += 1);
        let filters: Vec<TopicFilter> = system.into_iter().chain([filter]).collect();
        (
            visit_retained(&broker.cluster, &filters, &mut count),
            branches,
        )
    });
    let (reports, incomplete) = cluster.activity(&Question::Topics { prefix }).await;
    let (is_exact, mut branches) = counted.await.map_err(|_stopping| Problem::internal())?;
    for active in reports.iter().flat_map(|report| &report.top.topics) {
        branches.change(&active.topic, |branch| branch.rate.add(active.rate));
    }
    let mut by_name = branches.by_name.into_iter();
    let topics = PageSize::new(limit).fill(&mut by_name.by_ref().map(|(_, branch)| branch));
    ok(TopicPage {
        topics,
        is_exact,
        incomplete,
        next_cursor: by_name.next().and_then(|(name, _)| cursor::encode(&name)),
    })
}

/// Returns the number of retained messages that the broker has published itself.
pub(super) fn system_messages(broker: &Broker) -> u64 {
    let mut count = 0;
    visit_retained(
        &broker.cluster,
        TopicFilter::try_from(SYSTEM_FILTER).ok().as_slice(),
        &mut |_| count += 1,
    );
    count
}

/// Returns whether all matching topics were visited in time. No shard is locked for long.
fn visit_retained(
    cluster: &Cluster,
    filters: &[TopicFilter],
    visit: &mut dyn FnMut(&TopicName),
) -> bool {
    let started = Instant::now();
    for (filter, shard) in filters
        .iter()
        .flat_map(|it| cluster.shards.iter().map(move |shard| (it, shard)))
    {
        let mut after = None;
        loop {
            after =
                shard.with_machine(|it| it.visit_retained_topics(filter, after.as_ref(), visit));
            if after.is_none() {
                break;
            }
            if started.elapsed() >= COUNT_TIMEOUT {
                return false;
            }
        }
    }
    true
}

impl Branches {
    /// Changes the branch that a topic belongs to, if it is on this page.
    fn change(&mut self, topic: &str, change: impl FnOnce(&mut TopicBranch)) {
        let Some(rest) = topic.strip_prefix(&self.prefix) else {
            return;
        };
        let name = rest.split('/').next().unwrap_or_default();
        let is_full = self.by_name.len() >= self.max;
        let last = self.by_name.last_key_value();
        if name < self.from.as_str()
            || (is_full && last.is_some_and(|(last, _)| name > last.as_str()))
        {
            return;
        }
        if !self.by_name.contains_key(name) {
            if is_full {
                self.by_name.pop_last();
            }
            let topic = format!("{}{name}", self.prefix);
            self.by_name.insert(
                name.to_owned(),
                TopicBranch {
                    topic,
                    ..TopicBranch::default()
                },
            );
        }
        if let Some(branch) = self.by_name.get_mut(name) {
            branch.has_children |= name.len() < rest.len();
            change(branch);
        }
    }
}
