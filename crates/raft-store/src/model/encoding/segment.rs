//! Encoding of a queue segment. Body IDs and expiry times are stored as differences, and the options
//! of a delivery once per distinct value, so a delivery usually takes two to four bytes.

use std::collections::VecDeque;

use bytes::Bytes;
use codec::{Qos, Timestamp};
use prost::Message;
use session::{Body, BodyRef, Delivery, DeliveryPhase, DeliveryRecord};

use super::field::invalid;
use super::session_parts::{delivery_record_from_proto, delivery_record_to_proto};
use super::{EncodingError, from_bytes, proto};

/// Returns the record of a delivery that is queued.
#[must_use]
pub fn queued_record(delivery: &Delivery) -> DeliveryRecord {
    DeliveryRecord {
        body: delivery.body.id(),
        qos: delivery.qos,
        retain: delivery.retain,
        identifiers: delivery.identifiers.clone(),
        share: delivery.share.clone(),
        phase: DeliveryPhase::Queued,
    }
}

fn has_same_options(one: &Delivery, other: &Delivery) -> bool {
    (one.qos, one.retain, &one.identifiers, &one.share)
        == (other.qos, other.retain, &other.identifiers, &other.share)
}

/// Returns the difference from `previous` to `value`, and advances `previous`.
fn delta(previous: &mut u64, value: u64) -> i64 {
    let before = std::mem::replace(previous, value);
    value.wrapping_sub(before).cast_signed()
}

/// The inverse of [`delta`].
fn advance(previous: &mut u64, delta: i64) -> u64 {
    *previous = previous.wrapping_add_signed(delta);
    *previous
}

/// Encodes the deliveries of a segment.
#[must_use]
pub fn encode_segment(deliveries: &VecDeque<Delivery>) -> Vec<u8> {
    let mut record = proto::SegmentRecord::default();
    record.body_deltas.reserve_exact(deliveries.len());
    record.sizes.reserve_exact(deliveries.len());
    record.option_indexes.reserve_exact(deliveries.len());
    record.expires.reserve_exact(deliveries.len());
    let mut distinct: Vec<&Delivery> = Vec::new();
    let (mut last_body, mut last_expiry) = (0, 0);
    for delivery in deliveries {
        let body = delivery.body.reference();
        record.body_deltas.push(delta(&mut last_body, body.id));
        record.sizes.push(body.size_bytes);
        let known = distinct
            .iter()
            .position(|known| has_same_options(known, delivery));
        let index = known.unwrap_or(distinct.len());
        distinct.extend(known.is_none().then_some(delivery));
        record
            .option_indexes
            .push(u32::try_from(index).unwrap_or(u32::MAX));
        record.expires.push(body.expires_at.is_some());
        let expiry = body
            .expires_at
            .map(|at| delta(&mut last_expiry, at.as_millis()));
        record.expiry_deltas_ms.extend(expiry);
    }
    if distinct.len() == 1 {
        record.option_indexes.clear();
    }
    if record.expiry_deltas_ms.is_empty() {
        record.expires.clear();
    }
    let options = |delivery| proto::DeliveryRecord {
        body: 0,
        ..delivery_record_to_proto(&queued_record(delivery))
    };
    record.options = distinct.into_iter().map(options).collect();
    record.encode_to_vec()
}

/// Decodes the deliveries of a segment.
///
/// # Errors
/// Fails if the record is malformed.
pub fn decode_segment(bytes: Bytes) -> Result<VecDeque<Delivery>, EncodingError> {
    let record: proto::SegmentRecord = from_bytes("SegmentRecord", bytes)?;
    let options = record.options.into_iter().map(delivery_record_from_proto);
    let options = options.collect::<Result<Vec<_>, _>>()?;
    if options.iter().any(|one| one.qos == Qos::AtMostOnce) {
        return Err(invalid("SegmentRecord.options.qos", 0_u32));
    }
    let missing = |field| EncodingError::Missing { field };
    let mut sizes = record.sizes.into_iter();
    let mut expiries = record.expiry_deltas_ms.into_iter();
    let (mut last_body, mut last_expiry) = (0, 0);
    let mut deliveries = VecDeque::with_capacity(record.body_deltas.len());
    for (at, body_delta) in record.body_deltas.into_iter().enumerate() {
        let index = record.option_indexes.get(at).copied().unwrap_or(0);
        let chosen = usize::try_from(index).ok().and_then(|at| options.get(at));
        let chosen = chosen.ok_or_else(|| invalid("SegmentRecord.option_indexes", index))?;
        let expiry = match record.expires.get(at) {
            Some(true) => Some(
                expiries
                    .next()
                    .ok_or_else(|| missing("SegmentRecord.expiry_deltas_ms"))?,
            ),
            Some(false) | None => None,
        };
        let body = BodyRef {
            id: advance(&mut last_body, body_delta),
            size_bytes: sizes.next().ok_or_else(|| missing("SegmentRecord.sizes"))?,
            expires_at: expiry
                .map(|delta| Timestamp::from_millis(advance(&mut last_expiry, delta))),
        };
        deliveries.push_back(Delivery {
            body: Body::Stored(body),
            qos: chosen.qos,
            retain: chosen.retain,
            identifiers: chosen.identifiers.clone(),
            share: chosen.share.clone(),
        });
    }
    Ok(deliveries)
}
