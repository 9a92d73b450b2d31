//! `holdfast tls`: checks and reloads certificates.

use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use serde::Serialize;

use super::api::{ApiArguments, Document};
use super::config::NO_FILE_CHECKED;
use super::output::{OutputFormat, print_json, print_line, print_result, printable, table};
use super::run::SourceArguments;
use super::{CliError, Failure, example};
use crate::api::Empty;
use crate::api::config::TlsReloaded;
use crate::base::timestamp::rfc_3339;
use crate::transport::{CheckedCertificates, check_certificates};

/// Arguments of `holdfast tls`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast tls check --config holdfast.toml"))]
pub(super) struct TlsArguments {
    #[command(subcommand)]
    command: TlsCommand,
}

#[derive(Debug, Subcommand)]
enum TlsCommand {
    /// Reload a running node's certificates and CRLs.
    ///
    /// Connections stay open, unless their client certificate is revoked or its CA is removed.
    #[command(after_help = example("holdfast tls reload --url http://127.0.0.1:8081"))]
    Reload {
        #[command(flatten)]
        api: ApiArguments,
    },
    /// Check the certificates and CRLs that a configuration refers to.
    ///
    /// Performs the checks that a node does at startup: readable files, matching keys, validity
    /// dates, chain order, CRL signatures and, for `[cluster.tls]`, whether other nodes would
    /// accept the certificate. Exits with 1 if a certificate or CRL is invalid or has expired, and
    /// with 2 if the configuration is invalid.
    #[command(after_help = example("holdfast tls check --config holdfast.toml"))]
    Check(SourceArguments),
}

/// The `--json` output of `tls check`.
#[derive(Serialize)]
struct Report<'a> {
    ok: bool,
    listeners: Vec<ListenerReport<'a>>,
}

#[derive(Serialize)]
struct ListenerReport<'a> {
    listener: &'a str,
    certificates: Vec<CertificateReport<'a>>,
    problems: &'a [String],
    warnings: &'a [String],
}

#[derive(Serialize)]
struct CertificateReport<'a> {
    key: &'a str,
    name: &'a str,
    not_before: String,
    not_after: String,
    days_left: i64,
}

/// Runs `holdfast tls …`.
///
/// # Errors
/// `reload`: the node is unreachable, or a certificate is invalid and the old one stays in use.
/// `check`: the configuration or a certificate is invalid.
pub(super) fn tls(arguments: &TlsArguments, format: OutputFormat) -> Result<(), CliError> {
    match &arguments.command {
        TlsCommand::Reload { api } => reload(api, format),
        TlsCommand::Check(sources) => check(sources, format),
    }
}

fn reload(api: &ApiArguments, format: OutputFormat) -> Result<(), CliError> {
    let reloaded: Document<TlsReloaded> = api.api()?.post("/api/v1/tls/reload", &Empty {})?;
    print_result(format, &reloaded, "certificates reloaded");
    Ok(())
}

fn check(sources: &SourceArguments, format: OutputFormat) -> Result<(), CliError> {
    let loaded = sources.load()?;
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let checked = check_certificates(&loaded, now);
    let problems: Vec<String> = checked
        .iter()
        .flat_map(|checked| checked.problems.iter().cloned())
        .collect();
    let report = Report {
        ok: problems.is_empty(),
        listeners: checked.iter().map(listener_report).collect(),
    };
    match format {
        OutputFormat::Json => print_json(&report),
        OutputFormat::Text if checked.is_empty() && !sources.has_file() => {
            print_line(NO_FILE_CHECKED)
        }
        OutputFormat::Text if checked.is_empty() => {
            print_line("ok: no certificates are configured")
        }
        OutputFormat::Text => print_table(&report),
    }
    if report.ok {
        Ok(())
    } else {
        Err(Failure::InvalidCertificates { problems }.into())
    }
}

fn listener_report(checked: &CheckedCertificates) -> ListenerReport<'_> {
    let certificates = checked.shown.iter().map(|certificate| CertificateReport {
        key: &certificate.key,
        name: &certificate.name,
        not_before: timestamp(certificate.validity.0),
        not_after: timestamp(certificate.validity.1),
        days_left: certificate.days_left,
    });
    ListenerReport {
        listener: &checked.listener,
        certificates: certificates.collect(),
        problems: &checked.problems,
        warnings: &checked.warnings,
    }
}

fn print_table(report: &Report<'_>) {
    let mut rows = Vec::new();
    for listener in &report.listeners {
        for certificate in &listener.certificates {
            rows.push(vec![
                listener.listener.to_owned(),
                certificate.key.to_owned(),
                certificate.name.to_owned(),
                certificate.not_after.clone(),
                certificate.days_left.to_string(),
            ]);
        }
    }
    let headings = ["LISTENER", "KEY", "NAME", "NOT AFTER", "DAYS LEFT"];
    print_line(&table(&headings, &rows));
    for warning in report
        .listeners
        .iter()
        .flat_map(|listener| listener.warnings)
    {
        print_line(&format!("warning: {}", printable(warning)));
    }
    if report.ok {
        print_line("ok");
    }
}

/// Formats a Unix time as RFC 3339. Times before 1970 are shown as 1970.
fn timestamp(seconds: i64) -> String {
    let since = Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
    rfc_3339(SystemTime::UNIX_EPOCH + since)
}
