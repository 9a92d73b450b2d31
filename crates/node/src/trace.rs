//! Message tracing: records each step that a message takes on this node.
//!
//! Messages carry no trace ID. Every node identifies a message by a fingerprint of its topic and
//! payload. While tracing and span export are off, a step costs one atomic load.

mod export;

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use codec::{Message, PacketId, Utf8};
use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};
use raft_store::{Acknowledgement, Settings};
use router::covers;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::api::trace::StepKind;
use crate::base::proto::query::TrailStep;
use crate::base::timestamp::millis;

pub(crate) use export::run as export;

/// The direction of a message, relative to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Direction {
    /// The message is addressed to the client.
    ToClient,
    /// The client published the message.
    FromClient,
}

/// The maximum number of steps in each buffer. The oldest are discarded first.
const STEPS_MAX: usize = 20_000;
/// The maximum number of unacknowledged packets tracked. The least recently used are discarded.
const IN_FLIGHT_MAX: NonZeroUsize = NonZeroUsize::new(20_000).expect("not 0");
/// The length to which recorded topics are truncated.
const TOPIC_BYTES_MAX: usize = 256;
/// The prefix of the cluster settings that define traces.
const PREFIX: &str = "trace/";

/// The definition of a trace: which messages it records, and until when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TraceFilter {
    /// Selects the messages that this client publishes or receives.
    pub(crate) client: Option<String>,
    /// Selects the messages that match this topic filter.
    pub(crate) topic: Option<String>,
    /// The expiry time, as a Unix timestamp in milliseconds.
    pub(crate) until_ms: u64,
}

/// A packet that is awaiting its acknowledgement.
#[derive(Clone, Debug)]
struct InFlight {
    message: u64,
    topic: String,
    since: SystemTime,
}

/// Identifies an in-flight packet by direction, client ID and packet ID.
type PacketKey = (Direction, String, PacketId);

#[derive(Debug)]
struct Recorder {
    traces: Vec<TraceFilter>,
    /// The steps that match a trace.
    steps: VecDeque<TrailStep>,
    /// All other steps, kept while a client is traced so that its messages can be followed to their
    /// subscribers.
    others: VecDeque<TrailStep>,
    in_flight: LruCache<PacketKey, InFlight>,
    export: Option<export::Sampler>,
}

static IS_ENABLED: AtomicBool = AtomicBool::new(false);
/// Only messages with a lower fingerprint are recorded: all of them during a trace, and otherwise
/// those sampled for export.
static FINGERPRINT_LIMIT: AtomicU64 = AtomicU64::new(0);
static RECORDER: LazyLock<Mutex<Recorder>> = LazyLock::new(|| {
    Mutex::new(Recorder {
        traces: Vec::new(),
        steps: VecDeque::new(),
        others: VecDeque::new(),
        in_flight: LruCache::new(IN_FLIGHT_MAX),
        export: None,
    })
});

fn recorder() -> MutexGuard<'static, Recorder> {
    RECORDER.lock()
}

fn is_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

impl TraceFilter {
    /// Returns the name of the cluster setting that stores the trace `id`.
    pub(crate) fn setting(id: &str) -> Utf8 {
        Utf8::try_from(format!("{PREFIX}{id}").as_str()).unwrap_or_default()
    }

    /// Returns the trace with the given ID.
    pub(crate) fn find(settings: &Settings, id: &str) -> Option<Self> {
        serde_json::from_slice(&settings.get(&Self::setting(id))?.value).ok()
    }

    /// Returns all traces, each with the name of its setting.
    pub(crate) fn all(settings: &Settings) -> impl Iterator<Item = (&Utf8, Self)> {
        let first = Utf8::try_from(PREFIX).unwrap_or_default();
        let settings = settings.range(first..);
        let settings = settings.take_while(|(name, _)| name.as_str().starts_with(PREFIX));
        settings.filter_map(|(name, setting)| {
            Some((name, serde_json::from_slice(&setting.value).ok()?))
        })
    }

