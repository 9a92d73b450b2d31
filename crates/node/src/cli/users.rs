//! `holdfast users`: who may log in, on all nodes of the cluster.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::api::{Api, ApiArguments, escaped};
use super::hash_password::password;
use super::list::{List, ListArguments};
use super::output::cell;
use super::{AnswerFormat, example, say};
use crate::access::hash_password;
use crate::access::passwords::lines_of;
use crate::error::StartError;

/// Users of one request when a file is imported: a change is one entry of the cluster's log.
const IMPORTED_AT_ONCE: usize = 5_000;

/// Flags of `holdfast users`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast users add alice --group operators"))]
pub(crate) struct UsersArguments {
    #[command(subcommand)]
    command: UsersCommand,
}

#[derive(Debug, Subcommand)]
enum UsersCommand {
    /// List the users that the cluster keeps.
    #[command(after_help = example("holdfast users list"))]
    List {
        #[command(flatten)]
        api: ApiArguments,
        #[command(flatten)]
        list: ListArguments,
    },
    /// Add a user. The password is asked for, or the first line of standard input.
    #[command(after_help = example("holdfast users add alice --group operators"))]
    Add {
        #[command(flatten)]
        api: ApiArguments,
        name: String,
        /// Put it into this group, for rules with who = "group:NAME"; may be given more than once.
        #[arg(long = "group", value_name = "NAME")]
        groups: Vec<String>,
    },
    /// Remove users: their connections are closed, their sessions stay.
    #[command(after_help = example("holdfast users remove alice"))]
    Remove {
        #[command(flatten)]
        api: ApiArguments,
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Give a user another password: connections with the old one are closed.
    #[command(after_help = example("holdfast users password alice"))]
    Password {
        #[command(flatten)]
        api: ApiArguments,
        name: String,
    },
    /// Put a user into these groups and no others.
    #[command(after_help = example("holdfast users groups alice operators night-shift"))]
    Groups {
        #[command(flatten)]
        api: ApiArguments,
        name: String,
        #[arg(value_name = "GROUP")]
        groups: Vec<String>,
    },
    /// Add all users of a password file, of Holdfast or of mosquitto, with the passwords that they have.
    #[command(after_help = example("holdfast users import /etc/mosquitto/passwd"))]
    Import {
        #[command(flatten)]
        api: ApiArguments,
        file: PathBuf,
        /// Users that are there already get the password of the file.
        #[arg(long)]
        replace: bool,
    },
}

/// Carries out `holdfast users …`.
///
/// # Errors
/// The node cannot be reached or refuses, or there is no password.
pub(crate) fn users(arguments: &UsersArguments, format: AnswerFormat) -> Result<(), StartError> {
    match &arguments.command {
        UsersCommand::List { api, list } => {
            let users = List {
                path: "/api/v1/users",
                key: "users",
                headings: &["NAME", "GROUPS"],
                row: |user| vec![cell(user.get("name")), words(user.get("groups"))],
            };
            users.print(api, &[], list, format)
        }
        UsersCommand::Add { api, name, groups } => {
            let user = json!({ "name": name, "hash": hashed()?, "groups": groups });
            let body = json!({ "users": [user] });
            let answer = api.api()?.post("/api/v1/users", &body)?;
            tell(format, &answer, &format!("{name} may log in on all nodes"));
            Ok(())
        }
        UsersCommand::Remove { api, names } => {
            let api = api.api()?;
            for name in names {
                let answer = api.delete(&path(name))?;
                tell(format, &answer, &format!("{name} is removed"));
            }
            Ok(())
        }
        UsersCommand::Password { api, name } => {
            let answer = api.api()?.put(&path(name), &json!({ "hash": hashed()? }))?;
            tell(format, &answer, &format!("{name} has another password"));
            Ok(())
        }
        UsersCommand::Groups { api, name, groups } => {
            let answer = api.api()?.put(&path(name), &json!({ "groups": groups }))?;
            tell(
                format,
                &answer,
                &format!("{name} is in {} groups", groups.len()),
            );
            Ok(())
        }
        UsersCommand::Import { api, file, replace } => {
            import(&api.api()?, &lines_of(file)?, *replace, format)
        }
    }
}

fn import(
    api: &Api,
    users: &[(String, String)],
    replace: bool,
    format: AnswerFormat,
) -> Result<(), StartError> {
    for users in users.chunks(IMPORTED_AT_ONCE) {
        let users = users.iter();
        let users: Vec<Value> = users
            .map(|(name, hash)| json!({ "name": name, "hash": hash }))
            .collect();
        api.post(
            "/api/v1/users",
            &json!({ "users": users, "replace": replace }),
        )?;
    }
    let count = users.len();
    tell(
        format,
        &json!({ "added": count }),
        &format!("{count} users may log in on all nodes"),
    );
    Ok(())
}

/// What the cluster keeps of a password that is asked for: it does not leave this process.
fn hashed() -> Result<String, StartError> {
    hash_password(&password()?)
        .map_err(|error| StartError::failed("cannot hash the password", error.to_string()))
}

fn path(name: &str) -> String {
    format!("/api/v1/users/{}", escaped(name))
}

/// A list as one cell.
pub(super) fn words(list: Option<&Value>) -> String {
    let words = list.and_then(Value::as_array).into_iter().flatten();
    let words: Vec<&str> = words.filter_map(Value::as_str).collect();
    if words.is_empty() {
        "-".to_owned()
    } else {
        words.join(" ")
    }
}

/// The answer for programs, or a sentence for people.
pub(super) fn tell(format: AnswerFormat, answer: &Value, sentence: &str) {
    match format {
        AnswerFormat::Json => say(&answer.to_string()),
        AnswerFormat::Text => say(sentence),
    }
}
