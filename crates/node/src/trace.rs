//! Where is my message: each step of its way, as this node sees it.
//!
//! Nothing on the way carries a mark: a message is known by its topic and payload, on every node. While
//! nobody asks, a step costs one look at a flag.

mod export;

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::num::NonZeroUsize;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use codec::{Message, PacketId, Utf8};
use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};
use raft_store::{Acknowledgement, Settings};
use serde::{Deserialize, Serialize};

use crate::base::proto::query::TrailStep;
use crate::base::timestamp::millis;

/// Which way a message went.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Direction {
    /// The client does not get it.
    ToClient,
    /// The client published it, and nobody gets it.
    FromClient,
}
use router::covers;

pub(crate) use export::run as export;

/// Steps that are kept; older ones are forgotten.
const STEPS_MAX: usize = 20_000;
/// Packets whose acknowledgement is still to come.
const UNDER_WAY_MAX: NonZeroUsize = NonZeroUsize::new(20_000).expect("not 0");
/// Bytes of a topic that are kept.
const TOPIC_BYTES_MAX: usize = 256;
/// The name of a setting that asks for steps.
const PREFIX: &str = "trace/";

/// Whose messages are looked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Trail {
    /// What this client publishes and gets.
    pub(crate) client: Option<String>,
    /// Messages on these topics.
    pub(crate) topic: Option<String>,
    /// In milliseconds since 1970.
    pub(crate) until_ms: u64,
}

/// A packet that will be acknowledged.
#[derive(Clone, Debug)]
struct UnderWay {
    message: u64,
    topic: String,
    since: SystemTime,
}

/// From a client, or to it.
type PacketName = (Direction, String, PacketId);

#[derive(Debug)]
struct Recorder {
    trails: Vec<Trail>,
    /// Of the messages that are looked for.
    steps: VecDeque<TrailStep>,
    /// Of all others, as long as a client is looked for: they may be on their way to somebody else.
    others: VecDeque<TrailStep>,
    under_way: LruCache<PacketName, UnderWay>,
    export: Option<export::Sampler>,
}

static IS_ON: AtomicBool = AtomicBool::new(false);
/// While nobody looks for messages, only those whose name is below it are noted, for the export.
static BELOW: AtomicU64 = AtomicU64::new(0);
static RECORDER: LazyLock<Mutex<Recorder>> = LazyLock::new(|| {
    Mutex::new(Recorder {
        trails: Vec::new(),
        steps: VecDeque::new(),
        others: VecDeque::new(),
        under_way: LruCache::new(UNDER_WAY_MAX),
        export: None,
    })
});

fn recorder() -> MutexGuard<'static, Recorder> {
    RECORDER.lock()
}

fn is_on() -> bool {
    IS_ON.load(Ordering::Relaxed)
}

impl Trail {
    /// What the setting of a trail is called.
    pub(crate) fn setting(id: &str) -> Utf8 {
        Utf8::try_from(format!("{PREFIX}{id}").as_str()).unwrap_or_default()
    }

    /// The trail that is called so.
    pub(crate) fn find(settings: &Settings, id: &str) -> Option<Self> {
        serde_json::from_slice(&settings.get(&Self::setting(id))?.value).ok()
    }

    /// All trails with the names of their settings.
    pub(crate) fn all(settings: &Settings) -> impl Iterator<Item = (&Utf8, Self)> {
        let first = Utf8::try_from(PREFIX).unwrap_or_default();
        let settings = settings.range(first..);
        let settings = settings.take_while(|(name, _)| name.as_str().starts_with(PREFIX));
        settings.filter_map(|(name, setting)| {
            Some((name, serde_json::from_slice(&setting.value).ok()?))
        })
    }

    pub(crate) fn is_over(&self, now: SystemTime) -> bool {
        millis(now) >= self.until_ms
    }

