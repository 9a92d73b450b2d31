//! Encoding of the commands that purge a queue, and that declare the queue of a sink.

use codec::{ClientId, TopicFilter};

use super::field::{client_id_from_proto, client_id_to_proto};
use super::message::filter_from_proto;
use super::proto::command::Kind;
use super::{EncodingError, proto};
use crate::model::command::{Command, DeclareSink};
use crate::model::ids::Epoch;

pub(super) fn purge_to_proto(client_id: &ClientId, before: u64, epoch: Option<Epoch>) -> Kind {
    Kind::PurgeQueue(proto::PurgeQueue {
        client_id: client_id_to_proto(client_id),
        before,
        epoch: epoch.map(|it| it.0),
    })
}

pub(super) fn purge_from_proto(purge: &proto::PurgeQueue) -> Result<Command, EncodingError> {
    Ok(Command::PurgeQueue {
        client_id: client_id_from_proto("PurgeQueue.client_id", &purge.client_id)?,
        before: purge.before,
        epoch: purge.epoch.map(Epoch),
    })
}

pub(super) fn sink_to_proto(sink: &DeclareSink) -> Kind {
    Kind::DeclareSink(proto::DeclareSink {
        client_id: client_id_to_proto(&sink.client_id),
        expected_epoch: sink.expected.map(|it| it.0),
        filters: sink.filters.iter().map(TopicFilter::to_bytes).collect(),
        messages_max: sink.messages_max,
        bytes_max: sink.bytes_max,
        session_expiry_interval_s: sink.session_expiry_interval_s,
    })
}

pub(super) fn sink_from_proto(sink: proto::DeclareSink) -> Result<Command, EncodingError> {
    let filters = sink.filters.into_iter();
    let filters = filters.map(|it| filter_from_proto("DeclareSink.filters", it));
    Ok(Command::DeclareSink(Box::new(DeclareSink {
        client_id: client_id_from_proto("DeclareSink.client_id", &sink.client_id)?,
        expected: sink.expected_epoch.map(Epoch),
        filters: filters.collect::<Result<_, _>>()?,
        messages_max: sink.messages_max,
        bytes_max: sink.bytes_max,
        session_expiry_interval_s: sink.session_expiry_interval_s,
    })))
}
