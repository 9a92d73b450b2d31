//! The command-line reference, generated from the clap definition: the man page and `docs/cli.md`.
//!
//! Options that have a help heading are shared by several commands, and are listed once. The output
//! does not depend on the environment, the date or the revision.

use clap::{Arg, ArgAction, Command, CommandFactory as _};
use clap_mangen::roff::{Inline, Roff, bold, line_break, roman};

use super::error::EXIT_CODES;
use super::{Arguments, EXAMPLE_PREFIX};
use crate::base::version::VERSION;

/// Environment variables that no option declares.
const CONFIGURATION_VARIABLES: [(&str, &str); 3] = [
    (
        "HOLDFAST_SECTION__KEY",
        "Sets the configuration key `section.key`, as in `HOLDFAST_NODE__ID=2`. Overrides the \
         configuration file; `--set` overrides both.",
    ),
    (
        "HOLDFAST_SECTION__KEY_FILE",
        "Reads the value of `section.key` from a file, such as a mounted secret.",
    ),
    (
        "HOLDFAST_LOG",
        "Log filter, such as `info,holdfast::raft=debug`. Overrides `log.level`.",
    ),
];

const FILES: [(&str, &str); 5] = [
    (
        "/etc/holdfast/holdfast.toml",
        "Configuration file of the systemd service and the container image. `holdfast` reads a \
         configuration file only if `--config` names it.",
    ),
    (
        "/etc/holdfast/holdfast.env",
        "Environment variables of the systemd service.",
    ),
    (
        "/var/lib/holdfast",
        "Data directory of the systemd service and the container image.",
    ),
    (
        "./holdfast-data",
        "Default data directory (`node.data_dir`).",
    ),
    ("./holdfast-demo", "Default directory of `holdfast demo`."),
];

const DURATIONS: &str = "A `DURATION` is a whole number with a unit, such as `30s`, `5m`, `1h` or \
                         `7d`. A number without a unit is in seconds.";

/// The content that the man page and the Markdown page share.
struct Reference {
    summary: String,
    description: Vec<String>,
    commands: Vec<CommandEntry>,
    /// Options of several commands, by help heading, in order of first use.
    shared: Vec<(String, Vec<Definition>)>,
    environment: Vec<Definition>,
}

/// One command or subcommand.
struct CommandEntry {
    /// The command without the program name, such as `members add`.
    path: String,
    description: Vec<String>,
    /// `None` for a command that only groups subcommands.
    usage: Option<String>,
    arguments: Vec<Definition>,
    /// Headings of the shared options that the command accepts, except the global ones.
    shared: Vec<String>,
    example: Option<String>,
}

/// A term, such as an option or a file, and its description.
#[derive(PartialEq)]
struct Definition {
    term: String,
    text: String,
}

impl Definition {
    fn new(term: impl ToString, text: impl ToString) -> Self {
        Self {
            term: term.to_string(),
            text: text.to_string(),
        }
    }

    fn of_argument(argument: &Arg) -> Self {
        let help = argument.get_long_help().or_else(|| argument.get_help());
        let mut sentences = if matches!(argument.get_action(), ArgAction::Help) {
            // The text that clap generates assumes that it is read in the output of `--help`.
            vec!["Print help; `-h` prints a summary.".to_owned()]
        } else {
            paragraphs(help)
        };
        if argument.get_action().takes_values() {
            sentences.extend(possible_values(argument));
            let defaults = argument.get_default_values().iter();
            let defaults = defaults.filter(|value| !value.is_empty());
            sentences.extend(defaults.map(|value| format!("Default: `{}`.", value.display())));
        }
        let variable = argument.get_env();
        sentences.extend(variable.map(|name| format!("Environment: `{}`.", name.display())));
        let short = argument.get_short().map(|short| format!("-{short}, "));
        let term = format!("{}{argument}", short.unwrap_or_default());
        Self::new(term, sentences.join(" "))
    }
}

