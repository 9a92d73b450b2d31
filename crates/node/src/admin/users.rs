//! `/users`: the MQTT users that are stored in the cluster and apply on all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Request, State};
use codec::Utf8;
use raft_store::Settings;
use serde::{Deserialize, Serialize};

use super::AdminState;
use super::cursor;
use super::problem::Problem;
use super::request::{Json, Name, NoParams, Params, limit, read_json};
use super::response::{Reply, ok};
use super::user_warnings::{self, Change};
use crate::access::passwords::PasswordHash;
use crate::access::users::ClusterUser;
use crate::api::users::{
    NewUser, NewUsers, User, UserChange, UserChanged, UserPage, UserRemoved, UsersAdded,
};
use crate::cluster::broker::Broker;
use crate::cluster::change_error::ChangeError;
use crate::cluster::settings::Wanted;

/// The maximum size of a `POST /users` request.
const USERS_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The maximum number of passwords hashed per request; each takes tens of milliseconds of CPU time.
const PASSWORDS_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 1_000;
/// The maximum number of usernames in one log line.
const LOGGED_MAX: usize = 20;

/// Query of `GET /users`: `?limit&cursor`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListParams {
    limit: Option<u32>,
    cursor: Option<String>,
}

/// The first user of the next page.
#[derive(Debug, Serialize, Deserialize)]
struct Cursor {
    first: String,
}

/// Handles `GET /users`. Password hashes are not returned.
pub(super) async fn list(
    State(state): State<Arc<AdminState>>,
    Params(params): Params<ListParams>,
) -> Reply<UserPage> {
    let access = state.cluster()?.broker.current_access().await?;
    let limit = limit(params.limit)?;
    let start: Option<Cursor> = cursor::decode(params.cursor.as_deref())?;
    let first = start.map(|start| start.first).unwrap_or_default();
    let mut users = ClusterUser::all_from(&access.users.settings, &first);
    let page = users.by_ref().take(limit);
    let page = page.map(|(name, user)| User {
        name: name.to_owned(),
        groups: user.groups,
    });
    let page = page.collect();
    let next_cursor = users.next().and_then(|(name, _)| {
        let first = name.to_owned();
        cursor::encode(&Cursor { first })
    });
    ok(UserPage {
        users: page,
        next_cursor,
    })
}

/// Handles `POST /users`: adds all of the users or none.
pub(super) async fn add(
    State(state): State<Arc<AdminState>>,
    _: Params<NoParams>,
    request: Request,
) -> Reply<UsersAdded> {
    let cluster = state.cluster()?;
    let broker = &cluster.broker;
    let body: NewUsers = read_json(request, USERS_BYTES_MAX).await?;
    let with_password = |user: &&NewUser| user.password.is_some();
    if body.users.iter().filter(with_password).count() > PASSWORDS_MAX {
        return Err(Problem::bad_request(format!(
            "too many users with a password: send at most {PASSWORDS_MAX} per request, or send \
             hashes instead"
        )));
    }
    let mut added = BTreeMap::new();
    for NewUser {
        name,
        password,
        hash,
        groups,
    } in body.users
    {
        let setting = setting_of(&name)?;
        let hash = hash_to_store(broker, password, hash)
            .await?
            .ok_or_else(|| {
                Problem::bad_request(format!("user {name:?} has neither a password nor a hash"))
            })?;
        if added.contains_key(&name) {
            return Err(Problem::bad_request(format!(
                "user {name:?} is listed more than once"
            )));
        }
        added.insert(name, (setting, hash, groups));
    }
    if added.is_empty() {
        return Err(Problem::bad_request(
            "users is empty: specify at least one user",
        ));
    }
    let add = |settings: &Settings| {
        let users = added.iter().map(|(name, (setting, hash, groups))| {
            if settings.contains_key(setting) && !body.replace {
                return Err(ChangeError::UserExists { name: name.clone() });
            }
            let groups = match groups {
                Some(groups) => groups.clone(),
                None => find(settings, name)?
                    .map(|user| user.groups)
                    .unwrap_or_default(),
            };
            let hash = hash.clone();
            Ok((setting.clone(), Some(ClusterUser { hash, groups }.encode())))
        });
        users.collect()
    };
    broker.change_settings(add).await?;
    let names: Vec<&String> = added.keys().take(LOGGED_MAX).collect();
    tracing::info!(?names, count = added.len(), "users added");
    ok(UsersAdded {
        added: added.len(),
        warnings: user_warnings::collect(cluster, added.into_keys().collect(), Change::Set).await,
    })
}

