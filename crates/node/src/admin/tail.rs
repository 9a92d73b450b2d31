//! `POST /topics/tail`: streams the messages on a topic filter as server-sent events.

use std::sync::Arc;
use std::time::SystemTime;

use axum::extract::State;
use axum::response::Response;
use axum::response::sse::Event;
use codec::{Publish, TopicFilter};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tokio::sync::mpsc;

use super::problem::Problem;
use super::request::{Json, NoParams, Params};
use super::{AdminState, events};
use crate::api::activity::{NewTail, TailedMessage};
use crate::base::timestamp::rfc_3339_millis;
use crate::broker::Broker;

/// The size of the part of a payload that is shown.
const PREVIEW_BYTES_MAX: usize = 1_024;
/// The number of previews that wait for a slow reader.
const UNREAD_MAX: usize = 1_024;

/// Subscribes to a filter at QoS 0 until the stream is dropped. `None` if the node does not allow it.
pub(crate) type Subscriber =
    fn(Arc<Broker>, TopicFilter) -> BoxFuture<'static, Option<BoxStream<'static, Publish>>>;

/// Handles `POST /topics/tail`.
pub(super) async fn tail(
    State(state): State<Arc<AdminState>>,
    _: Params<NoParams>,
    Json(NewTail { filter: text }): Json<NewTail>,
) -> Result<Response, Problem> {
    let broker = &state.queries()?.broker;
    let filter = TopicFilter::try_from(text.as_str())
        .map_err(|error| Problem::bad_request(format!("invalid filter {text:?}: {error}")))?;
    if filter.is_shared() {
        return Err(Problem::bad_request(
            "invalid filter: remove the $share/NAME/ prefix, or the tail would take the group's messages",
        ));
    }
    broker.cluster.serving().ok_or_else(Problem::no_quorum)?;
    let permit = events::admit_stream(&state)?;
    let subscribe = state
        .subscriber
        .get()
        .ok_or_else(Problem::reload_unavailable)?;
    let messages = subscribe(Arc::clone(broker), filter).await;
    let messages = messages.ok_or_else(|| {
        Problem::unavailable("this node rejected the subscription: see `holdfast refusals`")
    })?;
    let (sender, mut receiver) = mpsc::channel(UNREAD_MAX);
    tokio::spawn(async move {
        tokio::select! {
            () = sender.closed() => {}
            () = forward(messages, &sender) => {}
        }
        drop(permit);
    });
    let events = futures::stream::poll_fn(move |context| receiver.poll_recv(context));
    Ok(events::respond(
        events.take_until(state.stop.clone().cancelled_owned()),
    ))
}

/// Reads the subscription at its own pace, and drops what the reader has no room for. A slow reader
/// therefore uses none of the buffers that the node's clients share.
async fn forward(mut messages: BoxStream<'static, Publish>, sender: &mpsc::Sender<Event>) {
    let mut missed = 0_u64;
    while let Some(publish) = messages.next().await {
        let unread = UNREAD_MAX.saturating_sub(sender.capacity());
        let topic_bytes = publish.topic.as_ref().map_or(0, |it| it.as_bytes().len());
        match sender.try_reserve() {
            Ok(place) if has_room(unread, topic_bytes) => {
                place.send(to_event(&publish, std::mem::take(&mut missed)))
            }
            Ok(_) | Err(_) => missed = missed.saturating_add(1),
        }
    }
}

/// Returns whether a message may wait behind `unread` others. The longer its topic, the fewer those may be.
fn has_room(unread: usize, topic_bytes: usize) -> bool {
    unread.saturating_mul(topic_bytes) < UNREAD_MAX * PREVIEW_BYTES_MAX
}

fn to_event(publish: &Publish, missed: u64) -> Event {
    let message = TailedMessage {
        missed,
        at: rfc_3339_millis(SystemTime::now()),
        topic: publish
            .topic
            .as_ref()
            .map_or("", |topic| topic.as_str())
            .to_owned(),
        retain: publish.retain,
        payload_bytes: publish.payload.len(),
        preview: preview(&publish.payload),
    };
    let json = serde_json::to_string(&message).unwrap_or_default();
    Event::default().event("message").data(json)
}

/// Returns the start of a payload as text, with `\xNN` for each byte that is not UTF-8.
pub(super) fn preview(payload: &[u8]) -> String {
    let start = payload.get(..PREVIEW_BYTES_MAX).unwrap_or(payload);
    let parts = start
        .utf8_chunks()
        .map(|it| format!("{}{}", it.valid(), it.invalid().escape_ascii()));
    parts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_messages_with_long_topics_wait_for_a_reader() {
        assert!(has_room(UNREAD_MAX - 1, 1_000) && has_room(16, 65_535));
        assert!(!has_room(17, 65_535));
    }

    #[test]
    fn a_preview_is_limited_and_escapes_binary_data() {
        assert_eq!(preview(b"a\xFF\xC3\xA4"), "a\\xffä");
        assert_eq!(preview(&[b'x'; 2_000]).len(), PREVIEW_BYTES_MAX);
    }
}
