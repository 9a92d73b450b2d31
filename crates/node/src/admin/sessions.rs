//! `/sessions/{id}`: inspects a session and its messages, and deletes it.

use std::sync::Arc;

use axum::extract::State;
use codec::ClientId;
use raft_store::ShardId;
use serde::{Deserialize, Serialize};
use session::{DeliveryPhase, DeliveryRecord};

use super::AdminState;
use super::clients::{close, find, losses_of};
use super::cursor;
use super::problem::Problem;
use super::request::{Name, NoParams, Params, limit};
use super::response::{Reply, ok};
use super::retained::qos_number;
use crate::admin::query::Cluster;
use crate::api::problem::ProblemCode;
use crate::api::sessions::{
    Delivery, DeliveryState, InFlightPage, QueuePage, Session, SessionDetails, SessionEnded,
};
use crate::cluster::broker::Broker;
use crate::cluster::proposal::NoResponse;
use crate::cluster::session_purge::{self, PurgeError};

/// Query for one page of a list: `?limit&cursor`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PageParams {
    limit: Option<u32>,
    cursor: Option<String>,
}

/// The next page starts at this position.
#[derive(Debug, Serialize, Deserialize)]
struct Cursor {
    position: u64,
}

/// Selects the deliveries to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Listing {
    Queued,
    InFlight,
}

/// One page of either listing.
#[derive(Debug, Default)]
struct Deliveries {
    is_stored: bool,
    items: Vec<Delivery>,
    next_cursor: Option<String>,
}

/// Handles `GET /sessions/{id}`.
pub(super) async fn one(
    State(state): State<Arc<AdminState>>,
    name: Name,
    _: Params<NoParams>,
) -> Reply<SessionDetails> {
    let cluster = state.cluster()?;
    let (shard, view) = find(cluster, &name)?;
    let connections = cluster.connections(view.holder, false).await;
    let connection = connections.found.values().next();
    ok(SessionDetails {
        client_id: view.client_id.as_str().to_owned(),
        user: view.owner.as_ref().map(|owner| owner.as_str().to_owned()),
        shard: shard.0,
        connected: view.holder.is_some(),
        node: view.holder.map(|holder| holder.node.0),
        stored: view.stored.as_ref().map(Session::from),
        losses: Some(losses_of(&view, connection)),
    })
}

/// Handles `GET /sessions/{id}/queue`: lists the messages that wait for the in-flight window.
pub(super) async fn queue(
    State(state): State<Arc<AdminState>>,
    name: Name,
    Params(params): Params<PageParams>,
) -> Reply<QueuePage> {
    let page = deliveries(state.cluster()?, &name, &params, Listing::Queued).await?;
    ok(QueuePage {
        stored: page.is_stored,
        queue: page.items,
        next_cursor: page.next_cursor,
    })
}

/// Handles `GET /sessions/{id}/inflight`: lists the messages that the client has not acknowledged.
pub(super) async fn in_flight(
    State(state): State<Arc<AdminState>>,
    name: Name,
    Params(params): Params<PageParams>,
) -> Reply<InFlightPage> {
    let page = deliveries(state.cluster()?, &name, &params, Listing::InFlight).await?;
    ok(InFlightPage {
        stored: page.is_stored,
        inflight: page.items,
        next_cursor: page.next_cursor,
    })
}

async fn deliveries(
    cluster: &Cluster,
    name: &Name,
    params: &PageParams,
    listing: Listing,
) -> Result<Deliveries, Problem> {
    let limit = limit(params.limit)?;
    let start: Option<Cursor> = cursor::decode(params.cursor.as_deref())?;
    let (shard, view) = find(cluster, name)?;
    if view.stored.is_none() {
        // The messages of a transient session exist only in the memory of its node.
        return Ok(Deliveries::default());
    }
    let from = start.map_or(0, |start| start.position);
    let broker = Arc::clone(&cluster.broker);
    let client_id = view.client_id;
    // Message contents may have to be read from disk.
    let read = tokio::task::spawn_blocking(move || {
        read_deliveries(&broker, shard, &client_id, from, limit, listing)
    });
    let (items, next) = read
        .await
        .map_err(|error| Problem::unavailable(format!("the node is stopping: {error}")))?;
    Ok(Deliveries {
        is_stored: true,
        items,
        next_cursor: next.and_then(|position| cursor::encode(&Cursor { position })),
    })
}

