//! Users that the cluster keeps, the same on all nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use raft_store::Settings;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Answers;
use super::cursor;
use super::members::problem;
use super::problem::{Problem, json_answer, ok};
use super::request::{Json, Name, NoParams, Params, limit, read_json};
use crate::access::passwords::Stored;
use crate::access::users::ClusterUser;
use crate::cluster::broker::Broker;
use crate::cluster::member_changes::Refused;
use crate::cluster::settings::Wanted;

/// Bytes of a request with many users.
const USERS_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Passwords that one request has hashed; each takes tens of milliseconds of a core.
const PASSWORDS_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 1_000;

/// Query of `GET /users`: `?limit&cursor`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListParams {
    limit: Option<u32>,
    cursor: Option<String>,
}

/// The first user of the next page.
#[derive(Debug, Serialize, Deserialize)]
struct Place {
    first: String,
}

/// The body of `POST /users`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct AddBody {
    users: Vec<NewUser>,
    /// Users who are there already get the new password and groups; else nobody is added.
    #[serde(default)]
    replace: bool,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NewUser {
    name: String,
    #[serde(flatten)]
    secret: Secret,
    #[serde(default)]
    groups: Vec<String>,
}

/// A password, or what the password file has in its place.
#[derive(Debug, Default, Deserialize)]
struct Secret {
    password: Option<String>,
    hash: Option<String>,
}

/// The body of `PUT /users/{name}`; what it does not name stays.
#[derive(Debug, Deserialize)]
pub(super) struct ChangeBody {
    #[serde(flatten)]
    secret: Secret,
    groups: Option<Vec<String>>,
}

/// Answers `GET /users`: one page, without hashes.
pub(super) async fn list(
    State(answers): State<Arc<Answers>>,
    Params(params): Params<ListParams>,
) -> Result<Response, Problem> {
    let settings = answers.cluster()?.broker.settings();
    let limit = limit(params.limit)?;
    let place: Option<Place> = cursor::decode(params.cursor.as_deref())?;
    let first = place.map(|place| place.first).unwrap_or_default();
    let mut users = ClusterUser::all_from(&settings, &first);
    let page = users.by_ref().take(limit);
    let page = page.map(|(name, user)| json!({ "name": name, "groups": user.groups }));
    let mut answer = json!({ "users": page.collect::<Vec<_>>() });
    if let (Some((next, _)), Value::Object(answer)) = (users.next(), &mut answer) {
        let first = next.to_owned();
        answer.insert(
            "next_cursor".to_owned(),
            json!(cursor::encode(&Place { first })),
        );
    }
    Ok(ok(&answer))
}

/// Answers `POST /users`: adds users, all or none.
pub(super) async fn add(
    State(answers): State<Arc<Answers>>,
    _: Params<NoParams>,
    request: Request,
) -> Result<Response, Problem> {
    let broker = &answers.cluster()?.broker;
    let body: AddBody = read_json(request, USERS_BYTES_MAX).await?;
    let with_password = |user: &&NewUser| user.secret.password.is_some();
    if body.users.iter().filter(with_password).count() > PASSWORDS_MAX {
        return Err(Problem::bad_request(format!(
            "users: at most {PASSWORDS_MAX} with a password in one request; with a hash there may be more"
        )));
    }
    let mut added = BTreeMap::new();
    for user in body.users {
        let hash = user.secret.hash(broker).await?.ok_or_else(|| {
            Problem::bad_request(format!(
                "users: {:?} has neither a password nor a hash",
                user.name
            ))
        })?;
        let groups = user.groups;
        if added
            .insert(user.name, ClusterUser { hash, groups })
            .is_some()
        {
            return Err(Problem::bad_request("users: one of them is there twice"));
        }
    }
    if added.is_empty() {
        return Err(Problem::bad_request("users: name at least one"));
    }
    let wanted = wanted(&added)?;
    let add = |settings: &Settings| {
        let known = added
            .keys()
            .find(|name| ClusterUser::find(settings, name).is_some());
        match known {
            Some(name) if !body.replace => Err(Refused::Conflict(format!(
                "there is a user {name:?}: change its password, or remove it first"
            ))),
            Some(_) | None => Ok(wanted.clone()),
        }
    };
    broker.change_settings(add).await.map_err(problem)?;
    let names: Vec<&String> = added.keys().take(LOGGED_MAX).collect();
    tracing::info!(
        ?names,
        count = added.len(),
        "users were added to the cluster"
    );
    let answer = json!({ "added": added.len() });
    Ok(json_answer(StatusCode::OK, &answer))
}

