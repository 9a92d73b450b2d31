//! Builds the client of the OpenTelemetry collector from `[otlp]` and the environment.

use crate::config::Config;
use crate::error::StartError;
use crate::trace::{Collector, Environment};
use crate::transport::trust::{self, CaSource, HttpLimits, TrustError};

/// Returns the collector, or `None` if spans are not exported.
///
/// # Errors
/// [`StartError`] if an `OTEL_*` variable or the CA file that one names is invalid.
pub(crate) fn collector(config: &Config) -> Result<Option<Collector>, StartError> {
    let Some(endpoint) = &config.otlp.endpoint else {
        return Ok(None);
    };
    let environment = Environment::of_process(&config.node.name)?;
    let ca = CaSource {
        setting: "OTEL_EXPORTER_OTLP_CERTIFICATE",
        file: environment.ca_file.as_deref(),
    };
    match trust::http_agent(endpoint.expose(), ca, HttpLimits::new(environment.timeout)) {
        Ok(agent) => Ok(Some(Collector::new(agent, endpoint.clone(), environment))),
        // The configuration is valid, and clients do not depend on the export.
        Err(error @ TrustError::NoSystemCa { .. }) => {
            tracing::error!(%error, "cannot start the OTLP exporter; spans will not be exported");
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}
