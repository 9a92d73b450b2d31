//! Enforces the optional MQTT features that the configuration restricts and CONNACK advertises.

use std::time::Duration;

use codec::{
    Message, PacketId, PacketType, PayloadFormat, ProtocolVersion, Publish, Qos, ReasonCode,
    TopicName, Will,
};
use tokio::time::Instant;

use crate::access::refused::Refused;
use crate::access::sys_topics;
use crate::config::MqttConfig;
use crate::connection::Connection;
use crate::connection::end::End;
use crate::connection::session_store::SessionStore;
use crate::metrics::causes::{LossCause, RejectCause};
use crate::resources::overload::Resource;

/// How long a stalled client may consume its backlog before it is disconnected.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of a client before MQTT 5.0 whose PUBLISH was rejected for a shortage while it had a
/// backlog. Closing at once would prevent it from ever freeing that space (decision 0064).
#[derive(Clone, Copy, Debug)]
pub(super) struct Stall {
    resource: Resource,
    pub(super) closes_at: Instant,
}

impl Stall {
    /// Returns the end of the connection, once it is due.
    pub(super) fn end(self, now: Instant) -> Option<End> {
        (self.closes_at <= now).then(|| End::closed(self.resource.close_cause()))
    }
}

impl MqttConfig {
    /// Checks that the configuration allows the will of a CONNECT.
    pub(super) fn check_will(&self, will: &Will) -> Result<(), Refused> {
        let message = &will.message;
        if message.qos > self.max_qos {
            // [MQTT-3.2.2-12]
            return Err(Refused::of(RejectCause::MaxQos));
        }
        if message.retain && !self.retain_available {
            // [MQTT-3.2.2-13]
            return Err(Refused::of(RejectCause::Retain));
        }
        if !self.accepts_topic(message.topic.as_str()) {
            return Err(Refused::of(RejectCause::Topic));
        }
        if !self.accepts_payload(message) {
            return Err(Refused::of(RejectCause::PayloadFormat));
        }
        Ok(())
    }

    /// Returns whether the payload matches its Payload Format Indicator (section 3.3.2.3.2).
    fn accepts_payload(&self, message: &Message) -> bool {
        let format = message.properties.payload_format_indicator;
        !self.validate_payload_format
            || format != Some(PayloadFormat::Utf8)
            || std::str::from_utf8(&message.payload).is_ok()
    }
}

impl Connection {
    /// Checks a PUBLISH against the limits advertised in CONNACK. Exceeding them is a protocol
    /// violation, for which PUBACK and PUBREC have no reason code.
    pub(super) fn check_publish(&self, publish: &Publish) -> Result<(), End> {
        let mqtt = &self.broker.config.mqtt;
        if publish.qos > mqtt.max_qos {
            return Err(End::violation(
                ReasonCode::QosNotSupported,
                format!(
                    "PUBLISH QoS {} exceeds the server's Maximum QoS of {} [MQTT-3.2.2-11]",
                    publish.qos.as_u8(),
                    mqtt.max_qos.as_u8()
                ),
            ));
        }
        if publish.retain && !mqtt.retain_available {
            return Err(End::violation(
                ReasonCode::RetainNotSupported,
                "retained messages are disabled on this server; publish without the RETAIN flag \
                 [MQTT-3.2.2-14]",
            ));
        }
        Ok(())
    }

    /// Returns the reason why this client may not publish to `topic`, if there is one.
    pub(super) fn refusal(&self, topic: &TopicName, publish: &Publish) -> Option<LossCause> {
        if !self.broker.config.mqtt.accepts_topic(topic.as_str()) {
            return Some(LossCause::Topic);
        }
        if !sys_topics::is_open(topic, self.client.client_id.as_str()) {
            return Some(LossCause::Reserved);
        }
        if !self.client.may_publish(topic, publish) {
            return Some(LossCause::Acl);
        }
        None
    }

    /// Rejects a message but keeps the connection open, because a disconnected client would resend
    /// it on every reconnect. An MQTT 5.0 publisher gets the reason in PUBACK or PUBREC. At QoS 0
    /// and before 5.0, the protocol cannot report it.
    pub(super) fn reject_message(
        &mut self,
        packet_id: Option<PacketId>,
        qos: Qos,
        topic: &TopicName,
        cause: LossCause,
    ) {
        self.client.message_refused(topic, cause);
        if let Some(packet_id) = packet_id {
            self.refuse_publish(packet_id, qos, cause);
        }
    }

