//! Reports the state of a listener's CRLs in the log and the metrics.

use std::time::{Duration, Instant};

use tokio_rustls::rustls::pki_types::UnixTime;

use super::client_trust::ClientTrust;
use super::crl::CrlStage;
use super::unix_s;
use crate::metrics::count;

/// How often the message about an expiring or expired CRL is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3_600);

/// What has been logged about the files in use.
#[derive(Debug, Default)]
pub(super) struct CrlLog {
    /// The stage of each CRL at the last report, and the time of that report.
    last: Option<(Vec<CrlStage>, Instant)>,
}

impl CrlLog {
    /// Logs the warnings about new files once, and the CRLs that need renewal on each change of
    /// stage and then periodically.
    pub(super) fn update(&mut self, listener: &str, trust: &ClientTrust) {
        let (crls, now_s) = (trust.validities(), unix_s(UnixTime::now()));
        let stages: Vec<CrlStage> = crls.iter().map(|crl| crl.stage(now_s)).collect();
        match &self.last {
            Some((logged, at)) if *logged == stages && at.elapsed() < REPEAT_INTERVAL => return,
            Some(_) => {}
            None => {
                for warning in trust.warnings() {
                    tracing::warn!(listener, %warning, "CRLs and client CAs do not match");
                }
            }
        }
        if let Some(earliest) = crls.iter().map(|crl| crl.next_update).min() {
            count::crl_expiry(listener, earliest);
        }
        for (crl, stage) in crls.iter().zip(&stages) {
            let (issuer, next_update) = (crl.issuer.as_str(), crl.next_update_text());
            match stage {
                CrlStage::Current => {}
                CrlStage::ExpiresSoon => tracing::warn!(
                    listener,
                    issuer,
                    next_update,
                    "CRL expires soon; new connections will then be rejected"
                ),
                CrlStage::Expired => tracing::error!(
                    listener,
                    issuer,
                    next_update,
                    "CRL has expired; rejecting new connections that depend on it"
                ),
            }
        }
        self.last = Some((stages, Instant::now()));
    }
}
