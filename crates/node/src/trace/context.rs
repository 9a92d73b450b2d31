//! Reads the W3C Trace Context of a message from its `traceparent` and `tracestate` User
//! Properties.

use codec::Message;
use opentelemetry::Context;
use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::{SpanContext, TraceContextExt as _};
use opentelemetry_sdk::propagation::TraceContextPropagator;

/// The maximum length of either property. A longer value is ignored.
const VALUE_BYTES_MAX: usize = 512;
/// The number of digits of the version, trace ID, parent ID and flags in `traceparent`.
const FIELD_DIGITS: [usize; 4] = [2, 32, 16, 2];

/// Returns the span that the publisher sent a message from, or `None` if the message has no valid
/// `traceparent`. O(User Properties).
pub(super) fn publisher_span(message: &Message) -> Option<SpanContext> {
    let properties = UserProperties(message);
    if !has_field_lengths(properties.get("traceparent")?) {
        return None;
    }
    let context = TraceContextPropagator::new().extract_with_context(&Context::new(), &properties);
    let span = context.span().span_context().clone();
    span.is_valid().then_some(span)
}

/// Checks what the propagator does not: it accepts fields that are too short or have a sign.
fn has_field_lengths(traceparent: &str) -> bool {
    let mut fields = traceparent.split('-');
    FIELD_DIGITS.into_iter().all(|digits| {
        fields.next().is_some_and(|field| {
            field.len() == digits && field.bytes().all(|byte| byte.is_ascii_hexdigit())
        })
    })
}

/// The User Properties of a message. If a name is repeated, the first value applies.
struct UserProperties<'a>(&'a Message);

impl Extractor for UserProperties<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        let mut pairs = self.0.properties.user_properties.iter();
        let (_, value) = pairs.find(|(name, _)| name.as_bytes() == key.as_bytes())?;
        (value.as_bytes().len() <= VALUE_BYTES_MAX).then(|| value.as_str())
    }

    fn keys(&self) -> Vec<&str> {
        let pairs = self.0.properties.user_properties.iter();
        pairs.map(|(name, _)| name.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use codec::{MessageProperties, Qos, TopicName, Utf8};

    use super::*;

    const TRACE: &str = "0123456789abcdef0123456789abcdef";
    const SPAN: &str = "00000000000000a1";

    fn read(traceparent: &str, tracestate: &str) -> Option<SpanContext> {
        let text = |text: &str| Utf8::try_from(text).unwrap();
        publisher_span(&Message {
            topic: TopicName::try_from("t").unwrap(),
            payload: Bytes::new(),
            qos: Qos::AtMostOnce,
            retain: false,
            properties: MessageProperties {
                user_properties: vec![
                    (text("tracestate"), text(tracestate)),
                    (text("traceparent"), text(traceparent)),
                ],
                ..MessageProperties::default()
            },
        })
    }

    #[test]
    fn a_valid_context_is_read() {
        let span = read(&format!("00-{TRACE}-{SPAN}-01"), "a=1,b=2").unwrap();
        assert_eq!(span.trace_id().to_string(), TRACE);
        assert_eq!(span.span_id().to_string(), SPAN);
        assert_eq!(span.trace_state().header(), "a=1,b=2");
        assert!(span.is_sampled());
        let later_version = read(&format!("01-{TRACE}-{SPAN}-00-more"), "").unwrap();
        assert!(!later_version.is_sampled());
    }

    #[test]
    fn an_invalid_traceparent_is_ignored() {
        for traceparent in [
            String::new(),
            "00-1-1-01".to_owned(),
            format!("00-{TRACE}-{SPAN}"),
            format!("00-{TRACE}-{SPAN}-+1"),
            format!("00-{TRACE}-{SPAN}-01-more"),
            format!("ff-{TRACE}-{SPAN}-01"),
            format!("00-{}-{SPAN}-01", TRACE.to_uppercase()),
            format!("00-{:032}-{SPAN}-01", 0),
            format!("00-{TRACE}-{:016}-01", 0),
            format!("01-{TRACE}-{SPAN}-01{}", "-".repeat(VALUE_BYTES_MAX)),
        ] {
            assert_eq!(read(&traceparent, ""), None, "{traceparent}");
        }
    }

    #[test]
    fn an_invalid_or_long_tracestate_is_omitted() {
        let long = format!("a={0},b={0},c={0}", "x".repeat(200));
        for tracestate in ["no pair", long.as_str()] {
            let span = read(&format!("00-{TRACE}-{SPAN}-01"), tracestate).unwrap();
            assert_eq!(span.trace_state().header(), "");
        }
    }
}
