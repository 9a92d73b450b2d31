//! Encoding of sessions imported from another broker.

use super::command::{filter_subscription_from_proto, filter_subscription_to_proto};
use super::field::{client_id_from_proto, client_id_to_proto, owner_from_proto, present};
use super::message::{message_from_proto, message_to_proto};
use super::session_parts::{identifier_from_proto, limits_from_proto, limits_to_proto};
use super::{EncodingError, proto};
use crate::model::command::{Command, ImportSession, QueuedMessage};

pub(super) fn import_to_proto(import: &ImportSession) -> proto::ImportSession {
    let filters = import.filters.iter().map(filter_subscription_to_proto);
    let queue = import.queue.iter().map(|queued| proto::QueuedMessage {
        message: Some(message_to_proto(&queued.message)),
        identifiers: queued.identifiers.iter().map(|id| id.get()).collect(),
    });
    proto::ImportSession {
        client_id: client_id_to_proto(&import.client_id),
        owner: import.owner.as_ref().map(codec::Utf8::to_bytes),
        session_expiry_interval_s: import.session_expiry_interval_s,
        limits: Some(limits_to_proto(import.limits)),
        filters: filters.collect(),
        queue: queue.collect(),
        position: import.position,
    }
}

pub(super) fn import_from_proto(import: proto::ImportSession) -> Result<Command, EncodingError> {
    let filters = import
        .filters
        .into_iter()
        .map(filter_subscription_from_proto);
    let queue = import.queue.into_iter().map(queued_from_proto);
    Ok(Command::ImportSession(Box::new(ImportSession {
        client_id: client_id_from_proto("ImportSession.client_id", &import.client_id)?,
        owner: owner_from_proto("ImportSession.owner", import.owner)?,
        session_expiry_interval_s: import.session_expiry_interval_s,
        limits: limits_from_proto(present("ImportSession.limits", import.limits)?)?,
        filters: filters.collect::<Result<_, _>>()?,
        queue: queue.collect::<Result<_, _>>()?,
        position: import.position,
    })))
}

fn queued_from_proto(queued: proto::QueuedMessage) -> Result<QueuedMessage, EncodingError> {
    let identifier = |value| identifier_from_proto("QueuedMessage.identifiers", value);
    let identifiers = queued.identifiers.into_iter().map(identifier);
    Ok(QueuedMessage {
        message: message_from_proto(present("QueuedMessage.message", queued.message)?)?,
        identifiers: identifiers.collect::<Result<_, _>>()?,
    })
}
