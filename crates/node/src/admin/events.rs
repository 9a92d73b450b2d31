//! `GET /events`: streams cluster events as server-sent events.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use futures::Stream;
use futures::stream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;

use super::AdminState;
use super::problem::Problem;
use super::request::{NoParams, Params};
use crate::api;
use crate::base::events;

/// The maximum number of concurrent streams; each occupies one of the port's connections.
pub(super) const STREAMS_MAX: usize = 16;
/// The interval between comments that keep proxies from closing an idle stream.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// Handles `GET /events`.
pub(super) async fn events(
    State(state): State<Arc<AdminState>>,
    _: Params<NoParams>,
) -> Result<Response, Problem> {
    let Ok(permit) = Arc::clone(&state.event_streams).try_acquire_owned() else {
        return Err(Problem::unavailable(format!(
            "too many event streams: the limit is {STREAMS_MAX} per node"
        )));
    };
    let events = follow(events::subscribe(), permit, state.stop.clone());
    let keep_alive = KeepAlive::new().interval(KEEP_ALIVE_INTERVAL);
    Ok(Sse::new(events).keep_alive(keep_alive).into_response())
}

fn follow(
    receiver: Receiver<events::EncodedEvent>,
    permit: OwnedSemaphorePermit,
    stop: tokio_util::sync::CancellationToken,
) -> impl Stream<Item = Result<Event, Infallible>> {
    stream::unfold(
        (receiver, permit, stop),
        |(mut receiver, permit, stop)| async move {
            let received = stop.run_until_cancelled(receiver.recv()).await?;
            let event = match received {
                Ok(event) => event,
                Err(RecvError::Lagged(events)) => {
                    api::events::Event::Missed { events }.encode(None)
                }
                Err(RecvError::Closed) => return None,
            };
            let event = Event::default().event(event.name).data(event.json);
            Some((Ok(event), (receiver, permit, stop)))
        },
    )
}
