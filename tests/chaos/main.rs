//! `holdfast-chaos` (`make chaos`): injects faults into a cluster and verifies its guarantees.
//!
//! Exit codes: 0 nothing lost or duplicated, 1 the check failed, 2 the test could not run.

use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use testkit::chaos::{Options, run};

const USAGE: &str = "\
Kill, pause and disconnect the containers of a Compose cluster during QoS 1 and QoS 2 handshakes,
and report lost or duplicated messages. Start the cluster first (see deploy/compose/README.md).
This disrupts traffic: do not run it against a production cluster.

Usage: holdfast-chaos [--seconds 180] [--project NAME] [--username U --password-file F] [--seed N] [--json]
       holdfast-chaos --binary HOLDFAST [--seconds 180] [--seed N] [--json | --markdown]

With --binary, start three local nodes instead. These are also wiped, replaced, and killed
simultaneously.

Exit codes: 0 nothing lost or duplicated, 1 the check failed, 2 the test could not run.
";
const SECONDS: u64 = 180;

struct Arguments {
    options: Options,
    form: Form,
}

/// How the verdict is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Text,
    Json,
    Markdown,
}

/// `None`: help is wanted.
fn parse(mut words: impl Iterator<Item = String>) -> Result<Option<Arguments>, String> {
    let mut options = Options {
        length: Duration::from_secs(SECONDS),
        seed: SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(1, |since| u64::from(since.subsec_nanos())),
        ..Options::default()
    };
    let (mut form, mut user, mut password) = (Form::Text, None, None);
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| format!("{word} needs a value"));
        let number = |text: String| {
            text.parse::<u64>()
                .map_err(|error| format!("{text}: {error}"))
        };
        match word.as_str() {
            "--help" | "-h" => return Ok(None),
            "--json" => form = Form::Json,
            "--markdown" => form = Form::Markdown,
            "--binary" => options.binary = Some(value()?.into()),
            "--project" => options.project = Some(value()?),
            "--seconds" => options.length = Duration::from_secs(number(value()?)?),
            "--seed" => options.seed = number(value()?)?,
            "--username" => user = Some(value()?),
            "--password-file" => {
                let file = value()?;
                let text =
                    std::fs::read_to_string(&file).map_err(|error| format!("{file}: {error}"))?;
                password = Some(text.trim_end_matches('\n').to_owned());
            }
            other => return Err(format!("unknown option {other}")),
        }
    }
    options.credentials = match (user, password) {
        (Some(user), Some(password)) => Some((user, password)),
        (None, None) => None,
        (Some(_), None) | (None, Some(_)) => {
            return Err("--username and --password-file must be used together".to_owned());
        }
    };
    Ok(Some(Arguments { options, form }))
}

/// A reader that is gone loses only the text.
fn say(mut to: impl std::io::Write, text: &str) {
    drop(writeln!(to, "{text}"));
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = match parse(std::env::args().skip(1)) {
        Ok(Some(arguments)) => arguments,
        Ok(None) => {
            say(std::io::stdout(), USAGE);
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            say(
                std::io::stderr(),
                &format!("holdfast-chaos: {error}\n\n{USAGE}"),
            );
            return ExitCode::from(2);
        }
    };
    let Arguments { options, form } = arguments;
    say(
        std::io::stderr(),
        &format!(
            "chaos for {} s, seed {}",
            options.length.as_secs(),
            options.seed
        ),
    );
    match run(&options, |line| say(std::io::stderr(), &line)).await {
        Ok(verdict) => {
            let text = match form {
                Form::Text => verdict.to_string(),
                Form::Json => verdict.json(),
                Form::Markdown => verdict.markdown(),
            };
            say(std::io::stdout(), &text);
            ExitCode::from(u8::from(!verdict.reasons().is_empty()))
        }
        Err(error) => {
            say(std::io::stderr(), &format!("holdfast-chaos: {error}"));
            ExitCode::from(2)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Option<Arguments>, String> {
        parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn arguments_are_read_or_named() {
        let Ok(Some(arguments)) = parsed("--seconds 5 --json --project p --seed 9") else {
            panic!("they are right")
        };
        assert_eq!(arguments.options.length, Duration::from_secs(5));
        assert_eq!(arguments.options.project.as_deref(), Some("p"));
        assert_eq!((arguments.options.seed, arguments.form), (9, Form::Json));
        for (wrong, named) in [
            ("--second 5", "unknown option --second"),
            ("--seconds", "needs a value"),
            ("--seconds x", "x:"),
            ("--username u", "must be used together"),
        ] {
            let error = parsed(wrong).err().unwrap_or_default();
            assert!(error.contains(named), "{wrong}: {error}");
        }
    }
}