    pub(crate) fn is_expired(&self, now: SystemTime) -> bool {
        millis(now) >= self.until_ms
    }

    /// Returns whether a step matches the client or the topic filter of this trace.
    fn matches(&self, step: &TrailStep) -> bool {
        let is_client = self
            .client
            .as_ref()
            .is_some_and(|client| *client == step.client_id);
        let is_topic = self
            .topic
            .as_ref()
            .is_some_and(|topic| covers(topic, &step.topic));
        is_client || is_topic
    }
}

/// Activates the unexpired traces in the cluster settings, and deactivates all others.
pub(crate) fn activate(settings: &Settings) {
    let now = SystemTime::now();
    let traces = TraceFilter::all(settings).map(|(_, trace)| trace);
    let traces: Vec<TraceFilter> = traces.filter(|trace| !trace.is_expired(now)).collect();
    if traces.is_empty() && !is_enabled() {
        return;
    }
    let mut recorder = recorder();
    if recorder.traces != traces {
        recorder.traces = traces;
        recorder.update_flags();
    }
}

/// Returns the steps that match `trace`, and the steps of the messages with the given fingerprints.
pub(crate) fn steps(trace: &TraceFilter, messages: &[u64]) -> Vec<TrailStep> {
    let recorder = recorder();
    let is_requested = |step: &TrailStep| messages.contains(&step.message);
    let steps = recorder
        .steps
        .iter()
        .filter(|step| trace.matches(step) || is_requested(step));
    let others = recorder.others.iter().filter(|step| is_requested(step));
    steps.chain(others).cloned().collect()
}

impl Recorder {
    fn update_flags(&mut self) {
        let is_enabled = !self.traces.is_empty() || self.export.is_some();
        let sampled = self.export.as_ref().map_or(0, export::Sampler::limit);
        let limit = if self.traces.is_empty() {
            sampled
        } else {
            u64::MAX
        };
        FINGERPRINT_LIMIT.store(limit, Ordering::Relaxed);
        IS_ENABLED.store(is_enabled, Ordering::Relaxed);
        if !is_enabled {
            self.in_flight.clear();
        }
        if self.traces.is_empty() {
            self.others = VecDeque::new();
        }
    }

    fn add(&mut self, step: TrailStep) {
        let now = SystemTime::now();
        if self.traces.iter().any(|trace| trace.is_expired(now)) {
            self.traces.retain(|trace| !trace.is_expired(now));
            self.update_flags();
        }
        let steps = if self.traces.iter().any(|trace| trace.matches(&step)) {
            &mut self.steps
        } else if self.traces.iter().any(|trace| trace.client.is_some()) {
            &mut self.others
        } else {
            return;
        };
        if steps.len() >= STEPS_MAX {
            steps.pop_front();
        }
        steps.push_back(step);
    }

    fn begin(
        &mut self,
        direction: Direction,
        client_id: &str,
        packet_id: PacketId,
        step: &TrailStep,
    ) {
        let in_flight = InFlight {
            message: step.message,
            topic: step.topic.clone(),
            since: SystemTime::now(),
        };
        self.in_flight
            .put((direction, client_id.to_owned(), packet_id), in_flight);
    }
}

/// Returns the fingerprint of a message: the XXH3-64 hash of the topic length (a little-endian
/// `u64`), the topic and the payload.
///
/// Nodes compare fingerprints, so the result must be the same in every release and on every
/// platform.
fn fingerprint(topic: &[u8], payload: &[u8]) -> u64 {
    let mut hasher = Xxh3::new();
    hasher.update(&u64::try_from(topic.len()).unwrap_or(u64::MAX).to_le_bytes());
    hasher.update(topic);
    hasher.update(payload);
    // 0 means "unknown message", and `u64::MAX` is the limit that admits every fingerprint.
    hasher.digest().clamp(1, u64::MAX - 1)
}

