//! `holdfast import sessions`: hands the sessions of mosquitto.db to a cluster, one request each.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use codec::{Message, PayloadFormat, TopicName, Utf8};
use serde::Serialize;
use serde_json::{Value, json};

use super::mosquitto_db::Session;
use crate::cli::api::{Api, escaped};
use crate::cli::{AnswerFormat, say};
use crate::error::StartError;

/// What became of the sessions of a file.
#[derive(Debug, Default, Serialize)]
struct Report {
    imported: usize,
    subscriptions: usize,
    queued: usize,
    existing: usize,
    refused: usize,
    /// What to know of single sessions, by client id.
    notes: BTreeMap<String, String>,
}

/// Imports each session that the cluster does not have, so it may be repeated.
///
/// # Errors
/// The node cannot be asked, or has refused a session; the others are imported then.
pub(super) fn import(
    api: &Api,
    sessions: BTreeMap<String, Session>,
    format: AnswerFormat,
) -> Result<(), StartError> {
    // A wrong token is said once, not for each session.
    api.get("/api/v1/config")?;
    let mut report = Report::default();
    for (client_id, session) in sessions {
        let path = format!("/api/v1/sessions/{}", escaped(&client_id));
        match api.put(&path, &body(&session)) {
            Ok(answer) if answer.get("created") == Some(&json!(true)) => {
                report.add(client_id, &session)
            }
            Ok(_) => report.existing += 1,
            Err(StartError::Refused(reason)) => {
                report.refused += 1;
                report
                    .notes
                    .insert(client_id, format!("not imported: {reason}"));
            }
            Err(error) => return Err(error),
        }
    }
    report.tell(format);
    match report.refused {
        0 => Ok(()),
        refused => Err(StartError::Refused(format!(
            "{refused} sessions were refused: mend what is said of each, and run the command again"
        ))),
    }
}

impl Report {
    fn add(&mut self, client_id: String, session: &Session) {
        self.imported += 1;
        self.subscriptions += session.subscriptions.len();
        self.queued += session.queue.len();
        if let open @ 1.. = session.open_handshakes {
            let note = format!(
                "{open} QoS 2 handshakes were open: their messages may be lost or come twice"
            );
            self.notes.insert(client_id, note);
        }
    }

    fn tell(&self, format: AnswerFormat) {
        if matches!(format, AnswerFormat::Json) {
            return say(&json!(self).to_string());
        }
        for (client_id, note) in &self.notes {
            say(&format!("{client_id:?}: {note}"));
        }
        say(&format!(
            "{} sessions with {} subscriptions and {} queued messages are imported",
            self.imported, self.subscriptions, self.queued
        ));
        if let existing @ 1.. = self.existing {
            say(&format!(
                "{existing} clients have a session here already, which stays as it is"
            ));
        }
    }
}

fn body(session: &Session) -> Value {
    let queue = session.queue.iter();
    let queue =
        queue.map(|(queued, ids)| json!({ "message": message(queued), "identifiers": ids }));
    json!({
        "user": session.user,
        "expires_in_s": session.expires_in_s,
        "subscriptions": session.subscriptions,
        "queue": queue.collect::<Value>(),
    })
}

fn message(message: &Message) -> Value {
    let properties = &message.properties;
    let pairs = properties.user_properties.iter();
    let pairs = pairs.map(|(name, value)| [name.as_str(), value.as_str()]);
    let correlation_data = properties.correlation_data.as_ref();
    json!({
        "topic": message.topic.as_str(),
        "payload_base64": STANDARD.encode(&message.payload),
        "qos": message.qos.as_u8(),
        "retain": message.retain,
        "message_expiry_interval_s": properties.message_expiry_interval,
        "content_type": properties.content_type.as_ref().map(Utf8::as_str),
        "response_topic": properties.response_topic.as_ref().map(TopicName::as_str),
        "correlation_data_base64": correlation_data.map(|bytes| STANDARD.encode(bytes)),
        "payload_is_utf8": properties.payload_format_indicator == Some(PayloadFormat::Utf8),
        "user_properties": pairs.collect::<Vec<_>>(),
    })
}
