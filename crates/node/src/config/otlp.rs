//! `[otlp]`: export of OpenTelemetry spans.

use super::error::ValueError;
use super::reader::Reader;
use super::value::{Kind, Table};
use crate::base::secret_url::SecretUrl;

/// `[otlp]`: export of OpenTelemetry spans.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct OtlpConfig {
    /// `endpoint`: an OpenTelemetry collector that accepts OTLP over HTTP, such as
    /// `"http://localhost:4318"`. `None` (the default, `""`) disables the export.
    pub(crate) endpoint: Option<SecretUrl>,
    /// `sample`, 0 to 1: the fraction of messages without `traceparent` to export. Default 0.01.
    pub(crate) sample: f64,
}

/// Equality is total, because `sample` is never `NaN`.
impl Eq for OtlpConfig {}

const SAMPLE: f64 = 0.01;

pub(super) fn read(reader: &mut Reader, root: &mut Table) -> OtlpConfig {
    let mut section = reader.section(root, "otlp");
    let endpoint = section.http_url("endpoint");
    let sample = section.read("sample", (SAMPLE, SAMPLE.to_string()), |value| {
        let number = match &value.kind {
            Kind::Float(number) => Some(*number),
            Kind::Integer(0) => Some(0.0),
            Kind::Integer(1) => Some(1.0),
            Kind::Untyped(text) | Kind::String(text) => text.parse().ok(),
            Kind::Integer(_)
            | Kind::Boolean(_)
            | Kind::List(_)
            | Kind::Datetime(_)
            | Kind::Table(_) => None,
        };
        let number = number.filter(|number| (0.0..=1.0).contains(number));
        number.ok_or_else(|| ValueError::expected("a number from 0 to 1"))
    });
    section.finish();
    OtlpConfig { endpoint, sample }
}
