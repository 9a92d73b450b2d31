//! `GET /clients?sort=`: the first clients by a column, out of all of them.

use std::cmp::Ordering;

use raft_store::{SessionView, ShardId};

use super::clients::offline_s;
use super::problem::Problem;

/// A column and a direction. Clients that are equal in it stand in the order of their ids.
#[derive(Clone, Copy)]
pub(super) struct Order {
    column: fn(&SessionView, &SessionView) -> Ordering,
    is_descending: bool,
}

impl Order {
    /// Reads `queued`, or `-queued` for the largest first.
    pub(super) fn parse(text: &str) -> Result<Self, Problem> {
        let descending = text.strip_prefix('-');
        let column: fn(&SessionView, &SessionView) -> Ordering = match descending.unwrap_or(text) {
            "client" => |a, b| a.client_id.cmp(&b.client_id),
            "user" => |a, b| a.owner.cmp(&b.owner),
            "node" => |a, b| by(a, b, |view| Some(view.holder?.node)),
            "queued" => |a, b| by(a, b, |view| Some(view.stored.as_ref()?.queued)),
            "in_flight" => |a, b| by(a, b, |view| Some(view.stored.as_ref()?.in_flight)),
            "offline" => |a, b| by(a, b, |view| offline_s(view.stored.as_ref()?)),
            _ => {
                return Err(Problem::bad_request(
                    "sort is client, user, node, queued, in_flight or offline; with - before it the largest comes first",
                ));
            }
        };
        Ok(Self {
            column,
            is_descending: descending.is_some(),
        })
    }

    /// Sorts `views` and leaves the first `count`.
    pub(super) fn keep_first(self, views: &mut Vec<(ShardId, SessionView)>, count: usize) {
        views.sort_by(|(_, a), (_, b)| {
            let (first, second) = if self.is_descending { (b, a) } else { (a, b) };
            (self.column)(first, second).then_with(|| a.client_id.cmp(&b.client_id))
        });
        views.truncate(count);
    }
}

fn by<T: Ord>(a: &SessionView, b: &SessionView, value: fn(&SessionView) -> T) -> Ordering {
    value(a).cmp(&value(b))
}
