//! `holdfast rules`: manages the ACL rules stored in the cluster.

use clap::{ArgGroup, Args, Subcommand, ValueEnum};

use super::api::{Api, ApiArguments, Document};
use super::output::{MISSING, OutputFormat, counted, print_result, table, words};
use super::{CliError, Failure, UsageError, example};
use crate::api::rules::{NewRules, Rule, Rules, RulesReplaced};
use crate::config::{AclRule, RuleError, RuleText};

const PATH: &str = "/api/v1/rules";

/// Arguments of `holdfast rules`.
#[derive(Debug, Args)]
#[command(after_help = example("holdfast rules list"))]
pub(super) struct RulesArguments {
    #[command(subcommand)]
    command: RulesCommand,
}

#[derive(Debug, Subcommand)]
enum RulesCommand {
    /// List the ACL rules in evaluation order.
    ///
    /// The first matching rule applies. Rules without a number come from the node's configuration.
    #[command(after_help = example("holdfast rules list"))]
    List {
        #[command(flatten)]
        api: ApiArguments,
    },
    /// Add an ACL rule, by default at the end of the list.
    #[command(after_help = example("holdfast rules add --who 'user:sensor-*' --allow publish 'sensors/%u/#'"))]
    #[command(group(ArgGroup::new("permission").args(["allow", "deny"]).required(true)))]
    Add {
        #[command(flatten)]
        api: ApiArguments,
        /// Clients that the rule applies to: `all`, `anonymous`, `user:PATTERN`, `client:PATTERN`
        /// or `group:NAME`.
        #[arg(long)]
        who: String,
        /// Comma-separated actions to allow.
        #[arg(long, value_name = "ACTIONS", value_delimiter = ',')]
        allow: Vec<Action>,
        /// Comma-separated actions to deny.
        #[arg(long, value_name = "ACTIONS", value_delimiter = ',')]
        deny: Vec<Action>,
        /// Insert the rule before the rule with this number.
        #[arg(long, value_name = "NUMBER")]
        before: Option<usize>,
        /// Topic filters; `%u` expands to the username, and `%c` to the client ID.
        #[arg(required = true, value_name = "TOPIC")]
        topics: Vec<String>,
    },
    /// Remove an ACL rule.
    #[command(after_help = example("holdfast rules remove 2"))]
    Remove {
        #[command(flatten)]
        api: ApiArguments,
        /// Number of the rule, as shown by `holdfast rules list`.
        number: usize,
    },
    /// Copy the ACL rules from the node's configuration into the cluster.
    ///
    /// The rules are appended to those already stored. Afterward, `[[acl]]` can be removed from
    /// the configuration of all nodes.
    #[command(after_help = example("holdfast rules import"))]
    Import {
        #[command(flatten)]
        api: ApiArguments,
    },
}

/// An action that an ACL rule allows or denies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Action {
    /// Publish messages, including the will.
    Publish,
    /// Subscribe and receive messages.
    Subscribe,
}

/// Runs `holdfast rules …`.
///
/// # Errors
/// The request fails, or the rule does not exist.
pub(super) fn rules(arguments: &RulesArguments, format: OutputFormat) -> Result<(), CliError> {
    match &arguments.command {
        RulesCommand::List { api } => {
            let rules: Document<Rules> = api.api()?.get(PATH)?;
            print_result(format, &rules, &describe(&rules));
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
            let mut current: Rules = api.get(PATH)?;
            let index = match before {
                Some(number) => index_of(&current, *number)?,
                None => current.rules.len(),
            };
            let rule = Rule {
                who: who.clone(),
                allow: names(allow),
                deny: names(deny),
                topics: topics.clone(),
                ..Rule::default()
            };
            check_who(&rule)?;
            current.rules.insert(index, rule);
            store(&api, current, format)
        }
        RulesCommand::Remove { api, number } => {
            let api = api.api()?;
            let mut current: Rules = api.get(PATH)?;
            let index = index_of(&current, *number)?;
            current.rules.remove(index);
            store(&api, current, format)
        }
        RulesCommand::Import { api } => {
            let api = api.api()?;
            let mut current: Rules = api.get(PATH)?;
            let configured = current.configured.iter();
            let new = configured.filter(|rule| !current.rules.contains(rule));
            let new: Vec<Rule> = new.cloned().collect();
            current.rules.extend(new);
            store(&api, current, format)
        }
    }
}

/// Validates `--who`. The node would report it by its index in the request instead.
fn check_who(rule: &Rule) -> Result<(), Failure> {
    let text = RuleText {
        who: rule.who.clone(),
        allow: rule.allow.clone(),
        deny: rule.deny.clone(),
        topics: rule.topics.clone(),
    };
    if let Err(RuleError::Who { who }) = AclRule::parse(&text) {
        return Err(Failure::InvalidWho { who });
    }
    Ok(())
}

/// Stores the edited rules. The node rejects the request if they have changed since they were read.
fn store(api: &Api, edited: Rules, format: OutputFormat) -> Result<(), CliError> {
    let text = if edited.rules.is_empty() && edited.configured.is_empty() {
        "no ACL rules remain: every client that can connect has full access".to_owned()
    } else {
        let count = counted(edited.rules.len(), "ACL rule");
        format!("the cluster now has {count}; anything that no rule allows is denied")
    };
    let request = NewRules {
        rules: edited.rules,
        version: Some(edited.version),
    };
    let replaced: Document<RulesReplaced> = api.put(PATH, &request)?;
    print_result(format, &replaced, &text);
    Ok(())
}

fn names(actions: &[Action]) -> Vec<String> {
    let names = actions.iter().map(|action| match action {
        Action::Publish => "publish",
        Action::Subscribe => "subscribe",
    });
    names.map(str::to_owned).collect()
}

/// Converts a rule number, which starts at 1, into an index.
fn index_of(current: &Rules, number: usize) -> Result<usize, UsageError> {
    let count = current.rules.len();
    let index = number.checked_sub(1).filter(|index| *index < count);
    index.ok_or(UsageError::NoSuchRule { number, count })
}

fn describe(current: &Rules) -> String {
    let row = |number: String, rule: &Rule| {
        let permission = if rule.deny.is_empty() {
            format!("allow {}", words(&rule.allow))
        } else {
            format!("deny {}", words(&rule.deny))
        };
        vec![number, rule.who.clone(), permission, words(&rule.topics)]
    };
    let configured = current.configured.iter();
    let configured = configured.map(|rule| row(MISSING.to_owned(), rule));
    let numbered = (1_usize..).zip(&current.rules);
    let stored = numbered.map(|(number, rule)| row(number.to_string(), rule));
    let rows: Vec<Vec<String>> = configured.chain(stored).collect();
    table(&["NUMBER", "WHO", "PERMISSION", "TOPICS"], &rows)
}
