//! `holdfast import sessions`: creates the sessions of mosquitto.db, with one request each.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use codec::{Message, PayloadFormat, TopicName, Utf8};
use serde::Serialize;

use super::ImportError;
use super::mosquitto_db::Session;
use crate::api::config::EffectiveConfig;
use crate::api::messages::NewMessage;
use crate::api::sessions::{NewSession, QueuedMessage, SessionImported};
use crate::cli::CliError;
use crate::cli::api::{Api, escaped};
use crate::cli::output::{OutputFormat, counted, print_json, print_line, printable};

/// The result of the import, and its `--json` output.
#[derive(Debug, Default, Serialize)]
struct Report {
    imported: usize,
    subscriptions: usize,
    queued: usize,
    existing: usize,
    refused: usize,
    /// Warnings about individual sessions, by client ID.
    notes: BTreeMap<String, String>,
}

/// Imports the sessions that do not exist in the cluster, so the command can be repeated safely.
///
/// # Errors
/// A request fails. If the node rejects a session, the remaining ones are still imported.
pub(super) fn import(
    api: &Api,
    sessions: BTreeMap<String, Session>,
    format: OutputFormat,
) -> Result<(), CliError> {
    // Reports an invalid token once, instead of once per session.
    api.get::<EffectiveConfig>("/api/v1/config")?;
    let mut report = Report::default();
    for (client_id, session) in sessions {
        let path = format!("/api/v1/sessions/{}", escaped(&client_id));
        match api.put(&path, &body(&session)) {
            Ok(SessionImported { created: true }) => report.add(client_id, &session),
            Ok(SessionImported { created: false }) => report.existing += 1,
            Err(reason @ (CliError::Rejected(_) | CliError::UnexpectedStatus { .. })) => {
                report.refused += 1;
                report
                    .notes
                    .insert(client_id, format!("not imported: {reason}"));
            }
            Err(error) => return Err(error),
        }
    }
    report.print(format);
    match report.refused {
        0 => Ok(()),
        count => Err(ImportError::SessionsRejected { count }.into()),
    }
}

impl Report {
    fn add(&mut self, client_id: String, session: &Session) {
        self.imported += 1;
        self.subscriptions += session.subscriptions.len();
        self.queued += session.queue.len();
        if let open @ 1.. = session.open_handshakes {
            let note = format!(
                "{}: the affected messages may be lost or duplicated",
                counted(open, "incomplete QoS 2 handshake")
            );
            self.notes.insert(client_id, note);
        }
    }

    fn print(&self, format: OutputFormat) {
        if format == OutputFormat::Json {
            return print_json(self);
        }
        for (client_id, note) in &self.notes {
            print_line(&format!("{client_id:?}: {}", printable(note)));
        }
        print_line(&format!(
            "imported {} with {} and {}",
            counted(self.imported, "session"),
            counted(self.subscriptions, "subscription"),
            counted(self.queued, "queued message")
        ));
        if let existing @ 1.. = self.existing {
            print_line(&format!(
                "skipped {}",
                counted(existing, "existing session")
            ));
        }
    }
}

fn body(session: &Session) -> NewSession {
    let queue = session.queue.iter().map(|(queued, ids)| QueuedMessage {
        message: message(queued),
        identifiers: ids.clone(),
    });
    NewSession {
        user: session.user.clone(),
        expires_in_s: session.expires_in_s,
        subscriptions: session.subscriptions.clone(),
        queue: queue.collect(),
    }
}

fn message(message: &Message) -> NewMessage {
    let properties = &message.properties;
    let text = |text: &Utf8| text.as_str().to_owned();
    let topic = |topic: &TopicName| topic.as_str().to_owned();
    let pairs = properties.user_properties.iter();
    let correlation_data = properties.correlation_data.as_ref();
    NewMessage {
        topic: topic(&message.topic),
        payload: None,
        payload_base64: Some(STANDARD.encode(&message.payload)),
        qos: message.qos.as_u8(),
        retain: message.retain,
        message_expiry_interval_s: properties.message_expiry_interval,
        content_type: properties.content_type.as_ref().map(text),
        response_topic: properties.response_topic.as_ref().map(topic),
        correlation_data_base64: correlation_data.map(|bytes| STANDARD.encode(bytes)),
        payload_is_utf8: properties.payload_format_indicator == Some(PayloadFormat::Utf8),
        user_properties: pairs
            .map(|(name, value)| (text(name), text(value)))
            .collect(),
    }
}