/// Names that one line of the log has.
const LOGGED_MAX: usize = 20;

/// Answers `PUT /users/{name}`: another password, or other groups.
pub(super) async fn change(
    State(answers): State<Arc<Answers>>,
    name: Name,
    _: Params<NoParams>,
    Json(body): Json<ChangeBody>,
) -> Result<Response, Problem> {
    let broker = &answers.cluster()?.broker;
    let hash = body.secret.hash(broker).await?;
    if hash.is_none() && body.groups.is_none() {
        return Err(Problem::bad_request("give a password, a hash or groups"));
    }
    let change = |settings: &Settings| {
        let mut user = ClusterUser::find(settings, &name.0).ok_or_else(|| nobody(&name))?;
        if let Some(hash) = &hash {
            user.hash.clone_from(hash);
        }
        if let Some(groups) = &body.groups {
            user.groups.clone_from(groups);
        }
        let wanted = wanted(&BTreeMap::from([(name.0.clone(), user)]));
        wanted.map_err(|_problem| nobody(&name))
    };
    broker.change_settings(change).await.map_err(problem)?;
    Ok(ok(&json!({ "name": name.0 })))
}

/// Answers `DELETE /users/{name}`: its connections are closed, its sessions stay.
pub(super) async fn remove(
    State(answers): State<Arc<Answers>>,
    name: Name,
    _: Params<NoParams>,
) -> Result<Response, Problem> {
    let broker = &answers.cluster()?.broker;
    let remove = |settings: &Settings| {
        let setting = ClusterUser::setting(&name.0).ok_or_else(|| nobody(&name))?;
        if !settings.contains_key(&setting) {
            return Err(nobody(&name));
        }
        Ok(Wanted::from([(setting, None)]))
    };
    broker.change_settings(remove).await.map_err(problem)?;
    Ok(ok(&json!({ "removed": name.0 })))
}

fn nobody(name: &Name) -> Refused {
    Refused::Unknown(format!("the cluster has no user {:?}", name.0))
}

/// The settings of these users.
fn wanted(users: &BTreeMap<String, ClusterUser>) -> Result<Wanted, Problem> {
    let settings = users.iter().map(|(name, user)| {
        let is_name = name.len() <= NAME_BYTES_MAX && !name.contains(['\n', '\r']);
        let setting = ClusterUser::setting(name).filter(|_| is_name);
        let setting = setting.ok_or_else(|| {
            Problem::bad_request(format!(
                "name: {name:?} cannot be a user: a name has 1 to {NAME_BYTES_MAX} bytes and no line breaks"
            ))
        })?;
        let value = serde_json::to_vec(user);
        let value = value.map_err(|error| Problem::bad_request(error.to_string()))?;
        Ok((setting, Some(Bytes::from(value))))
    });
    settings.collect()
}

impl Secret {
    /// What is to be kept of it; `None`: nothing was given.
    async fn hash(self, broker: &Broker) -> Result<Option<String>, Problem> {
        match (self.password, self.hash) {
            (None, None) => Ok(None),
            (Some(_), Some(_)) => Err(Problem::bad_request("give a password or a hash, not both")),
            (None, Some(hash)) => match Stored::parse(&hash) {
                Ok(_) => Ok(Some(hash)),
                Err(problem) => Err(Problem::bad_request(format!("hash: {problem}"))),
            },
            (Some(password), None) if password.is_empty() => {
                Err(Problem::bad_request("password: it is empty"))
            }
            (Some(password), None) => broker
                .hash_password(password)
                .await
                .map(Some)
                .ok_or_else(|| Problem::unavailable("the password could not be hashed: try again")),
        }
    }
}
