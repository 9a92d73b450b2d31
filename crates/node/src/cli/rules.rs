//! `holdfast rules`: who may publish and subscribe where, on all nodes of the cluster.

use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};

use super::api::{Api, ApiArguments};
use super::output::{cell, table};
use super::users::{tell, words};
use super::{AnswerFormat, example, say};
use crate::error::StartError;

const PATH: &str = "/api/v1/rules";

/// Flags of `holdfast rules`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast rules list"))]
pub(crate) struct RulesArguments {
    #[command(subcommand)]
    command: RulesCommand,
}

#[derive(Debug, Subcommand)]
enum RulesCommand {
    /// List the rules in their order: the first that matches decides. Those without a number stand in the
    /// node's configuration.
    #[command(after_help = example("holdfast rules list"))]
    List {
        #[command(flatten)]
        api: ApiArguments,
    },
    /// Add a rule behind the others.
    #[command(after_help = example("holdfast rules add --who 'user:sensor-*' --allow publish 'sensors/%u/#'"))]
    Add {
        #[command(flatten)]
        api: ApiArguments,
        /// all, anonymous, user:PATTERN, client:PATTERN or group:NAME.
        #[arg(long)]
        who: String,
        /// What the rule allows.
        #[arg(
            long,
            value_delimiter = ',',
            required_unless_present = "deny",
            conflicts_with = "deny"
        )]
        allow: Vec<Action>,
        /// What the rule denies.
        #[arg(long, value_delimiter = ',')]
        deny: Vec<Action>,
        /// Put it before the rule with this number.
        #[arg(long, value_name = "NUMBER")]
        before: Option<usize>,
        /// Topic Filters; %u stands for the user name, %c for the client identifier.
        #[arg(required = true, value_name = "TOPIC")]
        topics: Vec<String>,
    },
    /// Remove a rule by its number in the list.
    #[command(after_help = example("holdfast rules remove 2"))]
    Remove {
        #[command(flatten)]
        api: ApiArguments,
        number: usize,
    },
    /// Take the rules over that the node has in its configuration, behind those of the cluster: once all
    /// nodes are without [[acl]], these hold.
    #[command(after_help = example("holdfast rules import"))]
    Import {
        #[command(flatten)]
        api: ApiArguments,
    },
}

/// What a rule is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Action {
    /// Messages of the client, its will included.
    Publish,
    /// Messages for the client.
    Subscribe,
}

/// The rules as they are.
struct Known {
    rules: Vec<Value>,
    configured: Vec<Value>,
    version: Value,
}

impl Known {
    fn ask(api: &Api) -> Result<Self, StartError> {
        let answer = api.get(PATH)?;
        let list = |member: &str| answer.get(member).and_then(Value::as_array).cloned();
        Ok(Self {
            rules: list("rules").unwrap_or_default(),
            configured: list("configured").unwrap_or_default(),
            version: answer.get("version").cloned().unwrap_or_default(),
        })
    }

    /// Puts them in force, unless somebody else has changed them meanwhile.
    fn put(self, api: &Api, format: AnswerFormat) -> Result<(), StartError> {
        let body = json!({ "rules": self.rules, "version": self.version });
        let answer = api.put(PATH, &body)?;
        let sentence = if self.rules.is_empty() && self.configured.is_empty() {
            "no rule is left: who is let in may do everything".to_owned()
        } else {
            let count = self.rules.len();
            format!("{count} rules on all nodes: what no rule allows is denied")
        };
        tell(format, &answer, &sentence);
        Ok(())
    }
}

/// Carries out `holdfast rules …`.
///
/// # Errors
/// The node cannot be reached or refuses, or there is no such rule.
pub(crate) fn rules(arguments: &RulesArguments, format: AnswerFormat) -> Result<(), StartError> {
    match &arguments.command {
        RulesCommand::List { api } => {
            list(&api.api()?, format)?;
            Ok(())
        }
        RulesCommand::Add {
            api,
            who,
            allow,
            deny,
            before,
            topics,
        } => {
            let api = api.api()?;
            let mut known = Known::ask(&api)?;
            let place = match before {
                Some(number) => place(&known, *number)?,
                None => known.rules.len(),
            };
            let actions = |actions: &[Action]| {
                let actions = actions.iter().map(|action| match action {
                    Action::Publish => "publish",
                    Action::Subscribe => "subscribe",
                });
                actions.collect::<Vec<_>>()
            };
            let rule = json!({
                "who": who,
                "allow": actions(allow),
                "deny": actions(deny),
                "topics": topics,
            });
            known.rules.insert(place, rule);
            known.put(&api, format)
        }
        RulesCommand::Remove { api, number } => {
            let api = api.api()?;
            let mut known = Known::ask(&api)?;
            let place = place(&known, *number)?;
            known.rules.remove(place);
            known.put(&api, format)
        }
        RulesCommand::Import { api } => {
            let api = api.api()?;
            let mut known = Known::ask(&api)?;
            let configured = known.configured.iter();
            let new = configured.filter(|rule| !known.rules.contains(rule));
            let new: Vec<Value> = new.cloned().collect();
            known.rules.extend(new);
            known.put(&api, format)
        }
    }
}

/// The place of a rule that has a number.
fn place(known: &Known, number: usize) -> Result<usize, StartError> {
    let place = number
        .checked_sub(1)
        .filter(|place| *place < known.rules.len());
    place.ok_or_else(|| {
        let count = known.rules.len();
        StartError::Usage(format!(
            "there is no rule {number}: the cluster has {count}; `holdfast rules list` shows their numbers"
        ))
    })
}

fn list(api: &Api, format: AnswerFormat) -> Result<(), StartError> {
    if format == AnswerFormat::Json {
        say(&api.get(PATH)?.to_string());
        return Ok(());
    }
    let known = Known::ask(api)?;
    let row = |number: String, rule: &Value| {
        let denies = rule.get("deny").is_some();
        let actions = words(rule.get(if denies { "deny" } else { "allow" }));
        let permission = if denies { "deny" } else { "allow" };
        vec![
            number,
            cell(rule.get("who")),
            format!("{permission} {actions}"),
            words(rule.get("topics")),
        ]
    };
    let configured = known
        .configured
        .iter()
        .map(|rule| row("-".to_owned(), rule));
    let numbered = (1_usize..).zip(&known.rules);
    let kept = numbered.map(|(number, rule)| row(number.to_string(), rule));
    let rows: Vec<Vec<String>> = configured.chain(kept).collect();
    say(&table(&["NUMBER", "WHO", "WHAT", "TOPICS"], &rows));
    Ok(())
}