    /// Whether a step is of a message that is looked for.
    fn means(&self, step: &TrailStep) -> bool {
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

/// The cluster looks for these messages from now on.
pub(crate) fn look_for(settings: &Settings) {
    let now = SystemTime::now();
    let trails = Trail::all(settings).map(|(_, trail)| trail);
    let trails: Vec<Trail> = trails.filter(|trail| !trail.is_over(now)).collect();
    if trails.is_empty() && !is_on() {
        return;
    }
    let mut recorder = recorder();
    if recorder.trails != trails {
        recorder.trails = trails;
        recorder.switch();
    }
}

/// The steps of messages that a trail means, and of those that are named.
pub(crate) fn steps(trail: &Trail, messages: &[u64]) -> Vec<TrailStep> {
    let recorder = recorder();
    let is_named = |step: &TrailStep| messages.contains(&step.message);
    let steps = recorder
        .steps
        .iter()
        .filter(|step| trail.means(step) || is_named(step));
    let others = recorder.others.iter().filter(|step| is_named(step));
    steps.chain(others).cloned().collect()
}

impl Recorder {
    fn switch(&mut self) {
        let is_on = !self.trails.is_empty() || self.export.is_some();
        let sampled = self.export.as_ref().map_or(0, export::Sampler::below);
        let below = if self.trails.is_empty() {
            sampled
        } else {
            u64::MAX
        };
        BELOW.store(below, Ordering::Relaxed);
        IS_ON.store(is_on, Ordering::Relaxed);
        if !is_on {
            self.under_way.clear();
        }
        if self.trails.is_empty() {
            self.others = VecDeque::new();
        }
    }

    fn add(&mut self, step: TrailStep) {
        let now = SystemTime::now();
        if self.trails.iter().any(|trail| trail.is_over(now)) {
            self.trails.retain(|trail| !trail.is_over(now));
            self.switch();
        }
        let steps = if self.trails.iter().any(|trail| trail.means(&step)) {
            &mut self.steps
        } else if self.trails.iter().any(|trail| trail.client.is_some()) {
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
        let under_way = UnderWay {
            message: step.message,
            topic: step.topic.clone(),
            since: SystemTime::now(),
        };
        self.under_way
            .put((direction, client_id.to_owned(), packet_id), under_way);
    }
}

/// Names a message by what is in it.
fn name(message: &Message) -> u64 {
    // With the same keys in every process.
    let mut hasher = DefaultHasher::new();
    message.topic.as_bytes().hash(&mut hasher);
    message.payload.hash(&mut hasher);
    // 0 and the highest number stand for other things.
    hasher.finish().clamp(1, u64::MAX - 1)
}

fn step(kind: &str, client_id: &str, packet_id: Option<PacketId>) -> TrailStep {
    let at = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    TrailStep {
        at_us: u64::try_from(at.unwrap_or_default().as_micros()).unwrap_or(u64::MAX),
        step: kind.to_owned(),
        client_id: client_id.to_owned(),
        packet_id: packet_id.map_or(0, |id| u32::from(id.get())),
        ..TrailStep::default()
    }
}

/// `None`: nobody wants to know it.
fn of_message(
    kind: &str,
    client_id: &str,
    packet_id: Option<PacketId>,
    message: &Message,
) -> Option<TrailStep> {
    let name = name(message);
    (name < BELOW.load(Ordering::Relaxed)).then(|| TrailStep {
        topic: shortened(message.topic.as_str()),
        message: name,
        ..step(kind, client_id, packet_id)
    })
}

fn shortened(topic: &str) -> String {
    let end = topic.floor_char_boundary(TOPIC_BYTES_MAX);
    topic.get(..end).unwrap_or_default().to_owned()
}

/// A client publishes a message.
pub(crate) fn received(client_id: &str, packet_id: Option<PacketId>, message: &Message) {
    if !is_on() {
        return;
    }
    let Some(mut step) = of_message("received", client_id, packet_id, message) else {
        return;
    };
    let (qos, bytes) = (message.qos as u8, message.payload.len());
    let retained = if message.retain { ", retained" } else { "" };
    step.detail = format!("QoS {qos}, {bytes} bytes{retained}");
    let mut recorder = recorder();
    match packet_id {
        Some(packet_id) => recorder.begin(Direction::FromClient, client_id, packet_id, &step),
        None => export::passed(&recorder, &step, Direction::FromClient, SystemTime::now()),
    }
    recorder.add(step);
}

/// A majority of the nodes has the message, and it was handed to the sessions of a shard.
pub(crate) fn stored(client_id: &str, packet_id: PacketId, detail: impl FnOnce() -> String) {
    if !is_on() {
        return;
    }
    let mut step = step("stored", client_id, Some(packet_id));
    step.detail = detail();
    let mut recorder = recorder();
    let key = (Direction::FromClient, client_id.to_owned(), packet_id);
    if let Some(under_way) = recorder.under_way.get(&key) {
        (step.message, step.topic) = (under_way.message, under_way.topic.clone());
        recorder.add(step);
    }
}

/// The publisher is answered.
pub(crate) fn answered(client_id: &str, packet_id: PacketId, detail: impl FnOnce() -> String) {
    if is_on() {
        end(
            Direction::FromClient,
            ("acknowledged", client_id),
            packet_id,
            detail(),
        );
    }
}

/// A message is on its way to a subscriber.
pub(crate) fn sent(client_id: &str, packet_id: Option<PacketId>, message: &Message, dup: bool) {
    if !is_on() {
        return;
    }
    let Some(mut step) = of_message("sent", client_id, packet_id, message) else {
        return;
    };
    step.detail = if dup { "again" } else { "" }.to_owned();
    let mut recorder = recorder();
    match packet_id {
        Some(packet_id) => recorder.begin(Direction::ToClient, client_id, packet_id, &step),
        None => export::passed(&recorder, &step, Direction::ToClient, SystemTime::now()),
    }
    recorder.add(step);
}

/// A subscriber has acknowledged something.
pub(crate) fn taken(client_id: &str, acknowledgement: Acknowledgement) {
    if !is_on() {
        return;
    }
    let (packet_id, detail) = match acknowledgement {
        Acknowledgement::Puback(id) => (id, "PUBACK"),
        Acknowledgement::Pubcomp(id) => (id, "PUBCOMP"),
        // The way ends with PUBCOMP, or with an error here.
        Acknowledgement::Pubrec(id, code) if code.is_error() => (id, "PUBREC with an error"),
        Acknowledgement::Pubrec(..) => return,
    };
    end(
        Direction::ToClient,
        ("taken", client_id),
        packet_id,
        detail.to_owned(),
    );
}

fn end(direction: Direction, (kind, client_id): (&str, &str), packet_id: PacketId, detail: String) {
    let mut step = step(kind, client_id, Some(packet_id));
    let mut recorder = recorder();
    let key = (direction, client_id.to_owned(), packet_id);
    if let Some(UnderWay {
        message,
        topic,
        since,
    }) = recorder.under_way.pop(&key)
    {
        let took = since.elapsed().unwrap_or_default();
        step.detail = format!("{detail} after {}", shown(took));
        (step.message, step.topic) = (message, topic);
        export::passed(&recorder, &step, direction, since);
        recorder.add(step);
    }
}

/// A message that a client does not get, or published in vain.
pub(crate) fn lost(direction: Direction, client_id: &str, topic: &str, reason: &str) {
    if !is_on() {
        return;
    }
    let kind = match direction {
        Direction::ToClient => "dropped",
        Direction::FromClient => "refused",
    };
    let mut step = step(kind, client_id, None);
    step.topic = shortened(topic);
    reason.clone_into(&mut step.detail);
    recorder().add(step);
}

fn shown(took: Duration) -> String {
    format!("{:.1} ms", took.as_secs_f64() * 1_000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trail(client: Option<&str>, topic: Option<&str>) -> Trail {
        Trail {
            client: client.map(str::to_owned),
            topic: topic.map(str::to_owned),
            until_ms: u64::MAX,
        }
    }

    fn recorder_of(trails: Vec<Trail>) -> Recorder {
        Recorder {
            trails,
            steps: VecDeque::new(),
            others: VecDeque::new(),
            under_way: LruCache::new(UNDER_WAY_MAX),
            export: None,
        }
    }

    fn step_of(client_id: &str, topic: &str) -> TrailStep {
        TrailStep {
            topic: topic.to_owned(),
            ..step("sent", client_id, None)
        }
    }

    #[test]
    fn a_topic_is_looked_for_alone_and_a_client_with_those_that_it_may_reach() {
        let mut of_topic = recorder_of(vec![trail(None, Some("a/#"))]);
        let mut of_client = recorder_of(vec![trail(Some("c"), None)]);
        for recorder in [&mut of_topic, &mut of_client] {
            recorder.add(step_of("c", "b"));
            recorder.add(step_of("d", "a/b"));
        }
        assert_eq!((of_topic.steps.len(), of_topic.others.len()), (1, 0));
        assert_eq!((of_client.steps.len(), of_client.others.len()), (1, 1));
    }

    #[test]
    fn what_is_kept_is_bounded_and_a_trail_ends() {
        let mut recorder = recorder_of(vec![trail(Some("c"), None)]);
        for _ in 0..STEPS_MAX + 5 {
            recorder.add(step_of("c", "b"));
        }
        assert_eq!(recorder.steps.len(), STEPS_MAX);
        recorder.trails[0].until_ms = 1;
        recorder.steps.clear();
        recorder.add(step_of("c", "b"));
        assert!(recorder.steps.is_empty() && recorder.trails.is_empty());
    }
}
