//! The CAs that commands trust when they connect over TLS.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use tokio_rustls::rustls::ClientConfig;

use crate::transport::trust::{self, CaSource, TrustError};

/// The options for verifying the certificate of a node.
#[derive(Debug, Clone, Args)]
pub(super) struct TrustArguments {
    /// PEM file of CAs to trust instead of the system trust store, for `https`, `mqtts` and `wss`.
    #[arg(
        long,
        value_name = "FILE",
        env = "HOLDFAST_CA_FILE",
        help_heading = "TLS options"
    )]
    ca_file: Option<PathBuf>,
}

impl TrustArguments {
    pub(super) fn ca(&self) -> CaSource<'_> {
        CaSource {
            setting: "--ca-file",
            file: self.ca_file.as_deref(),
        }
    }

    /// Builds a TLS client configuration without a client certificate.
    pub(super) fn client_config(&self) -> Result<Arc<ClientConfig>, TrustError> {
        trust::client_config(self.ca(), None)
    }
}
