//! What is sent on a stream ends with whoever waits for the answers.
//!
//! The transport holds the sending side of a call for as long as the peer takes nothing, also when
//! the caller has long given the call up: without this it would go on to take, and to send, what is
//! meant for the next call.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::{Stream, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::{CancellationToken, DropGuard};

/// A stream that others may end.
struct Revocable<S>(Arc<Mutex<Option<S>>>);

/// Ends the stream when it is dropped. The source is dropped then and there, not when the transport
/// next looks.
pub(crate) struct GivenUp<S> {
    source: Arc<Mutex<Option<S>>>,
    _wakes_the_transport: DropGuard,
}

/// What `source` gives, until the second value is dropped.
pub(crate) fn until_given_up<S>(
    source: S,
) -> (
    impl Stream<Item = S::Item> + Send + Unpin + 'static,
    GivenUp<S>,
)
where
    S: Stream + Send + Unpin + 'static,
{
    let source = Arc::new(Mutex::new(Some(source)));
    let ended = CancellationToken::new();
    let stream = Revocable(Arc::clone(&source));
    let stream = stream.take_until(Box::pin(ended.clone().cancelled_owned()));
    let guard = GivenUp {
        source,
        _wakes_the_transport: ended.drop_guard(),
    };
    (stream, guard)
}

impl<S> Drop for GivenUp<S> {
    fn drop(&mut self) {
        let source = locked(&self.source).take();
        drop(source);
    }
}

impl<S: Stream + Unpin> Stream for Revocable<S> {
    type Item = S::Item;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<S::Item>> {
        match locked(&self.0).as_mut() {
            Some(source) => source.poll_next_unpin(context),
            None => Poll::Ready(None),
        }
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn a_stream_ends_with_its_caller_although_nobody_looks_at_it() {
        let (sender, receiver) = mpsc::channel(8);
        let source = Box::pin(stream::unfold(receiver, |mut receiver| async move {
            Some((receiver.recv().await?, receiver))
        }));
        let (mut sent, given_up) = until_given_up(source);
        sender.send(1).await.unwrap();
        assert_eq!(sent.next().await, Some(1));

        sender.send(2).await.unwrap();
        drop(given_up);
        // Not even the next look takes what was there.
        assert!(sender.is_closed());
        assert_eq!(sent.next().await, None);
    }

    #[tokio::test]
    async fn the_transport_that_waits_for_more_is_woken() {
        let (sent, given_up) = until_given_up(stream::pending::<u8>());
        let waits = tokio::spawn(sent.collect::<Vec<_>>());
        tokio::task::yield_now().await;
        drop(given_up);
        assert!(waits.await.unwrap().is_empty());
    }
}