/// Handles `PUT /users/{name}`: changes a user's password or groups.
pub(super) async fn change(
    State(state): State<Arc<AdminState>>,
    name: Name,
    _: Params<NoParams>,
    Json(body): Json<UserChange>,
) -> Reply<UserChanged> {
    let cluster = state.cluster()?;
    let broker = &cluster.broker;
    let hash = hash_to_store(broker, body.password, body.hash).await?;
    if hash.is_none() && body.groups.is_none() {
        return Err(Problem::bad_request(
            "nothing to change: specify password, hash or groups",
        ));
    }
    let setting = ClusterUser::setting(&name.0).ok_or_else(|| unknown_user(broker, &name))?;
    let change = |settings: &Settings| {
        let mut user = find(settings, &name.0)?.ok_or_else(|| unknown_user(broker, &name))?;
        if let Some(hash) = &hash {
            user.hash.clone_from(hash);
        }
        if let Some(groups) = &body.groups {
            user.groups.clone_from(groups);
        }
        Ok(Wanted::from([(setting.clone(), Some(user.encode()))]))
    };
    broker.change_settings(change).await?;
    let warnings = user_warnings::collect(cluster, vec![name.0.clone()], Change::Set).await;
    ok(UserChanged {
        name: name.0,
        warnings,
    })
}

/// Handles `DELETE /users/{name}`. The user's connections are closed, and its sessions are kept.
pub(super) async fn remove(
    State(state): State<Arc<AdminState>>,
    name: Name,
    _: Params<NoParams>,
) -> Reply<UserRemoved> {
    let cluster = state.cluster()?;
    let broker = &cluster.broker;
    let remove = |settings: &Settings| {
        let setting = ClusterUser::setting(&name.0).ok_or_else(|| unknown_user(broker, &name))?;
        if settings.contains_key(&setting) {
            Ok(Wanted::from([(setting, None)]))
        } else {
            Err(unknown_user(broker, &name))
        }
    };
    broker.change_settings(remove).await?;
    let warnings = user_warnings::collect(cluster, vec![name.0.clone()], Change::Removed).await;
    ok(UserRemoved {
        removed: name.0,
        warnings,
    })
}

fn unknown_user(broker: &Broker, name: &Name) -> ChangeError {
    let name = name.0.clone();
    if broker.access().users.is_in_file(&name) {
        ChangeError::UserOnlyInFile { name }
    } else {
        ChangeError::UnknownUser { name }
    }
}

/// Looks up a user that is to be changed. One that cannot be parsed must not be overwritten,
/// because that would remove its groups.
fn find(settings: &Settings, name: &str) -> Result<Option<ClusterUser>, ChangeError> {
    let exists = ClusterUser::setting(name).is_some_and(|setting| settings.contains_key(&setting));
    match ClusterUser::find(settings, name) {
        None if exists => Err(ChangeError::UnparsableUser {
            name: name.to_owned(),
        }),
        user => Ok(user),
    }
}

/// Validates a new username, and returns the name of its setting.
fn setting_of(name: &str) -> Result<Utf8, Problem> {
    let is_name = name.len() <= NAME_BYTES_MAX && !name.contains(['\n', '\r']);
    ClusterUser::setting(name).filter(|_| is_name).ok_or_else(|| {
        Problem::bad_request(format!(
            "invalid username {name:?}: expected 1 to {NAME_BYTES_MAX} bytes without line breaks"
        ))
    })
}

/// Hashes `password` or validates `hash`. Returns `None` if neither is given.
async fn hash_to_store(
    broker: &Broker,
    password: Option<String>,
    hash: Option<String>,
) -> Result<Option<String>, Problem> {
    match (password, hash) {
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(Problem::bad_request(
            "specify either password or hash, not both",
        )),
        (None, Some(hash)) => match PasswordHash::parse(&hash) {
            Ok(_) => Ok(Some(hash)),
            Err(problem) => Err(Problem::bad_request(format!("invalid hash: {problem}"))),
        },
        (Some(password), None) if password.is_empty() => {
            Err(Problem::bad_request("password must not be empty"))
        }
        (Some(password), None) => broker
            .hash_password(password)
            .await
            .map(Some)
            .ok_or_else(|| Problem::unavailable("failed to hash the password: retry the request")),
    }
}
