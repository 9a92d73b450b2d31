//! Tracks the pending appends of one stream and the memory that they hold. Responses that are not
//! urgent share a network message with the next response.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

use crate::proto::holdfast::raft::v1 as wire;

/// A follower's response to an append.
pub(crate) type AppendReply = Result<wire::AppendResponse, Status>;

/// How long the response to an empty append may wait for the next response.
const RESPONSE_DELAY_MAX: Duration = Duration::from_millis(50);
/// Maximum number of delayed responses; well below the sender's in-flight limit.
const DELAYED_RESPONSES_MAX: usize = 8;

/// The pending appends of one stream, in order, each with the memory permit for its entries, if it
/// has any.
#[derive(Default)]
pub(crate) struct PendingAppends(Mutex<VecDeque<Option<OwnedSemaphorePermit>>>);

impl PendingAppends {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Option<OwnedSemaphorePermit>>> {
        self.0.lock()
    }

    /// Records a received append. `permit` covers its entries, and is released with the response.
    pub(crate) fn add(&self, permit: Option<OwnedSemaphorePermit>) {
        self.lock().push_back(permit);
    }

    /// Completes the oldest pending append. Returns whether it had entries.
    pub(crate) fn complete_next(&self) -> bool {
        let completed = self.lock().pop_front();
        completed.is_none_or(|permit| permit.is_some())
    }
}

/// Delays the responses to empty appends. Each entry is followed by an empty append that announces
/// its commit. Nothing waits for that response, so it is sent together with the next one, as one
/// network message.
pub(crate) fn hold_back(
    responses: impl Stream<Item = AppendReply> + Send + Unpin + 'static,
    pending: Arc<PendingAppends>,
) -> impl Stream<Item = AppendReply> + Send + 'static {
    // The stream is polled again after its end, while delayed responses are drained.
    let responses = responses.fuse();
    let (held, ready) = (VecDeque::new(), VecDeque::new());
    stream::unfold(
        (responses, pending, held, ready),
        |(mut responses, pending, mut held, mut ready)| async move {
            loop {
                if let Some(response) = ready.pop_front() {
                    return Some((response, (responses, pending, held, ready)));
                }
                let next = match held.is_empty() {
                    true => Ok(responses.next().await),
                    false => tokio::time::timeout(RESPONSE_DELAY_MAX, responses.next()).await,
                };
                let Ok(next) = next else {
                    ready.append(&mut held);
                    continue;
                };
                let Some(response) = next else {
                    let last = held.pop_front()?;
                    ready.append(&mut held);
                    return Some((last, (responses, pending, held, ready)));
                };
                let can_wait = !pending.complete_next() && is_matching(&response);
                held.push_back(response);
                if !can_wait || held.len() > DELAYED_RESPONSES_MAX {
                    ready.append(&mut held);
                }
            }
        },
    )
}

fn is_matching(response: &AppendReply) -> bool {
    let response = response
        .as_ref()
        .ok()
        .and_then(|response| response.result.as_ref());
    matches!(response, Some(wire::append_response::Result::Matching(_)))
}

#[cfg(test)]
mod tests {
    use tokio::sync::{Semaphore, mpsc};

    use super::*;

    fn matching(index: u64) -> AppendReply {
        let log_id = Some(wire::LogId {
            term: 1,
            leader: 1,
            index,
        });
        let matching = wire::Matching { log_id };
        Ok(wire::AppendResponse {
            result: Some(wire::append_response::Result::Matching(matching)),
            ..wire::AppendResponse::default()
        })
    }

    fn index(response: Option<AppendReply>) -> u64 {
        let result = response.unwrap().unwrap().result;
        let Some(wire::append_response::Result::Matching(matching)) = result else {
            panic!("{result:?}");
        };
        matching.log_id.unwrap().index
    }

    /// Returns the permit of an append with or without entries.
    async fn append(has_entries: bool) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::new(Semaphore::new(1));
        match has_entries {
            true => permit.acquire_owned().await.ok(),
            false => None,
        }
    }

    #[tokio::test]
    async fn responses_keep_their_order_and_only_those_to_empty_appends_wait() {
        let pending = Arc::new(PendingAppends::default());
        let (sender, receiver) = mpsc::channel(16);
        let responses = stream::unfold(receiver, |mut receiver| async move {
            Some((receiver.recv().await?, receiver))
        });
        let mut held = Box::pin(hold_back(Box::pin(responses), Arc::clone(&pending)));

        pending.add(append(true).await);
        sender.send(matching(1)).await.unwrap();
        assert_eq!(index(held.next().await), 1);

        pending.add(append(false).await);
        sender.send(matching(2)).await.unwrap();
        let early = futures::poll!(held.next());
        assert!(early.is_pending());
        pending.add(append(true).await);
        sender.send(matching(3)).await.unwrap();
        assert_eq!(index(held.next().await), 2);
        assert_eq!(index(held.next().await), 3);

        // No response follows, so this one is sent after the maximum delay.
        pending.add(append(false).await);
        sender.send(matching(4)).await.unwrap();
        assert_eq!(index(held.next().await), 4);

        pending.add(append(false).await);
        sender
            .send(Err(Status::unavailable("stopped")))
            .await
            .unwrap();
        assert!(held.next().await.unwrap().is_err());

        pending.add(append(false).await);
        sender.send(matching(5)).await.unwrap();
        drop(sender);
        assert_eq!(index(held.next().await), 5);
        assert!(held.next().await.is_none());
    }
}
