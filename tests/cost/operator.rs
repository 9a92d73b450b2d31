//! The requests of a workload to the admin API.

use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt as _;
use serde_json::{Value, json};
use testkit::http;

use crate::connection::Traffic;
use crate::packets::{idle_filter, name, shared};
use crate::workload::{AclKind, Dimension as D, Workload};

/// Longer than the API takes to give up.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(32);
const CONCURRENT_REQUESTS: usize = 8;
const USERS_PER_REQUEST: usize = 500;
/// The lists that an operator or the dashboard reads.
const LISTS: [&str; 11] = [
    "clients",
    "subscriptions",
    "groups",
    "queues",
    "retained",
    "topics",
    "top",
    "bans",
    "users",
    "rules",
    "alerts",
];

pub(crate) struct Operator<'a> {
    pub(crate) address: SocketAddr,
    pub(crate) workload: &'a Workload,
    pub(crate) traffic: &'a Traffic,
}

fn acl_group(number: usize) -> String {
    format!("g{number}")
}

impl Operator<'_> {
    /// Adds the user of all clients, and returns its name and password, if the workload needs one.
    pub(crate) async fn add_login(&self) -> Option<(String, String)> {
        let need_login = [D::UsernameLength, D::Users, D::AclGroups];
        if !need_login.into_iter().any(|it| self.workload.has(it)) {
            return None;
        }
        let user = name("login", 0, self.workload.size(D::UsernameLength));
        let groups = Vec::from_iter((0..self.workload.size(D::AclGroups)).map(acl_group));
        let body = json!({"users": [{"name": user, "generate": true, "groups": groups}]});
        let response = self.request("POST", "/api/v1/users", &body).await?;
        let response: Value = serde_json::from_str(&response).unwrap();
        let password = response["secrets"][&user].as_str().unwrap().to_owned();
        Some((user, password))
    }

    /// Sets the ACL rules. Each `edition` has other filters.
    pub(crate) async fn replace_rules(&self, edition: usize) {
        let workload = self.workload;
        if !workload.has(D::AclFilters) {
            return;
        }
        let (effect, last_level) = match workload.style.acl {
            AclKind::Allow => ("allow", "#"),
            AclKind::Deny => ("deny", "#"),
            AclKind::AllowWithClientId => ("allow", "%c"),
        };
        let topics = (edition..).take(workload.size(D::AclFilters));
        let topics = topics.map(|it| format!("site/{it}/{last_level}"));
        let topics = Vec::from_iter(topics);
        let actions = ["publish", "subscribe"];
        let mut rules = vec![json!({"who": "all", "allow": actions, "topics": ["bystander"]})];
        if workload.has(D::AclGroups) {
            let per_group = topics.len().div_ceil(workload.size(D::AclGroups));
            for (number, topics) in topics.chunks(per_group).enumerate() {
                let who = format!("group:{}", acl_group(number));
                rules.push(json!({"who": who, effect: actions, "topics": topics}));
            }
        } else {
            rules.push(json!({"who": "all", effect: actions, "topics": topics}));
        }
        rules.push(json!({"who": "all", "allow": actions, "topics": ["#"]}));
        let rules = json!({ "rules": rules });
        self.request("PUT", "/api/v1/rules", &rules).await;
    }

    /// Adds the users, bans and declared groups, none of which concerns a client.
    pub(crate) async fn add_records(&self) {
        let size = |dimension| self.workload.size(dimension);
        let numbers = Vec::from_iter(0..size(D::Users));
        let users = numbers.chunks(USERS_PER_REQUEST).map(|numbers| {
            let user = |it: &usize| name("user", *it, size(D::UsernameLength));
            let users = numbers
                .iter()
                .map(|it| json!({"name": user(it), "generate": true}));
            json!({"users": Vec::from_iter(users)})
        });
        for body in users {
            self.request("POST", "/api/v1/users", &body).await;
        }
        let bans = (0..size(D::Bans)).map(|number| {
            let target = match number % 3 {
                0 => name("client:banned", number, size(D::ClientIdLength)),
                1 => name("user:banned", number, size(D::UsernameLength)),
                _ => format!("net:10.{}.{}.0/24", number / 256, number % 256),
            };
            ("/api/v1/bans", json!({"target": target}))
        });
        let groups = (0..size(D::DeclaredGroups)).map(|number| {
            let filter = idle_filter(self.workload, "declared", number);
            let filter = shared(self.workload, number, &filter);
            ("/api/v1/groups", json!({"filter": filter}))
        });
        futures::stream::iter(bans.chain(groups))
            .for_each_concurrent(CONCURRENT_REQUESTS, async |(path, body)| {
                self.request("POST", path, &body).await;
            })
            .await;
    }

    /// Reads the first page of every list, and returns the size of `/metrics`.
    pub(crate) async fn inspect(&self) -> usize {
        let metrics = self.request("GET", "/metrics", &Value::Null).await;
        for list in LISTS {
            let path = format!("/api/v1/{list}");
            self.request("GET", &path, &Value::Null).await;
        }
        metrics.map_or(0, |text| text.len())
    }

    /// Returns the body of a successful response.
    async fn request(&self, method: &str, path: &str, body: &Value) -> Option<String> {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let headers = [("Content-Type", "application/json")];
        let response = http::try_request(self.address, (method, path), &headers, &body);
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, response).await;
        self.traffic
            .bytes
            .update(|bytes| bytes + path.len() + body.len());
        match response {
            Ok(Some(response)) if response.status < 300 => Some(response.body),
            _ => {
                self.traffic.rejections.update(|count| count + 1);
                None
            }
        }
    }
}
