//! Encoding of the commands for retained messages.

use codec::{TopicFilter, TopicName};

use super::field::{client_id_from_proto, narrow, present, shard_from_proto};
use super::message::{
    filter_from_proto, message_from_proto, message_to_proto, qos_from_proto, topic_from_proto,
};
use super::session_parts::identifier_from_proto;
use super::{EncodingError, proto};
use crate::model::command::{self, Command, Logging, RetainedCopy, RetainedLimits, RetainedRest};
use crate::model::ids::Epoch;

pub(super) fn set_retained_from_proto(set: proto::SetRetained) -> Result<Command, EncodingError> {
    Ok(Command::SetRetained(command::SetRetained {
        client_id: client_id_from_proto("SetRetained.client_id", &set.client_id)?,
        epoch: set.epoch.map(Epoch),
        message: message_from_proto(present("SetRetained.message", set.message)?)?,
        limits: RetainedLimits {
            messages_max: set.messages_max,
            bytes_max: set.bytes_max,
        },
    }))
}

pub(super) fn deliver_retained_from_proto(
    deliver: proto::DeliverRetained,
) -> Result<Command, EncodingError> {
    Ok(Command::DeliverRetained(command::DeliverRetained {
        client_id: client_id_from_proto("DeliverRetained.client_id", &deliver.client_id)?,
        epoch: Epoch(deliver.epoch),
        copies: deliver
            .copies
            .into_iter()
            .map(retained_copy_from_proto)
            .collect::<Result<_, _>>()?,
        last: deliver.last,
        rests: deliver
            .rests
            .into_iter()
            .map(filter_rest_from_proto)
            .collect::<Result<_, _>>()?,
    }))
}

pub(super) fn filter_rest_to_proto(
    (filter, rest): &(TopicFilter, Option<RetainedRest>),
) -> proto::FilterRest {
    proto::FilterRest {
        filter: filter.to_bytes(),
        rest: rest.as_ref().map(retained_rest_to_proto),
    }
}

fn filter_rest_from_proto(
    item: proto::FilterRest,
) -> Result<(TopicFilter, Option<RetainedRest>), EncodingError> {
    let filter = filter_from_proto("FilterRest.filter", item.filter)?;
    Ok((filter, item.rest.map(retained_rest_from_proto).transpose()?))
}

pub(super) fn retained_rest_to_proto(rest: &RetainedRest) -> proto::RetainedRest {
    proto::RetainedRest {
        newest: rest.newest.clone(),
        shard: rest.shard.0.into(),
        after: rest.after.as_ref().map(TopicName::to_bytes),
    }
}

pub(super) fn retained_rest_from_proto(
    rest: proto::RetainedRest,
) -> Result<RetainedRest, EncodingError> {
    let after = rest
        .after
        .map(|topic| topic_from_proto("RetainedRest.after", topic));
    Ok(RetainedRest {
        newest: rest.newest,
        shard: shard_from_proto("RetainedRest.shard", rest.shard)?,
        after: after.transpose()?.map(|topic| topic.detached()),
    })
}

pub(super) fn retained_copy_to_proto(copy: &RetainedCopy) -> proto::RetainedCopy {
    proto::RetainedCopy {
        message: Some(message_to_proto(&copy.message)),
        version: copy.version,
        is_owed: copy.is_owed,
        qos: copy.qos.as_u8().into(),
        identifier: copy.identifier.map(|identifier| identifier.get()),
        expires_in_ms: copy.expires_in_ms,
    }
}

fn retained_copy_from_proto(copy: proto::RetainedCopy) -> Result<RetainedCopy, EncodingError> {
    Ok(RetainedCopy {
        message: message_from_proto(present("RetainedCopy.message", copy.message)?)?,
        version: copy.version,
        is_owed: copy.is_owed,
        qos: qos_from_proto("RetainedCopy.qos", copy.qos)?,
        identifier: copy
            .identifier
            .map(|value| identifier_from_proto("RetainedCopy.identifier", value))
            .transpose()?,
        expires_in_ms: copy.expires_in_ms,
    })
}

pub(super) fn logging_to_proto(logging: Logging) -> proto::Logging {
    proto::Logging {
        shards: logging.shards.into(),
        messages_max: logging.limits.messages_max,
        bytes_max: logging.limits.bytes_max,
        expiry_max_s: logging.expiry_max_s,
        skips_queues: logging.skips_queues,
    }
}

pub(super) fn logging_from_proto(
    logging: Option<proto::Logging>,
) -> Result<Option<Logging>, EncodingError> {
    let Some(logging) = logging else {
        return Ok(None);
    };
    Ok(Some(Logging {
        shards: narrow("Logging.shards", logging.shards)?,
        limits: RetainedLimits {
            messages_max: logging.messages_max,
            bytes_max: logging.bytes_max,
        },
        expiry_max_s: logging.expiry_max_s,
        skips_queues: logging.skips_queues,
    }))
}
