//! Ends a request stream when its caller stops waiting for responses.
//!
//! The transport holds on to the sending side of a call for as long as the peer reads nothing, even
//! after the caller has abandoned the call. Without this module, it would keep consuming and
//! sending items that are meant for the next call.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::{Stream, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::{CancellationToken, DropGuard};

/// A stream whose source can be removed by a [`CancelGuard`].
struct Revocable<S>(Arc<Mutex<Option<S>>>);

/// Ends the stream when dropped. The source is dropped immediately, not at the transport's next
/// poll.
pub(crate) struct CancelGuard<S> {
    source: Arc<Mutex<Option<S>>>,
    _wake_on_drop: DropGuard,
}

/// Returns a stream that yields the items of `source` until the returned guard is dropped.
pub(crate) fn cancel_on_drop<S>(
    source: S,
) -> (
    impl Stream<Item = S::Item> + Send + Unpin + 'static,
    CancelGuard<S>,
)
where
    S: Stream + Send + Unpin + 'static,
{
    let source = Arc::new(Mutex::new(Some(source)));
    let ended = CancellationToken::new();
    let stream = Revocable(Arc::clone(&source));
    let stream = stream.take_until(Box::pin(ended.clone().cancelled_owned()));
    let guard = CancelGuard {
        source,
        _wake_on_drop: ended.drop_guard(),
    };
    (stream, guard)
}

impl<S> Drop for CancelGuard<S> {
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
    async fn a_stream_ends_with_its_caller_without_being_polled() {
        let (sender, receiver) = mpsc::channel(8);
        let source = Box::pin(stream::unfold(receiver, |mut receiver| async move {
            Some((receiver.recv().await?, receiver))
        }));
        let (mut sent, cancel_guard) = cancel_on_drop(source);
        sender.send(1).await.unwrap();
        assert_eq!(sent.next().await, Some(1));

        sender.send(2).await.unwrap();
        drop(cancel_guard);
        // The next poll does not yield the queued item.
        assert!(sender.is_closed());
        assert_eq!(sent.next().await, None);
    }

    #[tokio::test]
    async fn the_transport_that_waits_for_more_is_woken() {
        let (sent, cancel_guard) = cancel_on_drop(stream::pending::<u8>());
        let waits = tokio::spawn(sent.collect::<Vec<_>>());
        tokio::task::yield_now().await;
        drop(cancel_guard);
        assert!(waits.await.unwrap().is_empty());
    }
}