    /// Rejects a PUBLISH that exceeds the limit on User Properties.
    pub(super) fn on_oversized_publish(&mut self, publish: &Publish) -> Result<(), End> {
        self.spend_publish();
        self.tally.packet_received(PacketType::Publish);
        self.tally.received(publish.qos);
        self.wire.last_packet = Instant::now();
        let topic = self.topic_of(publish)?;
        self.check_publish(publish)?;
        let refusal = LossCause::UserProperties;
        self.reject_message(publish.packet_id, publish.qos, &topic, refusal);
        Ok(())
    }

    /// Returns whether the payload of a new message matches its Payload Format Indicator.
    pub(super) fn accepts_payload(&self, message: &Message) -> bool {
        self.broker.config.mqtt.accepts_payload(message)
    }

    /// Rejects a message because memory or disk space is low. An MQTT 5.0 client gets a reason
    /// code. An older client that expects an acknowledgement can only be disconnected (DESIGN
    /// section 7); it resends the message, and the shortage may have ended by then. If it has a
    /// backlog, it is stalled first.
    pub(super) fn reject_for_shortage(
        &mut self,
        packet_id: Option<PacketId>,
        message: &Message,
        resource: Resource,
    ) -> Result<(), End> {
        let cause = resource.loss_cause();
        if packet_id.is_some() && self.client.version < ProtocolVersion::V5 {
            self.client.message_refused(&message.topic, cause);
            return self.stall_or_close(resource);
        }
        self.reject_message(packet_id, message.qos, &message.topic, cause);
        Ok(())
    }

    fn stall_or_close(&mut self, resource: Resource) -> Result<(), End> {
        let client_id = &self.client.client_id;
        let shard = self.broker.cluster.shards.shard(self.client.shard);
        let has_backlog =
            shard.is_some_and(|shard| shard.with_machine(|machine| machine.has_backlog(client_id)));
        if has_backlog && let SessionStore::Hosted(hosted) = &mut self.session_store {
            hosted.stall = Some(Stall {
                resource,
                closes_at: Instant::now() + STALL_TIMEOUT,
            });
            return Ok(());
        }
        Err(End::closed(resource.close_cause()))
    }

    /// Returns whether to ignore a PUBLISH because it would overtake a rejected one. The client
    /// resends both, in order, on its next connection [MQTT-4.6.0-1].
    pub(super) fn is_stalled(&self, qos: Qos) -> bool {
        qos != Qos::AtMostOnce && self.session_store.stall().is_some()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use codec::MessageProperties;

    use super::*;
    use crate::config::Config;

    fn will(qos: Qos, payload: &'static [u8], format: Option<PayloadFormat>) -> Will {
        Will {
            message: Message {
                topic: TopicName::try_from("t").unwrap(),
                payload: Bytes::from_static(payload),
                qos,
                retain: false,
                properties: MessageProperties {
                    payload_format_indicator: format,
                    ..MessageProperties::default()
                },
            },
            delay_interval_s: 0,
        }
    }

    fn code(config: &MqttConfig, will: &Will) -> Option<ReasonCode> {
        config
            .check_will(will)
            .err()
            .map(|refused| refused.reason_code)
    }

    /// [MQTT-3.2.2-12]
    #[test]
    fn a_will_above_the_maximum_qos_is_refused() {
        let mut config = Config::default().mqtt;
        for (max, refused) in [(Qos::AtMostOnce, true), (Qos::AtLeastOnce, false)] {
            config.max_qos = max;
            let found = code(&config, &will(Qos::AtLeastOnce, b"", None));
            assert_eq!(found, refused.then_some(ReasonCode::QosNotSupported));
        }
    }

    #[test]
    fn the_payload_format_is_validated_only_if_configured() {
        let bad = will(Qos::AtMostOnce, b"\xFF", Some(PayloadFormat::Utf8));
        let mut config = Config::default().mqtt;
        assert_eq!(code(&config, &bad), None);
        config.validate_payload_format = true;
        assert_eq!(code(&config, &bad), Some(ReasonCode::PayloadFormatInvalid));
        for fine in [
            will(Qos::AtMostOnce, b"\xFF", None),
            will(Qos::AtMostOnce, b"\xFF", Some(PayloadFormat::Unspecified)),
            will(Qos::AtMostOnce, b"\xC3\xA4", Some(PayloadFormat::Utf8)),
        ] {
            assert_eq!(code(&config, &fine), None);
        }
    }
}
