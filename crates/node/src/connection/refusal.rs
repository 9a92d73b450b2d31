//! CONNECTs that are refused: what the client is told, what the log and the metrics say.

use codec::{Connack, Connect, DecodeError, Packet, ProtocolVersion, ReasonCode};

use crate::access::refused::Refused;
use crate::connection::Connection;
use crate::connection::login;
use crate::connection::reason_string::Audience;
use crate::connection::wire::Wire;
use crate::metrics::causes::RejectCause;
use crate::metrics::count;
use crate::transport::Origin;
use crate::transport::Spoken;

/// Tells the client and closes: there is no connection to serve.
pub(super) async fn refuse(
    mut wire: Wire,
    connect: &Connect,
    origin: &Origin,
    refused: Refused,
) -> Option<Connection> {
    let reason_code = refused.reason_code;
    let told = refused.cause.row();
    let cause = told.label;
    let (client_id, address) = (connect.client_id.as_str(), origin.address);
    let user = login::named_user(connect, origin);
    let user = user.as_deref();
    if is_flood(refused.cause) {
        tracing::debug!(client_id, user, %address, ?reason_code, cause, "CONNECT refused");
    } else {
        tracing::info!(client_id, user, %address, ?reason_code, cause, "CONNECT refused");
    }
    count::connection_rejected(&origin.listener, refused.cause);
    if let Some(code) = refused.code(connect.version) {
        let connack = Packet::Connack(Box::new(Connack::refusal(code)));
        Audience::of(connect).tell(&mut wire, connack, told.text);
    }
    wire.farewell().await;
    wire.close().await;
    None
}

/// What hits very many at once: the metrics say how many, and the log would only drown the rest.
fn is_flood(cause: RejectCause) -> bool {
    matches!(
        cause,
        RejectCause::ConnectRate
            | RejectCause::MemoryHigh
            | RejectCause::SessionsMax
            | RejectCause::LoginFailures
    )
}

/// A CONNECT that cannot be read gets a CONNACK only where the version is known and has a code for
/// it [MQTT-3.1.4-1]. Without a Reason String: what the client takes is not known.
pub(super) async fn refuse_malformed(mut wire: Wire, origin: &Origin, error: &DecodeError) {
    let version = wire.decoder.version();
    let reason_code = error.reason_code();
    let rule = error.rule(version.unwrap_or(ProtocolVersion::V311));
    // Over TLS the first bytes are seen only now.
    let mistaken = Spoken::Mqtt.mistaken(&wire.input);
    let rule = mistaken.unwrap_or_else(|| format!("{error} [{rule}]"));
    tracing::warn!(
        address = %origin.address, ?reason_code, rule,
        "protocol violation before CONNACK"
    );
    count::connection_rejected(&origin.listener, RejectCause::Protocol);
    count::violation(reason_code);
    let code = match (version, error) {
        (Some(ProtocolVersion::V5), _) => Some((ProtocolVersion::V5, reason_code)),
        // Bridges of older versions set the highest bit.
        (_, DecodeError::UnsupportedProtocolVersion { level }) if *level & 0x7F > 5 => {
            Some((ProtocolVersion::V5, ReasonCode::UnsupportedProtocolVersion))
        }
        (version, _) => error
            .connack_return_code()
            .and_then(ReasonCode::from_connack_return_code)
            .map(|code| (version.unwrap_or(ProtocolVersion::V311), code)),
    };
    if let Some((version, reason_code)) = code {
        let connack = Connack::refusal(reason_code);
        wire.send(&Packet::Connack(Box::new(connack)), version);
    }
    wire.farewell().await;
    wire.close().await;
}
