//! The task that exports spans: batching, retries and the flush at shutdown.
//!
//! Every queued span is counted once, with its [`SpanOutcome`]. The queue and the requests in
//! progress are bounded, and a connection never waits for either.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{io, mem, thread};

use futures::future::join_all;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTracePartialSuccess;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::collector::{Collector, ExportError};
use super::correlation::Correlator;
use super::span::Span;
use super::{recorder, truncate};

/// The maximum number of spans awaiting export. Further spans are dropped.
const QUEUED_SPANS_MAX: usize = 65_536;
/// The maximum number of spans per request, which usually keeps it below the 1 MiB that nginx accepts.
const BATCH_SPANS_MAX: usize = 512;
/// The maximum number of concurrent requests.
const REQUESTS_MAX: usize = 4;
/// The delay between requests while less than a batch is queued.
const BATCH_INTERVAL: Duration = Duration::from_millis(250);
/// The first delay before a retry, which doubles with each failure.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(500);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// The longest `Retry-After` that is honored.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);
/// A batch is dropped if it still fails this long after its first attempt.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The time after which the span of an unacknowledged packet is dropped, and the interval at which
/// such packets are looked for.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that a stopping node has to export its queued spans.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum interval between two warnings of one kind.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// What became of a sampled span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpanOutcome {
    /// The collector accepted the span.
    Exported,
    /// The export queue was full.
    QueueFull,
    /// The collector rejected the span permanently.
    Rejected,
    /// The node stopped before the collector accepted the span.
    Shutdown,
    /// The span never ended, because its packet was not acknowledged.
    Unacknowledged,
    /// The collector was unreachable or overloaded during all retries.
    Unavailable,
}

/// Counts spans in the metrics, which are in a higher layer.
pub(crate) type CountSpans = fn(SpanOutcome, usize);

/// The running export task.
#[derive(Debug)]
pub(crate) struct Exporter {
    task: JoinHandle<()>,
    give_up: CancellationToken,
}

/// The recorder's end of the export queue.
#[derive(Debug)]
pub(super) struct Sink {
    /// Messages without `traceparent` are sampled if their fingerprint is lower.
    pub(super) limit: u64,
    pub(super) correlator: Correlator,
    pub(super) count: CountSpans,
    spans: mpsc::Sender<Span>,
}

/// The state of the export task.
struct Pipeline {
    collector: Arc<Collector>,
    count: CountSpans,
    /// The number of spans that left the queue and have no outcome yet.
    in_progress: AtomicUsize,
    retry_warning: Throttle,
    partial_warning: Throttle,
    loss_warning: Throttle,
}

/// The time at which a warning was last logged.
#[derive(Default)]
struct Throttle(Mutex<Option<Instant>>);

impl Exporter {
    /// Starts to sample the fraction `sample` of all messages, and to export their spans.
    pub(crate) fn start(collector: Collector, sample: f64, count: CountSpans) -> Self {
        let (spans, queue) = mpsc::channel(QUEUED_SPANS_MAX);
        recorder().set_sink(Some(Sink::new(sample, count, spans)));
        let pipeline = Pipeline {
            collector: Arc::new(collector),
            count,
            in_progress: AtomicUsize::new(0),
            retry_warning: Throttle::default(),
            partial_warning: Throttle::default(),
            loss_warning: Throttle::default(),
        };
        let give_up = CancellationToken::new();
        let task = tokio::spawn(pipeline.run(queue, give_up.clone()));
        Self { task, give_up }
    }

    /// Stops sampling, and exports the queued spans for at most [`FLUSH_TIMEOUT`].
    pub(crate) async fn stop(mut self) {
        // This closes the queue, so the task ends when the queue is empty.
        recorder().set_sink(None);
        let ended = match timeout(FLUSH_TIMEOUT, &mut self.task).await {
            Ok(ended) => ended,
            Err(_) => {
                self.give_up.cancel();
                self.task.await
            }
        };
        if let Err(error) = ended {
            tracing::error!(%error, "span export task failed");
        }
    }
}

impl Sink {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        clippy::cast_precision_loss,
        reason = "the sampling rate need not be exact"
    )]
    pub(super) fn new(sample: f64, count: CountSpans, spans: mpsc::Sender<Span>) -> Self {
        Self {
            limit: (sample * u64::MAX as f64) as u64,
            correlator: Correlator::new(),
            count,
            spans,
        }
    }

    /// Queues a span, or drops it if the queue is full.
    pub(super) fn push(&self, span: Span) {
        if self.spans.try_send(span).is_err() {
            (self.count)(SpanOutcome::QueueFull, 1);
        }
    }
}

async fn abandon_unacknowledged() -> Infallible {
    loop {
        sleep(ACKNOWLEDGEMENT_TIMEOUT).await;
        recorder().abandon_older(ACKNOWLEDGEMENT_TIMEOUT);
    }
}

impl Pipeline {
    async fn run(self, mut queue: mpsc::Receiver<Span>, give_up: CancellationToken) {
        let is_finished = tokio::select! {
            () = self.export_all(&mut queue) => true,
            () = give_up.cancelled() => false,
            never = abandon_unacknowledged() => match never {},
        };
        if !is_finished {
            let in_progress = self.in_progress.load(Ordering::Relaxed);
            let spans = queue.len().saturating_add(in_progress);
            (self.count)(SpanOutcome::Shutdown, spans);
            tracing::warn!(spans, "cannot export spans before stopping; dropping them");
        }
    }

