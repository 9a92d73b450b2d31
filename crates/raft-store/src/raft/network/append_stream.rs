//! Sends the entries of a shard to a peer on one stream, with many requests in flight. Responses
//! arrive in request order, so they need no ids.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::base::BoxStream;
use tokio::sync::Semaphore;
use tonic::{Status, Streaming};

use super::{Append, AppendOutcome, Network, append_result};
use crate::model::ids::ShardId;
use crate::proto::holdfast::raft::v1 as wire;
use crate::transport::cancellation::{CancelGuard, cancel_on_drop};
use crate::transport::connections::{Peer, RpcError, StreamControl};

/// Maximum appends in flight on one stream; matches what openraft accepts on the receiver.
const IN_FLIGHT_MAX: usize = 64;
/// A stream is aborted if an append has no response for this long. Longer than any disk stall worth
/// waiting for; pings detect a dead peer much earlier.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

impl Network {
    /// Sends appends on a new stream.
    pub(super) async fn replicate<'s, S>(
        &mut self,
        input: S,
    ) -> Result<BoxStream<'s, AppendOutcome>, RpcError>
    where
        S: Stream<Item = Append> + OptionalSend + Unpin + 'static,
    {
        let opened = self.open_append_stream(input).await;
        self.was_refused = opened.is_err();
        opened
    }

    pub(super) async fn open_append_stream<S>(
        &self,
        input: S,
    ) -> Result<BoxStream<'static, AppendOutcome>, RpcError>
    where
        S: Stream<Item = Append> + OptionalSend + Unpin + 'static,
    {
        self.peer.check_participating()?;
        let mut client = self.peer.clients.bulk.clone();
        let lane = self.peer.lane(self.shard);
        let permit = tokio::select! {
            permit = Arc::clone(&lane.free).acquire_owned() => permit.ok(),
            () = lane.interrupt.notified() => None,
            () = tokio::time::sleep(RESPONSE_TIMEOUT) => None,
        };
        let Some(permit) = permit else {
            return Err(self
                .peer
                .unreachable("the previous append stream is still blocked"));
        };
        // After a refusal, wait a round trip until the peer has accepted the stream. Otherwise a peer
        // that is not participating would be sent the same entries on each attempt.
        let early = if self.was_refused { 0 } else { IN_FLIGHT_MAX };
        let flow = Arc::new(Flow {
            window: Semaphore::new(early),
            in_flight: AtomicUsize::new(0),
        });
        // openraft reads its log to feed this stream. After abandoning a stream, it sends the same
        // entries on the next one, or removes them from the log.
        let requests = Box::pin(outgoing(self.shard, input, Arc::clone(&flow)));
        let (requests, cancel_guard) = cancel_on_drop(requests);
        let replica = self.replica.upgrade();
        let mut marks = replica.map_or_else(Vec::new, |own| own.lineage().marks().to_wire());
        let requests = requests.map(move |mut append| {
            // The next stream waits until the transport is done with this one.
            let _permit = &permit;
            append.marks = std::mem::take(&mut marks);
            append
        });
        let call = client.append_stream(self.peer.request(requests));
        let Ok(responses) = tokio::time::timeout(RESPONSE_TIMEOUT, call).await else {
            return Err(self.peer.unreachable("timed out opening an append stream"));
        };
        let responses = responses
            .map_err(|status| self.peer.failed(&status))?
            .into_inner();
        self.peer.record_response();
        flow.window.add_permits(IN_FLIGHT_MAX - early);
        Ok(Box::pin(incoming(AppendStream {
            peer: Arc::clone(&self.peer),
            responses,
            flow,
            lane,
            _cancel_guard: cancel_guard,
        })))
    }
}

/// Limits the appends in flight on one stream.
struct Flow {
    window: Semaphore,
    in_flight: AtomicUsize,
}

impl Flow {
    fn complete(&self) {
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
        self.window.add_permits(1);
    }
}

fn outgoing<S>(
    shard: ShardId,
    input: S,
    flow: Arc<Flow>,
) -> impl Stream<Item = wire::AppendRequest> + Send + 'static
where
    S: Stream<Item = Append> + OptionalSend + Unpin + 'static,
{
    stream::unfold((input, flow), move |(mut input, flow)| async move {
        flow.window.acquire().await.ok()?.forget();
        let append = input.next().await?;
        flow.in_flight.fetch_add(1, Ordering::Relaxed);
        Some((Network::append_to_wire(shard, &append), (input, flow)))
    })
}

/// The responses of one stream, and the resources that are released with it.
struct AppendStream<S> {
    peer: Arc<Peer>,
    responses: Streaming<wire::AppendResponse>,
    flow: Arc<Flow>,
    lane: Arc<StreamControl>,
    _cancel_guard: CancelGuard<S>,
}

fn incoming<S: Send + 'static>(
    stream: AppendStream<S>,
) -> impl Stream<Item = AppendOutcome> + Send + 'static {
    stream::unfold(Some(stream), |stream| async move {
        let mut stream = stream?;
        let next = tokio::select! {
            next = next_response(&mut stream.responses, &stream.flow) => next,
            () = stream.lane.interrupt.notified() => Next::Interrupted,
        };
        let peer = Arc::clone(&stream.peer);
        let failed = match next {
            Next::Response(response) => {
                stream.flow.complete();
                let response = append_result(response).map_err(|error| peer.malformed(&error));
                // No further responses follow a rejection or a failure.
                let stream = matches!(response, Ok(Ok(_))).then_some(stream);
                return Some((response, stream));
            }
            Next::End => return None,
            Next::Interrupted => {
                return Some((
                    Err(peer.unreachable("too far behind to catch up from the log")),
                    None,
                ));
            }
            Next::Overdue => Err(peer.unreachable("timed out waiting for an append response")),
            Next::Failed(status) => Err(peer.failed(&status)),
        };
        Some((failed, None))
    })
}

enum Next {
    Response(wire::AppendResponse),
    End,
    Overdue,
    /// The peer lags so far that the log can no longer be retained for it.
    Interrupted,
    Failed(Status),
}

async fn next_response(responses: &mut Streaming<wire::AppendResponse>, flow: &Flow) -> Next {
    let mut waiting = false;
    loop {
        // Cancel-safe: a partially read message remains in `responses`.
        match tokio::time::timeout(RESPONSE_TIMEOUT, responses.message()).await {
            Ok(Ok(Some(response))) => return Next::Response(response),
            Ok(Ok(None)) => return Next::End,
            Ok(Err(status)) => return Next::Failed(status),
            // A response is overdue only if it was pending for the whole interval.
            Err(_) if waiting => return Next::Overdue,
            Err(_) => waiting = flow.in_flight.load(Ordering::Relaxed) > 0,
        }
    }
}