/// Returns up to `limit` deliveries, and the position at which the next page starts.
fn read_deliveries(
    broker: &Broker,
    shard: ShardId,
    client_id: &ClientId,
    mut from: u64,
    limit: usize,
    listing: Listing,
) -> (Vec<Delivery>, Option<u64>) {
    let mut items = Vec::new();
    let Some(shard) = broker.shards.shard(shard) else {
        return (items, None);
    };
    loop {
        let page = shard
            .with_machine(|machine| machine.deliveries_from(client_id, from, limit))
            .unwrap_or_default();
        let Some((last, _)) = page.last() else {
            return (items, None);
        };
        let next = last.saturating_add(1);
        for (position, record) in page {
            let is_queued = matches!(record.phase, DeliveryPhase::Queued);
            if is_queued && listing == Listing::InFlight {
                // Queued messages always follow those in flight.
                return (items, None);
            }
            if !is_queued && listing == Listing::Queued {
                continue;
            }
            if items.len() == limit {
                return (items, Some(position));
            }
            let message = if record.body == 0 {
                None
            } else {
                shard.message(record.body)
            };
            items.push(delivery(position, &record, message.as_deref()));
        }
        from = next;
    }
}

fn delivery(
    position: u64,
    record: &DeliveryRecord,
    message: Option<&session::StoredMessage>,
) -> Delivery {
    let (state, packet_id) = match record.phase {
        DeliveryPhase::Queued => (DeliveryState::Queued, None),
        DeliveryPhase::AwaitPuback { packet_id } => {
            (DeliveryState::AwaitingPuback, Some(packet_id))
        }
        DeliveryPhase::AwaitPubrec { packet_id } => {
            (DeliveryState::AwaitingPubrec, Some(packet_id))
        }
        DeliveryPhase::AwaitPubcomp { packet_id, .. } => {
            (DeliveryState::AwaitingPubcomp, Some(packet_id))
        }
    };
    Delivery {
        position,
        state,
        packet_id: packet_id.map(|packet_id| packet_id.get()),
        qos: qos_number(record.qos),
        retain: record.retain,
        share: record.share.as_ref().map(|share| share.as_str().to_owned()),
        topic: message.map(|stored| stored.message.topic.as_str().to_owned()),
        payload_bytes: message.map(|stored| stored.message.payload.len()),
    }
}

/// Handles `DELETE /sessions/{id}`: closes the connection, if any, and ends the session, which
/// discards its messages.
pub(super) async fn purge(
    State(state): State<Arc<AdminState>>,
    name: Name,
    _: Params<NoParams>,
) -> Reply<SessionEnded> {
    let cluster = state.cluster()?;
    let (_, view) = find(cluster, &name)?;
    if let Some(holder) = view.holder {
        close(cluster, &view, holder).await?;
    }
    let broker = &cluster.broker;
    let local = broker.serving().ok_or_else(Problem::no_quorum)?;
    session_purge::purge(broker, &local, &view).await?;
    ok(SessionEnded { ended: true })
}

impl From<NoResponse> for Problem {
    fn from(error: NoResponse) -> Self {
        Self::unavailable(error.to_string()).code(ProblemCode::UnknownOutcome)
    }
}

impl From<PurgeError> for Problem {
    fn from(error: PurgeError) -> Self {
        match error {
            PurgeError::NoResponse(error) => error.into(),
            PurgeError::Refused => Self::unavailable(error.to_string()),
        }
    }
}
