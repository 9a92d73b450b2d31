//! Ends a wait because of what the awaited future has done so far.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

/// Awaits `future`, but returns `None` if `should_stop` is true when the future has to wait. Nothing wakes
/// the task for that condition, so only the future itself may change it.
pub(crate) fn unless<F: Future>(
    mut future: Pin<&mut F>,
    mut should_stop: impl FnMut() -> bool,
) -> impl Future<Output = Option<F::Output>> {
    poll_fn(move |context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending if should_stop() => Poll::Ready(None),
        Poll::Pending => Poll::Pending,
    })
}
