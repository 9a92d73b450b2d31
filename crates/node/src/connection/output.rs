//! The bytes that wait to be written to a client.
//!
//! A large payload is not copied into the buffer at once. Its recipients share it, and each copies
//! one slice per turn, so that a broadcast neither multiplies its memory nor occupies the node.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use codec::{
    EncodeError, Message, ProtocolVersion, PublishHeader, encode_publish, encode_publish_head,
};

use crate::delivery::budget::{BufferBudget, SharedPayload};
use crate::transport::Writer;

/// Size from which a payload is shared instead of copied.
const SHARED_BYTES_MIN: usize = 16 * 1024;
/// Bytes of shared payloads that a connection writes per turn.
const SLICE_BYTES: usize = 64 * 1024;

/// The output of a connection, in order: `ready`, then each part.
#[derive(Debug, Default)]
pub(super) struct Output {
    ready: BytesMut,
    parts: VecDeque<Part>,
    /// Whether the next slice has waited for a turn. It waits only once, because other events of a
    /// busy connection may interrupt every wait.
    has_waited: bool,
}

/// A shared payload, and the packets that follow it.
#[derive(Debug)]
struct Part {
    payload: Arc<SharedPayload>,
    /// Bytes of the payload that were moved to `ready`.
    taken: usize,
    after: BytesMut,
}

impl Part {
    fn rest(&self) -> &[u8] {
        self.payload.bytes.get(self.taken..).unwrap_or_default()
    }
}

impl Output {
    /// Returns the number of bytes to write.
    pub(super) fn len(&self) -> usize {
        let shared = self.parts.iter().map(|part| part.rest().len());
        shared.fold(self.own_bytes(), usize::saturating_add)
    }

    /// Returns the number of bytes to write that are not part of a shared payload.
    pub(super) fn own_bytes(&self) -> usize {
        let after = self.parts.iter().map(|part| part.after.len());
        after.fold(self.ready.len(), usize::saturating_add)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.parts.is_empty()
    }

    /// Discards everything, and frees the buffers.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Returns the buffer to append the next packet to.
    pub(super) fn end(&mut self) -> &mut BytesMut {
        let last = self.parts.back_mut();
        last.map_or(&mut self.ready, |part| &mut part.after)
    }

    /// Appends a PUBLISH.
    ///
    /// # Errors
    /// The packet cannot be encoded; nothing was appended.
    pub(super) fn publish(
        &mut self,
        header: &PublishHeader<'_>,
        message: &Message,
        version: ProtocolVersion,
        budget: &Arc<BufferBudget>,
    ) -> Result<(), EncodeError> {
        if message.payload.len() < SHARED_BYTES_MIN {
            return encode_publish(header, message, version, self.end());
        }
        encode_publish_head(header, message, version, self.end())?;
        self.parts.push_back(Part {
            payload: budget.share_payload(&message.payload),
            taken: 0,
            after: BytesMut::new(),
        });
        Ok(())
    }

    /// Writes some of the output, or flushes `writer` if there is none. Frees the buffers once they
    /// are empty, because the connection may go idle. Cancel-safe.
    pub(super) async fn write(&mut self, writer: &mut Writer) -> io::Result<usize> {
        if self.ready.is_empty()
            && let Some(part) = self.parts.front()
        {
            if !std::mem::replace(&mut self.has_waited, true) {
                // Boxed, so that it takes no memory in connections without large payloads.
                Box::pin(part.payload.turn()).await;
            }
            self.has_waited = false;
            self.take_slice();
        }
        let written = writer.write(&mut self.ready).await?;
        if self.is_empty() {
            self.clear();
        } else if self.ready.is_empty() {
            self.ready = BytesMut::new();
        }
        Ok(written)
    }

    /// Writes all of the output.
    pub(super) async fn write_all(&mut self, writer: &mut Writer) -> io::Result<()> {
        while !self.is_empty() {
            self.write(writer).await?;
        }
        Ok(())
    }

    fn take_slice(&mut self) {
        while self.ready.len() < SLICE_BYTES
            && let Some(part) = self.parts.front_mut()
        {
            let rest = part.rest();
            let slice = rest.get(..SLICE_BYTES.saturating_sub(self.ready.len()));
            let slice = slice.unwrap_or(rest);
            self.ready.extend_from_slice(slice);
            part.taken = part.taken.saturating_add(slice.len());
            if let Some(part) = self.parts.pop_front_if(|part| part.rest().is_empty()) {
                self.ready.extend_from_slice(&part.after);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use codec::{MessageProperties, Qos, TopicForm, TopicName};

    use super::*;

    const HEADER: PublishHeader<'_> = PublishHeader {
        dup: false,
        qos: Qos::AtMostOnce,
        retain: false,
        packet_id: None,
        topic_form: TopicForm::Name,
        waited_s: 0,
        subscription_identifiers: &[],
    };

    fn message(bytes: usize) -> Message {
        Message {
            topic: TopicName::try_from("t").unwrap(),
            payload: (0..251_u8).cycle().take(bytes).collect(),
            qos: Qos::AtMostOnce,
            retain: false,
            properties: MessageProperties::default(),
        }
    }

    #[test]
    fn slices_add_up_to_the_packets() {
        let budget = BufferBudget::new(usize::MAX);
        let (mut output, mut expected) = (Output::default(), BytesMut::new());
        for bytes in [9, SHARED_BYTES_MIN, SLICE_BYTES, 7, 200_001, 20_000, 5] {
            let (message, version) = (message(bytes), ProtocolVersion::V5);
            output.publish(&HEADER, &message, version, &budget).unwrap();
            encode_publish(&HEADER, &message, version, &mut expected).unwrap();
        }
        let mut written = Vec::new();
        while !output.is_empty() {
            assert_eq!(written.len() + output.len(), expected.len());
            output.take_slice();
            written.extend_from_slice(&output.ready.split());
        }
        assert!(written == expected);
    }

    #[test]
    fn equal_payloads_are_counted_once() {
        let budget = BufferBudget::new(usize::MAX);
        let outputs = [100_000, 100_000, 50_000].map(|bytes| {
            let (mut output, version) = (Output::default(), ProtocolVersion::V311);
            let published = output.publish(&HEADER, &message(bytes), version, &budget);
            published.map(|()| output).unwrap()
        });
        assert_eq!(budget.used(), 150_000);
        assert!(outputs.iter().all(|output| output.own_bytes() < 16));
        drop(outputs);
        assert_eq!(budget.used(), 0);
    }
}