impl Reference {
    fn new() -> Self {
        let mut root = Arguments::command().disable_help_subcommand(true);
        root.build();
        let mut description = paragraphs(root.get_long_about());
        description.push(DURATIONS.to_owned());
        let mut reference = Self {
            summary: root
                .get_about()
                .map(ToString::to_string)
                .unwrap_or_default(),
            description,
            commands: Vec::new(),
            shared: Vec::new(),
            environment: Vec::new(),
        };
        for argument in root.get_arguments().filter(|argument| is_global(argument)) {
            reference.add_shared(super::GLOBAL_OPTIONS, argument);
        }
        for command in root.get_subcommands() {
            reference.add_command(command, command.get_name());
        }
        let variables = CONFIGURATION_VARIABLES.map(|(name, text)| Definition::new(name, text));
        reference.environment.extend(variables);
        reference
    }

    fn add_command(&mut self, command: &Command, path: &str) {
        let usage = command.clone().render_usage().to_string();
        let usage = usage.trim_start_matches("Usage:").trim().to_owned();
        let after_help = command.get_after_help().map(ToString::to_string);
        let example = after_help.and_then(|text| {
            let example = text.lines().next()?.strip_prefix(EXAMPLE_PREFIX)?;
            Some(example.to_owned())
        });
        let is_leaf = !command.has_subcommands();
        let mut entry = CommandEntry {
            path: path.to_owned(),
            description: paragraphs(command.get_long_about().or_else(|| command.get_about())),
            usage: is_leaf.then_some(usage),
            arguments: Vec::new(),
            shared: Vec::new(),
            example: example.filter(|_| is_leaf),
        };
        let mut arguments: Vec<&Arg> = command.get_arguments().collect();
        arguments.retain(|argument| !argument.is_hide_set() && !is_global(argument));
        arguments.sort_by_key(|argument| !argument.is_positional());
        for argument in arguments {
            let Some(heading) = argument.get_help_heading() else {
                entry.arguments.push(Definition::of_argument(argument));
                continue;
            };
            self.add_shared(heading, argument);
            if !entry.shared.iter().any(|known| known == heading) {
                entry.shared.push(heading.to_owned());
            }
        }
        self.commands.push(entry);
        for subcommand in command.get_subcommands() {
            self.add_command(subcommand, &format!("{path} {}", subcommand.get_name()));
        }
    }

    fn add_shared(&mut self, heading: &str, argument: &Arg) {
        let option = Definition::of_argument(argument);
        match self.shared.iter_mut().find(|(known, _)| known == heading) {
            Some((_, options)) if options.contains(&option) => return,
            Some((_, options)) => options.push(option),
            None => self.shared.push((heading.to_owned(), vec![option])),
        }
        if let (Some(name), Some(long)) = (argument.get_env(), argument.get_long()) {
            let text = format!("Default for `--{long}` ({heading}).");
            self.environment.push(Definition::new(name.display(), text));
        }
    }

    /// Returns the sections that follow the commands, with their Markdown titles.
    fn appendices(self) -> [(&'static str, Vec<Definition>); 3] {
        let exit_codes = EXIT_CODES.map(|(code, text)| Definition::new(code, text));
        let files = FILES.map(|(path, text)| Definition::new(path, text));
        [
            ("Exit status", exit_codes.into()),
            ("Environment", self.environment),
            ("Files", files.into()),
        ]
    }
}

fn is_global(argument: &Arg) -> bool {
    argument.is_global_set() || matches!(argument.get_action(), ArgAction::Help)
}

/// Splits help into paragraphs, and restores the final period that clap removes.
fn paragraphs(help: Option<&impl ToString>) -> Vec<String> {
    let help = help.map(ToString::to_string).unwrap_or_default();
    let paragraphs = help.split_terminator("\n\n");
    paragraphs
        .map(|paragraph| format!("{}.", paragraph.trim().trim_end_matches('.')))
        .collect()
}

fn possible_values(argument: &Arg) -> Option<String> {
    let values: Vec<String> = argument
        .get_possible_values()
        .iter()
        .map(|value| match value.get_help() {
            Some(help) => format!("`{}` ({})", value.get_name(), lowercase_first(help)),
            None => format!("`{}`", value.get_name()),
        })
        .collect();
    (!values.is_empty()).then(|| format!("Values: {}.", values.join(", ")))
}

fn lowercase_first(text: &impl ToString) -> String {
    let mut text = text.to_string();
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_lowercase();
    }
    text
}

