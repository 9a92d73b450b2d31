//! Warnings and confirmation prompts for changes to access control. They go to standard error, so
//! that standard output contains only the result.

use std::io::{self, IsTerminal as _, Write as _};

use clap::Args;

use super::output::print_diagnostic;
use super::{CliError, Failure};

/// The option that disables the confirmation prompt.
#[derive(Debug, Args)]
pub(super) struct ConfirmArguments {
    /// Do not prompt for confirmation on a terminal.
    #[arg(long)]
    yes: bool,
}

impl ConfirmArguments {
    /// Returns whether the command may prompt: an operator can see the prompt and respond to it.
    pub(super) fn is_interactive(&self) -> bool {
        !self.yes && io::stdin().is_terminal() && io::stderr().is_terminal()
    }
}

/// Prompts with `question`, and waits for a line on standard input.
///
/// # Errors
/// The line is anything but `y` or `yes`, or cannot be read.
pub(super) fn confirm(question: &str) -> Result<(), CliError> {
    let mut line = String::new();
    write!(io::stderr(), "{question} [y/N] ")
        .and_then(|()| io::stdin().read_line(&mut line))
        .map_err(|error| CliError::io("read", "the confirmation", error))?;
    match line.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::NotConfirmed.into()),
    }
}

/// Prints a warning to standard error.
pub(super) fn warn(warning: &str) {
    print_diagnostic(&format!("warning: {warning}"));
}
