//! Locates the checkout and external tools, and runs the tools.

use std::ffi::OsStr;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};

use tokio::sync::RwLock;

/// Tests that run containers share the machine; one that measures time takes it exclusively.
pub(crate) static MACHINE: RwLock<()> = RwLock::const_new(());

/// A server that is killed on drop. A failed test prints the end of its log.
pub(crate) struct Daemon {
    process: Child,
    log: PathBuf,
}

impl Daemon {
    pub(crate) fn start(command: &mut Command, log: &Path) -> Self {
        let file = File::create(log).unwrap();
        command.stdout(file.try_clone().unwrap()).stderr(file);
        Self {
            process: command.spawn().unwrap(),
            log: log.to_owned(),
        }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
        if std::thread::panicking() {
            let text = std::fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            let end = lines[lines.len().saturating_sub(20)..].join("\n");
            println!("{}:\n{end}", self.log.display());
        }
    }
}

/// The binary under test.
pub(crate) fn binary() -> PathBuf {
    testkit::binary_under_test()
}

/// A file of the checkout.
pub(crate) fn checkout(path: &str) -> PathBuf {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../..")).join(path)
}

/// Reads a file of the checkout.
pub(crate) fn read(path: &str) -> String {
    let path = checkout(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// A file in the directory that `scripts/setup/deploy_tools.sh` printed, if it exists.
pub(crate) fn prepared(path: &str) -> Option<PathBuf> {
    let directory = PathBuf::from(std::env::var_os("HOLDFAST_DEPLOY_TOOLS")?);
    Some(directory.join(path)).filter(|path| path.exists())
}

/// Python with kubernetes-validate and Grafana's dashboard model.
pub(crate) fn python() -> Option<PathBuf> {
    prepared("python/bin/python")
}

/// Finds a program in `PATH` or in Debian's sbin directory.
pub(crate) fn installed(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(["/usr/sbin", "/sbin"].map(PathBuf::from))
        .map(|directory| directory.join(program))
        .find(|program| program.is_file())
}

/// Runs a program to completion.
pub(crate) fn run<I: IntoIterator<Item = A>, A: AsRef<OsStr>>(program: &Path, args: I) -> Output {
    let mut command = Command::new(program);
    command.args(args);
    command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// Standard output and standard error.
pub(crate) fn printed(output: &Output) -> String {
    let (out, error) = (&output.stdout, &output.stderr);
    String::from_utf8_lossy(&[out.as_slice(), error.as_slice()].concat()).into_owned()
}

/// The standard output of a successful command.
///
/// # Panics
/// When it failed.
pub(crate) fn succeeded(what: &str, output: &Output) -> String {
    assert!(output.status.success(), "{what}: {}", printed(output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}