/// Renders `holdfast.1`, a single man page for all commands.
pub(super) fn man_page() -> String {
    let reference = Reference::new();
    let mut page = Roff::new();
    let source = format!("holdfast {VERSION}");
    // roff writes an empty argument as nothing, so the empty date is quoted here.
    page.control("TH", ["HOLDFAST", "1", "\"\"", &source, "Holdfast Manual"]);
    page.control("SH", ["NAME"]);
    let summary = lowercase_first(&reference.summary);
    page.text([roman(format!("holdfast - {summary}"))]);
    page.control("SH", ["SYNOPSIS"]);
    page.text([bold("holdfast"), roman(" [COMMAND] [OPTIONS]")]);
    page.control("SH", ["DESCRIPTION"]);
    man_paragraphs(&mut page, &reference.description);
    page.control("SH", ["OPTIONS"]);
    for (heading, options) in &reference.shared {
        page.control("SS", [heading.as_str()]);
        man_definitions(&mut page, options);
    }
    page.control("SH", ["COMMANDS"]);
    for command in &reference.commands {
        page.control("SS", [format!("holdfast {}", command.path).as_str()]);
        if let Some(usage) = &command.usage {
            page.text([bold(usage)]);
        }
        man_paragraphs(&mut page, &command.description);
        man_definitions(&mut page, &command.arguments);
        if !command.shared.is_empty() {
            let shared = format!("Also accepts: {}.", command.shared.join(", "));
            man_paragraphs(&mut page, &[shared]);
        }
        if let Some(example) = &command.example {
            page.control("PP", []);
            page.text([roman("Example:"), line_break(), bold(example)]);
        }
    }
    for (title, definitions) in reference.appendices() {
        page.control("SH", [title.to_uppercase().as_str()]);
        man_definitions(&mut page, &definitions);
    }
    page.render()
}

fn man_paragraphs(page: &mut Roff, paragraphs: &[String]) {
    for paragraph in paragraphs {
        page.control("PP", []).text(man_text(paragraph));
    }
}

fn man_definitions(page: &mut Roff, definitions: &[Definition]) {
    for Definition { term, text } in definitions {
        page.control("TP", []).text([bold(term)]);
        page.text(man_text(text));
    }
}