    /// Exports spans until the queue is closed and empty. No new request starts while another
    /// waits for its retry, so an overloaded collector gets the pause that it requested.
    async fn export_all(&self, queue: &mut mpsc::Receiver<Span>) {
        let mut spans = Vec::new();
        while queue
            .recv_many(&mut spans, REQUESTS_MAX * BATCH_SPANS_MAX)
            .await
            > 0
        {
            self.in_progress.store(spans.len(), Ordering::Relaxed);
            let mut requests = Vec::new();
            while !spans.is_empty() {
                let rest = spans.split_off(spans.len().min(BATCH_SPANS_MAX));
                requests.push(self.export(Arc::from(mem::replace(&mut spans, rest))));
            }
            join_all(requests).await;
            if queue.len() < BATCH_SPANS_MAX && !queue.is_closed() {
                sleep(BATCH_INTERVAL).await;
            }
        }
    }

    /// Sends one batch until the collector accepts or rejects it, or [`RETRY_TIMEOUT`] expires.
    async fn export(&self, batch: Arc<[Span]>) {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut backoff = RETRY_DELAY_MIN;
        loop {
            let error = match self.send(Arc::clone(&batch)).await {
                Ok(partial) => return self.accepted(batch.len(), &partial),
                Err(error) => error,
            };
            let Some(retry_after) = error.retry_after() else {
                return self.dropped(SpanOutcome::Rejected, batch.len(), &error);
            };
            let delay = retry_delay(backoff, retry_after);
            if Instant::now() >= deadline {
                self.dropped(SpanOutcome::Unavailable, batch.len(), &error);
                // The delay also applies to the next batch.
                return sleep(delay).await;
            }
            if self.retry_warning.is_due() {
                let endpoint = &self.collector.endpoint;
                tracing::warn!(reason = %error, %endpoint, "cannot export spans; retrying");
            }
            sleep(delay).await;
            backoff = backoff.saturating_mul(2).min(RETRY_DELAY_MAX);
        }
    }

    /// Makes one attempt on a detached thread. With `spawn_blocking`, a stalled collector would
    /// delay the exit of the process.
    async fn send(&self, batch: Arc<[Span]>) -> Result<ExportTracePartialSuccess, ExportError> {
        let collector = Arc::clone(&self.collector);
        let (sender, result) = oneshot::channel();
        let request = move || drop(sender.send(collector.send(&batch)));
        thread::Builder::new()
            .name("otlp-export".to_owned())
            .spawn(request)?;
        result.await.map_err(io::Error::other)?
    }

    /// Counts a batch that the collector accepted, except for the spans that it reported. OTLP
    /// forbids retrying those.
    fn accepted(&self, spans: usize, partial: &ExportTracePartialSuccess) {
        let rejected = usize::try_from(partial.rejected_spans)
            .unwrap_or(0)
            .min(spans);
        self.record_outcome(SpanOutcome::Exported, spans.saturating_sub(rejected));
        self.record_outcome(SpanOutcome::Rejected, rejected);
        let has_problem = rejected > 0 || !partial.error_message.is_empty();
        if has_problem && self.partial_warning.is_due() {
            tracing::warn!(
                rejected,
                reason = truncate(&partial.error_message).as_str(),
                endpoint = %self.collector.endpoint,
                "the collector reported a partial success"
            );
        }
    }

    fn dropped(&self, outcome: SpanOutcome, spans: usize, reason: &ExportError) {
        self.record_outcome(outcome, spans);
        if self.loss_warning.is_due() {
            let endpoint = &self.collector.endpoint;
            tracing::warn!(%reason, %endpoint, spans, "cannot export spans; dropping them");
        }
    }

    fn record_outcome(&self, outcome: SpanOutcome, spans: usize) {
        self.in_progress.fetch_sub(spans, Ordering::Relaxed);
        (self.count)(outcome, spans);
    }
}

impl Throttle {
    /// Returns `true` at most once per [`WARNING_INTERVAL`].
    fn is_due(&self) -> bool {
        let mut last = self.0.lock();
        let is_due = last.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

/// Returns the delay before a retry. Its jitter keeps nodes from retrying simultaneously.
fn retry_delay(backoff: Duration, retry_after: Duration) -> Duration {
    let jitter = backoff.mul_f64(rand::random::<f64>() / 2.0);
    backoff
        .max(retry_after.min(RETRY_AFTER_MAX))
        .saturating_add(jitter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_waits_for_the_backoff_and_a_bounded_retry_after() {
        let backoff = Duration::from_secs(2);
        for (retry_after, least) in [
            (Duration::ZERO, backoff),
            (Duration::from_secs(30), Duration::from_secs(30)),
            (Duration::MAX, RETRY_AFTER_MAX),
        ] {
            let delay = retry_delay(backoff, retry_after);
            assert!((least..=least + backoff / 2).contains(&delay), "{delay:?}");
        }
    }
}
