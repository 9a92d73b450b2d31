//! `holdfast import`: brings an installation of mosquitto along.

mod mosquitto;
mod mosquitto_acl;
mod mosquitto_bridge;
mod mosquitto_db;
mod sessions;

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use raft_store::storage::directory_sync::sync_parent;
use serde_json::{Value, json};

use self::mosquitto::{Converted, Note};
use super::api::ApiArguments;
use super::mqtt::{BrokerArguments, publish_all};
use super::{AnswerFormat, example, say};
use crate::config::{Loaded, Sources};
use crate::error::StartError;

/// Nobody but its owner reads a file with a password.
const SECRET_MODE: u32 = 0o600;
/// And the group, in a folder that hands its own on: that is how the broker reads /etc/holdfast.
const GROUP_MODE: u32 = 0o640;
const SET_GROUP_ID: u32 = 0o2000;

/// Flags of `holdfast import`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast import mosquitto /etc/mosquitto/mosquitto.conf"))]
pub(crate) struct ImportArguments {
    #[command(subcommand)]
    command: ImportCommand,
}

#[derive(Debug, Subcommand)]
enum ImportCommand {
    /// Write a configuration that does what mosquitto's does: listeners, users, rules, bridges. Says of each
    /// line that has no counterpart what to do about it.
    #[command(after_help = example("holdfast import mosquitto /etc/mosquitto/mosquitto.conf --to /etc/holdfast"))]
    Mosquitto {
        /// The configuration of mosquitto, with the files that it includes.
        file: PathBuf,
        /// Folder for holdfast.toml; what is there already is not replaced.
        #[arg(long, value_name = "DIR", default_value = ".")]
        to: PathBuf,
    },
    /// Publish the retained messages of a mosquitto that is stopped to a broker.
    #[command(after_help = example("holdfast import retained /var/lib/mosquitto/mosquitto.db --url mqtt://127.0.0.1:1883"))]
    Retained {
        /// Where mosquitto kept its messages, mostly mosquitto.db.
        file: PathBuf,
        #[command(flatten)]
        broker: BrokerArguments,
    },
    /// Give a cluster the sessions of a mosquitto that is stopped, with their subscriptions and queues.
    /// Import retained messages first, or the sessions get them once more.
    #[command(after_help = example("holdfast import sessions /var/lib/mosquitto/mosquitto.db"))]
    Sessions {
        /// Where mosquitto kept its sessions, mostly mosquitto.db.
        file: PathBuf,
        /// Tie no session to the user name of its client: for names that no password has proved.
        #[arg(long)]
        without_users: bool,
        #[command(flatten)]
        api: ApiArguments,
    },
}

/// Carries out `holdfast import …`.
///
/// # Errors
/// A file cannot be read or written, or the broker refuses.
pub(crate) async fn import(
    arguments: &ImportArguments,
    format: AnswerFormat,
) -> Result<(), StartError> {
    match &arguments.command {
        ImportCommand::Mosquitto { file, to } => {
            // The broker will run in another folder than this command.
            let to = &std::path::absolute(to).map_err(|error| unreadable(to, error))?;
            let converted = mosquitto::convert(file, to)?;
            let written = write(&converted, to)?;
            tell(&converted.notes, &written, format);
            check(&written)
        }
        ImportCommand::Retained { file, broker } => {
            let stored = read_database(file)?;
            let (count, sessions) = (stored.retained.len(), stored.sessions.len());
            publish_all(broker, stored.retained).await?;
            match format {
                AnswerFormat::Json => {
                    say(&json!({ "published": count, "sessions_left": sessions }).to_string())
                }
                AnswerFormat::Text => {
                    say(&format!("{count} retained messages are published"));
                    if sessions > 0 {
                        say(&format!(
                            "{sessions} sessions are in the file, too: `holdfast import sessions` brings them"
                        ));
                    }
                }
            }
            Ok(())
        }
        ImportCommand::Sessions {
            file,
            without_users,
            api,
        } => {
            let mut found = read_database(file)?.sessions;
            if *without_users {
                found.values_mut().for_each(|session| session.user = None);
            }
            sessions::import(&api.api()?, found, format)
        }
    }
}

fn read_database(file: &Path) -> Result<mosquitto_db::Stored, StartError> {
    let read = fs::read(file).map_err(|error| unreadable(file, error))?;
    mosquitto_db::read(&read).map_err(|problem| unreadable(file, std::io::Error::other(problem)))
}

fn unreadable(file: &Path, error: std::io::Error) -> StartError {
    StartError::failed(format!("cannot read {}", file.display()), error)
}

/// Writes the configuration and the files that it needs; the path of the configuration.
fn write(converted: &Converted, folder: &Path) -> Result<PathBuf, StartError> {
    let configuration = folder.join("holdfast.toml");
    let secrets = converted.secrets.iter();
    let files = secrets.map(|(name, secret)| (folder.join(name), secret.as_str()));
    let files = [(configuration.clone(), converted.toml.as_str())]
        .into_iter()
        .chain(files);
    let has_group = fs::metadata(folder).is_ok_and(|folder| folder.mode() & SET_GROUP_ID != 0);
    for (path, content) in files {
        let mut options = OpenOptions::new();
        let opened = options
            .write(true)
            .create_new(true)
            .mode(if has_group { GROUP_MODE } else { SECRET_MODE })
            .open(&path);
        let written = opened.and_then(|mut file| {
            file.write_all(content.as_bytes())?;
            file.sync_all()?;
            sync_parent(&path)
        });
        written.map_err(|error| {
            StartError::failed(format!("cannot write {}", path.display()), error)
        })?;
    }
    Ok(configuration)
}

fn tell(notes: &[Note], written: &Path, format: AnswerFormat) {
    match format {
        AnswerFormat::Json => {
            let note = |note: &Note| json!({ "file": note.file, "line": note.line, "text": note.text, "note": note.note });
            let notes: Vec<Value> = notes.iter().map(note).collect();
            say(&json!({ "written": written, "notes": notes }).to_string());
        }
        AnswerFormat::Text => {
            for Note {
                file,
                line,
                text,
                note,
            } in notes
            {
                say(&format!("{file}:{line}: {text}: {note}"));
            }
            say(&format!(
                "{} is written: look at it before you use it",
                written.display()
            ));
        }
    }
}

/// What was written is a configuration, whatever stood in the other one.
fn check(written: &Path) -> Result<(), StartError> {
    let sources = Sources {
        file: Some(written.to_owned()),
        ..Sources::default()
    };
    Loaded::load(&sources).map(drop).map_err(StartError::from)
}
