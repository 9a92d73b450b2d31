//! Messages in the JSON format of CloudEvents 1.0. The bytes depend only on the stream and the message, so
//! every retry has the same body.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mime::Mime;
use serde::Serialize;
use serde::de::IgnoredAny;

use super::item::Item;
use crate::base::timestamp;

/// The attributes of an event. Its data follows them.
#[derive(Serialize)]
struct Attributes<'a> {
    specversion: &'static str,
    id: &'a str,
    source: String,
    r#type: &'static str,
    subject: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    datacontenttype: &'a str,
    mqttqos: u8,
    mqttretain: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    mqttclientid: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mqttusername: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mqttproperties: Option<String>,
}

/// Returns the ID of a message. One at QoS 0 is sent only once, and gets a random one.
pub(super) fn id(stream: &str, item: &Item) -> String {
    match item.position {
        Some(position) => format!("{stream}-{position}"),
        None => format!("{:032x}", rand::random::<u128>()),
    }
}

/// Encodes one event.
pub(super) fn encode(sink: &str, id: &str, item: &Item) -> String {
    let message = &item.message;
    let declared = message.properties.content_type.as_ref();
    let declared = declared.and_then(|text| media_type(text.as_str()));
    let is_declared_json = declared
        .as_ref()
        .map(|it| it.subtype() == mime::JSON || it.suffix() == Some(mime::JSON));
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let (content_type, member, data) = match std::str::from_utf8(&message.payload) {
        // The text is embedded as it is, so that numbers keep their precision.
        Ok(text)
            if is_declared_json != Some(false)
                && serde_json::from_str::<IgnoredAny>(text).is_ok() =>
        {
            ("application/json", "data", text.to_owned())
        }
        Ok(text) if is_declared_json != Some(true) => ("text/plain", "data", quoted(text)),
        Ok(_) | Err(_) => (
            "application/octet-stream",
            "data_base64",
            quoted(&STANDARD.encode(&message.payload)),
        ),
    };
    let time = |unix_ms| {
        timestamp::rfc_3339_millis(SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms))
    };
    let attributes = Attributes {
        specversion: "1.0",
        id,
        source: format!("/holdfast/sinks/{sink}"),
        r#type: "holdfast.message",
        subject: attribute(message.topic.as_str()),
        time: item.stamp.as_ref().map(|it| time(it.unix_ms)),
        datacontenttype: declared.as_ref().map_or(content_type, Mime::as_ref),
        mqttqos: message.qos.as_u8(),
        mqttretain: message.retain,
        mqttclientid: item.client_id().map(attribute),
        mqttusername: item.user().map(attribute),
        mqttproperties: item.properties().map(|json| attribute(&json).into_owned()),
    };
    let attributes = serde_json::to_string(&attributes).unwrap_or_default();
    let open = attributes.strip_suffix('}').unwrap_or(&attributes);
    format!("{open},\"{member}\":{data}}}")
}

/// Parses the Content Type of a message, for which MQTT allows any text.
fn media_type(text: &str) -> Option<Mime> {
    let parsed: Mime = text.parse().ok()?;
    let is_name = |name: &str| name.starts_with(|first: char| first.is_ascii_alphanumeric());
    let is_valid = text.is_ascii()
        && !text.contains(is_forbidden)
        && is_name(parsed.type_().as_str())
        && is_name(parsed.subtype().as_str())
        && !text.trim_end().ends_with([';', '=']);
    is_valid.then_some(parsed)
}

/// Returns whether CloudEvents forbids a character in an attribute: control characters and noncharacters.
fn is_forbidden(character: char) -> bool {
    let code = u32::from(character);
    character.is_control() || (0xFDD0..=0xFDEF).contains(&code) || code & 0xFFFE == 0xFFFE
}

/// Replaces each forbidden character with its JSON escape sequence, as visible text.
fn attribute(text: &str) -> Cow<'_, str> {
    if !text.contains(is_forbidden) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::new();
    for character in text.chars() {
        if !is_forbidden(character) {
            escaped.push(character);
            continue;
        }
        for unit in character.encode_utf16(&mut [0; 2]) {
            write!(escaped, "\\u{unit:04x}").ok();
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use codec::{Message, MessageProperties, Qos};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn the_payload_is_json_text_or_base64_and_cannot_add_attributes() {
        for (payload, declared, member, expected) in [
            (&br#"{"a":1}"#[..], None, "data", json!({"a": 1})),
            (br#"{"a":1}"#, Some("text/csv"), "data", json!(r#"{"a":1}"#)),
            (br#"1,"id":"x""#, None, "data", json!(r#"1,"id":"x""#)),
            (b"", None, "data", json!("")),
            (b"{", Some("application/json"), "data_base64", json!("ew==")),
            (b"\xff", None, "data_base64", json!("/w==")),
        ] {
            let message = Message {
                topic: "t".try_into().unwrap(),
                payload: payload.into(),
                qos: Qos::AtLeastOnce,
                retain: false,
                properties: MessageProperties {
                    content_type: declared.map(|it: &str| it.try_into().unwrap()),
                    ..MessageProperties::default()
                },
            };
            let event: Value =
                serde_json::from_str(&encode("s", "s-1", &Item::new(Some(1), message))).unwrap();
            assert_eq!((&event[member], &event["id"]), (&expected, &json!("s-1")));
        }
    }

    #[test]
    fn an_event_is_valid_whatever_the_publisher_declares() {
        for (declared, content_type, is_object) in [
            ("json", "application/json", true),
            ("text/", "application/json", true),
            ("*/*", "application/json", true),
            ("a/b;c=", "application/json", true),
            ("a/b;c=d;", "application/json", true),
            ("a/b\r\nc: d", "application/json", true),
            ("Application/JSON; a=b", "application/json; a=b", true),
            ("application/senml+json", "application/senml+json", true),
            ("application/x-ndjson", "application/x-ndjson", false),
        ] {
            let message = Message {
                topic: "a\nb".try_into().unwrap(),
                payload: "{}".into(),
                qos: Qos::AtLeastOnce,
                retain: false,
                properties: MessageProperties {
                    content_type: Some(declared.try_into().unwrap()),
                    ..MessageProperties::default()
                },
            };
            let event: Value =
                serde_json::from_str(&encode("s", "s-1", &Item::new(Some(1), message))).unwrap();
            assert_eq!(event["datacontenttype"], content_type, "{declared}");
            assert_eq!(event["data"].is_object(), is_object, "{declared}");
            assert_eq!(event["subject"], r"a\u000ab");
        }
    }
}
