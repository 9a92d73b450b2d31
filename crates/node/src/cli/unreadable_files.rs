//! Finds the files of bridges and sinks that cannot be read.
//!
//! A node reads these files only when it connects, and starts without them. `holdfast config check`
//! therefore warns about them, and does not fail.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use crate::base::postgres_url::PostgresUrl;
use crate::config::{BridgeConfig, Config, SinkConfig, SinkTarget};

/// Paths, each with the key that names it.
type Files = Vec<(&'static str, PathBuf)>;

/// Returns a warning for each file of a bridge or sink that this process cannot read.
pub(super) fn warnings(config: &Config) -> Vec<String> {
    let bridges = config.bridges.iter();
    let bridges = bridges.map(|it| ("bridge", &it.name, bridge_files(it)));
    let sinks = config.sinks.iter();
    let sinks = sinks.map(|it| ("sink", &it.name, sink_files(it)));
    let mut warnings = Vec::new();
    for (kind, name, files) in bridges.chain(sinks) {
        for (key, path) in files {
            if let Err(error) = check_readable(&path) {
                let path = path.display();
                warnings.push(format!(
                    "{kind} {name:?}: cannot read {key} {path}: {error}"
                ));
            }
        }
    }
    warnings
}

fn bridge_files(bridge: &BridgeConfig) -> Files {
    let files = [
        named("password_file", bridge.password_file.as_deref()),
        named("ca", bridge.ca.as_deref()),
        named("cert", bridge.cert.as_deref()),
        named("key", bridge.key.as_deref()),
    ];
    files.into_iter().flatten().collect()
}

fn sink_files(sink: &SinkConfig) -> Files {
    let mut files = Files::from_iter(named("ca", sink.ca.as_deref()));
    match &sink.target {
        SinkTarget::Postgres(keys) => {
            files.extend(named("password_file", keys.password_file.as_deref()));
            if let Ok(url) = PostgresUrl::parse(sink.url.expose()) {
                let of_url = url.files().into_iter();
                files.extend(of_url.map(|(key, path)| (key, path.to_owned())));
            }
        }
        SinkTarget::Http(keys) => {
            for (_, path) in &keys.header_files {
                files.push(("header_files", path.clone()));
            }
            files.extend(named("hmac_secret_file", keys.hmac_secret_file.as_deref()));
        }
    }
    files
}

fn named(key: &'static str, path: Option<&Path>) -> Option<(&'static str, PathBuf)> {
    Some((key, path?.to_owned()))
}

/// Reads the first byte, because opening a directory succeeds.
fn check_readable(path: &Path) -> io::Result<()> {
    io::copy(&mut File::open(path)?.take(1), &mut io::sink())?;
    Ok(())
}