/// Sets the text between backticks in bold.
fn man_text(text: &str) -> Vec<Inline> {
    let is_code = [false, true].into_iter().cycle();
    let parts = text.split('`').zip(is_code);
    parts
        .filter(|(part, _)| !part.is_empty())
        .map(|(part, is_code)| if is_code { bold(part) } else { roman(part) })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/cli.md");
    const REGENERATE: &str = "UPDATE=1 make test ONLY=cli::reference";

    /// Renders `docs/cli.md`.
    fn markdown() -> String {
        let reference = Reference::new();
        let mut blocks = vec![
            format!("<!-- Generated from the help text; do not edit. Regenerate: {REGENERATE} -->"),
            "# Command-line reference".to_owned(),
        ];
        blocks.extend(reference.description.iter().map(|text| sentences(text)));
        blocks.push("`holdfast man` prints this reference as a man page.".to_owned());
        let mut index = "| Command | Description |\n|---|---|".to_owned();
        let top_level = reference.commands.iter();
        for command in top_level.filter(|command| !command.path.contains(' ')) {
            let (path, summary) = (&command.path, &command.description[0]);
            index.push_str(&format!("\n| [`{path}`](#holdfast-{path}) | {summary} |"));
        }
        blocks.extend([index, "## Common options".to_owned()]);
        for (heading, options) in &reference.shared {
            blocks.extend([format!("### {heading}"), list(options)]);
        }
        blocks.extend(reference.commands.iter().flat_map(command_blocks));
        for (title, definitions) in reference.appendices() {
            blocks.extend([format!("## {title}"), list(&definitions)]);
        }
        blocks.join("\n\n") + "\n"
    }

    fn command_blocks(command: &CommandEntry) -> Vec<String> {
        let path = &command.path;
        let level = if path.contains(' ') { "###" } else { "##" };
        let mut blocks = vec![format!("{level} holdfast {path}")];
        blocks.extend(command.usage.iter().map(|usage| format!("`{usage}`")));
        blocks.push(sentences(&command.description.join(" ")));
        let mut items = vec![list(&command.arguments)];
        items.retain(|item| !item.is_empty());
        if !command.shared.is_empty() {
            let link = |heading: &String| {
                let anchor = heading.to_lowercase().replace(' ', "-");
                format!("[{heading}](#{anchor})")
            };
            let links: Vec<String> = command.shared.iter().map(link).collect();
            items.push(format!("- Also accepts: {}", links.join(", ")));
        }
        blocks.extend((!items.is_empty()).then(|| items.join("\n")));
        let example = command.example.iter();
        blocks.extend(example.map(|example| format!("Example: `{example}`")));
        blocks
    }

    fn list(definitions: &[Definition]) -> String {
        let item = |Definition { term, text }: &Definition| format!("- `{term}`: {text}");
        definitions.iter().map(item).collect::<Vec<_>>().join("\n")
    }

    /// Puts each sentence on its own line.
    fn sentences(text: &str) -> String {
        text.replace(". ", ".\n")
    }

    #[test]
    fn the_markdown_reference_is_up_to_date() {
        let page = markdown();
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(PAGE, &page).unwrap();
        }
        let written = std::fs::read_to_string(PAGE).unwrap_or_default();
        assert!(written == page, "{PAGE} is out of date: run {REGENERATE}");
    }

    #[test]
    fn the_man_page_covers_all_commands_and_the_standard_sections() {
        let page = man_page();
        for expected in [
            ".SH NAME\n",
            ".SS \"holdfast members add\"\n",
            ".SS \"holdfast man\"\n",
            ".SH \"EXIT STATUS\"\n",
            ".SH ENVIRONMENT\n",
            ".SH FILES\n",
            "HOLDFAST_TOKEN_FILE",
        ] {
            assert!(page.contains(expected), "{expected}");
        }
        assert!(!page.contains("stdin"), "hidden options are omitted");
        assert!(!page.contains('`'));
    }

    #[test]
    fn a_shared_option_is_the_same_in_every_command() {
        for (heading, options) in Reference::new().shared {
            let mut terms: Vec<&str> = options.iter().map(|option| &*option.term).collect();
            terms.sort_unstable();
            assert!(terms.windows(2).all(|pair| pair[0] != pair[1]), "{heading}");
        }
    }

    #[test]
    fn every_command_and_argument_has_help() {
        fn walk(command: &Command, path: &str) {
            let about = command.get_about().map(ToString::to_string);
            let about = about.unwrap_or_default();
            // "Arguments of …" is the doc comment of a struct, which clap uses as a fallback.
            assert!(
                !about.is_empty() && !about.starts_with("Arguments"),
                "{path}"
            );
            for argument in command.get_arguments() {
                let id = argument.get_id();
                assert!(argument.get_help().is_some(), "{path}: {id}");
            }
            for subcommand in command.get_subcommands() {
                walk(subcommand, &format!("{path} {}", subcommand.get_name()));
            }
        }
        walk(&Arguments::command(), "holdfast");
    }
}