fn step(kind: StepKind, client_id: &str, packet_id: Option<PacketId>) -> TrailStep {
    let at = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    TrailStep {
        at_us: u64::try_from(at.unwrap_or_default().as_micros()).unwrap_or(u64::MAX),
        step: kind.as_str().to_owned(),
        client_id: client_id.to_owned(),
        packet_id: packet_id.map_or(0, |id| u32::from(id.get())),
        ..TrailStep::default()
    }
}

/// Creates a step for a message. Returns `None` if no trace is active and the message is not
/// sampled.
fn message_step(
    kind: StepKind,
    client_id: &str,
    packet_id: Option<PacketId>,
    message: &Message,
) -> Option<TrailStep> {
    let fingerprint = fingerprint(message.topic.as_bytes(), &message.payload);
    (fingerprint < FINGERPRINT_LIMIT.load(Ordering::Relaxed)).then(|| TrailStep {
        topic: truncate_topic(message.topic.as_str()),
        message: fingerprint,
        ..step(kind, client_id, packet_id)
    })
}

fn truncate_topic(topic: &str) -> String {
    let end = topic.floor_char_boundary(TOPIC_BYTES_MAX);
    topic.get(..end).unwrap_or_default().to_owned()
}

/// Records that a client published a message.
pub(crate) fn received(client_id: &str, packet_id: Option<PacketId>, message: &Message) {
    if !is_enabled() {
        return;
    }
    let Some(mut step) = message_step(StepKind::Received, client_id, packet_id, message) else {
        return;
    };
    let (qos, bytes) = (message.qos as u8, message.payload.len());
    let retained = if message.retain { ", retained" } else { "" };
    step.detail = format!("QoS {qos}, {bytes} bytes{retained}");
    let mut recorder = recorder();
    match packet_id {
        Some(packet_id) => recorder.begin(Direction::FromClient, client_id, packet_id, &step),
        None => export::record(&recorder, &step, Direction::FromClient, SystemTime::now()),
    }
    recorder.add(step);
}

/// Records that a majority of the nodes stored a message and a shard queued it for its sessions.
pub(crate) fn stored(client_id: &str, packet_id: PacketId, detail: impl FnOnce() -> String) {
    if !is_enabled() {
        return;
    }
    let mut step = step(StepKind::Stored, client_id, Some(packet_id));
    step.detail = detail();
    let mut recorder = recorder();
    let key = (Direction::FromClient, client_id.to_owned(), packet_id);
    if let Some(in_flight) = recorder.in_flight.get(&key) {
        (step.message, step.topic) = (in_flight.message, in_flight.topic.clone());
        recorder.add(step);
    }
}

/// Records that a PUBLISH was acknowledged to its publisher.
pub(crate) fn acknowledged(client_id: &str, packet_id: PacketId, detail: impl FnOnce() -> String) {
    if is_enabled() {
        end(
            Direction::FromClient,
            StepKind::Acknowledged,
            client_id,
            packet_id,
            detail(),
        );
    }
}

/// Records that a message was sent to a subscriber.
pub(crate) fn sent(client_id: &str, packet_id: Option<PacketId>, message: &Message, dup: bool) {
    if !is_enabled() {
        return;
    }
    let Some(mut step) = message_step(StepKind::Sent, client_id, packet_id, message) else {
        return;
    };
    step.detail = if dup { "redelivery" } else { "" }.to_owned();
    let mut recorder = recorder();
    match packet_id {
        Some(packet_id) => recorder.begin(Direction::ToClient, client_id, packet_id, &step),
        None => export::record(&recorder, &step, Direction::ToClient, SystemTime::now()),
    }
    recorder.add(step);
}

/// Records that a subscriber acknowledged a message.
pub(crate) fn taken(client_id: &str, acknowledgement: Acknowledgement) {
    if !is_enabled() {
        return;
    }
    let (packet_id, detail) = match acknowledgement {
        Acknowledgement::Puback(id) => (id, "PUBACK"),
        Acknowledgement::Pubcomp(id) => (id, "PUBCOMP"),
        // A QoS 2 delivery ends with PUBCOMP, unless PUBREC reports an error.
        Acknowledgement::Pubrec(id, code) if code.is_error() => (id, "PUBREC with an error"),
        Acknowledgement::Pubrec(..) => return,
    };
    end(
        Direction::ToClient,
        StepKind::Delivered,
        client_id,
        packet_id,
        detail.to_owned(),
    );
}

