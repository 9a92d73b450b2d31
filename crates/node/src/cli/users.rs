//! `holdfast users`: manages the MQTT users stored in the cluster.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::api::{Api, ApiArguments, Document, escaped};
use super::hash_password::password;
use super::list::{List, ListArguments, Page, Remainder};
use super::output::{OutputFormat, counted, print_result, words};
use super::{CliError, Failure, example};
use crate::access::hash_password;
use crate::access::passwords::read_entries;
use crate::api::users::{
    NewUser, NewUsers, User, UserChange, UserChanged, UserPage, UserRemoved, UsersAdded,
};

const PATH: &str = "/api/v1/users";
/// Maximum number of users per import request. Each request becomes one Raft log entry.
const IMPORT_BATCH_USERS: usize = 5_000;

/// Arguments of `holdfast users`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast users add alice --group operators"))]
pub(super) struct UsersArguments {
    #[command(subcommand)]
    command: UsersCommand,
}

#[derive(Debug, Subcommand)]
enum UsersCommand {
    /// List the users and their groups.
    #[command(after_help = example("holdfast users list"))]
    List {
        #[command(flatten)]
        api: ApiArguments,
        #[command(flatten)]
        list: ListArguments,
    },
    /// Add a user with a password.
    ///
    /// Prompts for the password on a terminal, or reads the first line of standard input.
    #[command(after_help = example("holdfast users add alice --group operators"))]
    Add {
        #[command(flatten)]
        api: ApiArguments,
        /// Name of the user.
        name: String,
        /// Group to add the user to, for ACL rules with `group:NAME`; can be repeated.
        #[arg(long = "group", value_name = "NAME")]
        groups: Vec<String>,
    },
    /// Remove users and close their connections.
    ///
    /// Their sessions are kept.
    #[command(after_help = example("holdfast users remove alice"))]
    Remove {
        #[command(flatten)]
        api: ApiArguments,
        /// Names of the users to remove.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Change a user's password.
    ///
    /// Reads the password as `users add` does. Connections that used the old password are closed.
    #[command(after_help = example("holdfast users password alice"))]
    Password {
        #[command(flatten)]
        api: ApiArguments,
        /// Name of the user.
        name: String,
    },
    /// Replace a user's groups.
    #[command(after_help = example("holdfast users groups alice operators night-shift"))]
    Groups {
        #[command(flatten)]
        api: ApiArguments,
        /// Name of the user.
        name: String,
        /// New groups; omit to remove the user from all groups.
        #[arg(value_name = "GROUP")]
        groups: Vec<String>,
    },
    /// Import users from a Holdfast or Mosquitto password file.
    ///
    /// The users keep their existing passwords.
    #[command(after_help = example("holdfast users import /etc/mosquitto/passwd"))]
    Import {
        #[command(flatten)]
        api: ApiArguments,
        /// Password file to import.
        file: PathBuf,
        /// Overwrite users that already exist, instead of failing.
        #[arg(long)]
        replace: bool,
    },
}

impl Page for UserPage {
    type Entry = User;
    const FIELD: &str = "users";
    const HEADINGS: &[&str] = &["NAME", "GROUPS"];

    fn split(self) -> (Vec<User>, Remainder) {
        let remainder = Remainder {
            incomplete: Vec::new(),
            next_cursor: self.next_cursor,
        };
        (self.users, remainder)
    }

    fn row(user: &User) -> Vec<String> {
        vec![user.name.clone(), words(&user.groups)]
    }
}

/// Runs `holdfast users …`.
///
/// # Errors
/// The request fails, the password is empty, or the password file is invalid.
pub(super) fn users(arguments: &UsersArguments, format: OutputFormat) -> Result<(), CliError> {
    match &arguments.command {
        UsersCommand::List { api, list } => {
            let users = List {
                api: &api.api()?,
                path: PATH,
                parameters: &[],
            };
            users.print::<UserPage>(list, format)?;
        }
        UsersCommand::Add { api, name, groups } => {
            let user = NewUser {
                name: name.clone(),
                password: None,
                hash: Some(read_password_hash()?),
                groups: groups.clone(),
            };
            let request = NewUsers {
                users: vec![user],
                replace: false,
            };
            let added: Document<UsersAdded> = api.api()?.post(PATH, &request)?;
            print_result(format, &added, &format!("added user {name}"));
        }
        UsersCommand::Remove { api, names } => {
            let api = api.api()?;
            for name in names {
                let removed: Document<UserRemoved> = api.delete(&path(name))?;
                print_result(format, &removed, &format!("removed user {name}"));
            }
        }
        UsersCommand::Password { api, name } => {
            let api = api.api()?;
            let change = UserChange {
                hash: Some(read_password_hash()?),
                ..UserChange::default()
            };
            let changed: Document<UserChanged> = api.put(&path(name), &change)?;
            print_result(format, &changed, &format!("changed the password of {name}"));
        }
        UsersCommand::Groups { api, name, groups } => {
            let change = UserChange {
                groups: Some(groups.clone()),
                ..UserChange::default()
            };
            let changed: Document<UserChanged> = api.api()?.put(&path(name), &change)?;
            let text = if groups.is_empty() {
                format!("removed {name} from all groups")
            } else {
                format!("set the groups of {name} to {}", groups.join(", "))
            };
            print_result(format, &changed, &text);
        }
        UsersCommand::Import { api, file, replace } => {
            import(&api.api()?, &read_entries(file)?, *replace, format)?;
        }
    }
    Ok(())
}

/// Adds users, given as pairs of name and password hash.
fn import(
    api: &Api,
    users: &[(String, String)],
    replace: bool,
    format: OutputFormat,
) -> Result<(), CliError> {
    for batch in users.chunks(IMPORT_BATCH_USERS) {
        let users = batch.iter().map(|(name, hash)| NewUser {
            name: name.clone(),
            hash: Some(hash.clone()),
            ..NewUser::default()
        });
        let users = users.collect();
        api.post::<UsersAdded>(PATH, &NewUsers { users, replace })?;
    }
    let added = users.len();
    let text = format!("imported {}", counted(added, "user"));
    print_result(format, &UsersAdded { added }, &text);
    Ok(())
}

/// Reads a password and hashes it, so that the password itself never leaves this process.
fn read_password_hash() -> Result<String, CliError> {
    Ok(hash_password(&password()?).map_err(Failure::PasswordHash)?)
}

fn path(name: &str) -> String {
    format!("{PATH}/{}", escaped(name))
}