fn end(direction: Direction, kind: StepKind, client_id: &str, packet_id: PacketId, detail: String) {
    let mut step = step(kind, client_id, Some(packet_id));
    let mut recorder = recorder();
    let key = (direction, client_id.to_owned(), packet_id);
    if let Some(InFlight {
        message,
        topic,
        since,
    }) = recorder.in_flight.pop(&key)
    {
        let latency = since.elapsed().unwrap_or_default();
        step.detail = format!("{detail} after {}", format_latency(latency));
        (step.message, step.topic) = (message, topic);
        export::record(&recorder, &step, direction, since);
        recorder.add(step);
    }
}

/// Records that a delivery to a client was dropped, or that its PUBLISH was rejected.
pub(crate) fn lost(direction: Direction, client_id: &str, topic: &str, reason: &str) {
    if !is_enabled() {
        return;
    }
    let kind = match direction {
        Direction::ToClient => StepKind::Dropped,
        Direction::FromClient => StepKind::Refused,
    };
    let mut step = step(kind, client_id, None);
    step.topic = truncate_topic(topic);
    reason.clone_into(&mut step.detail);
    recorder().add(step);
}

fn format_latency(latency: Duration) -> String {
    format!("{:.1} ms", latency.as_secs_f64() * 1_000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trace(client: Option<&str>, topic: Option<&str>) -> TraceFilter {
        TraceFilter {
            client: client.map(str::to_owned),
            topic: topic.map(str::to_owned),
            until_ms: u64::MAX,
        }
    }

    fn recorder_of(traces: Vec<TraceFilter>) -> Recorder {
        Recorder {
            traces,
            steps: VecDeque::new(),
            others: VecDeque::new(),
            in_flight: LruCache::new(IN_FLIGHT_MAX),
            export: None,
        }
    }

    fn step_of(client_id: &str, topic: &str) -> TrailStep {
        TrailStep {
            topic: topic.to_owned(),
            ..step(StepKind::Sent, client_id, None)
        }
    }

    /// The expected value comes from the reference implementation of XXH3.
    #[test]
    fn the_fingerprint_is_stable() {
        assert_eq!(fingerprint(b"sensors/1", b"21.5"), 0xb934_8f3f_0090_3652);
    }

    #[test]
    fn the_fingerprint_separates_the_topic_from_the_payload() {
        assert_ne!(fingerprint(b"ab", b"c"), fingerprint(b"a", b"bc"));
    }

    #[test]
    fn only_a_client_trace_keeps_the_steps_of_other_clients() {
        let mut of_topic = recorder_of(vec![trace(None, Some("a/#"))]);
        let mut of_client = recorder_of(vec![trace(Some("c"), None)]);
        for recorder in [&mut of_topic, &mut of_client] {
            recorder.add(step_of("c", "b"));
            recorder.add(step_of("d", "a/b"));
        }
        assert_eq!((of_topic.steps.len(), of_topic.others.len()), (1, 0));
        assert_eq!((of_client.steps.len(), of_client.others.len()), (1, 1));
    }

    #[test]
    fn steps_are_bounded_and_a_trace_expires() {
        let mut recorder = recorder_of(vec![trace(Some("c"), None)]);
        for _ in 0..STEPS_MAX + 5 {
            recorder.add(step_of("c", "b"));
        }
        assert_eq!(recorder.steps.len(), STEPS_MAX);
        recorder.traces[0].until_ms = 1;
        recorder.steps.clear();
        recorder.add(step_of("c", "b"));
        assert!(recorder.steps.is_empty() && recorder.traces.is_empty());
    }
}
