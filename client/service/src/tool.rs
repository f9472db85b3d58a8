//! Runs `systemctl`, the clients of container engines, and `cp`.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use cairn_client_protocol::input::credentials;
use cairn_client_terminal::report::Report;
use cairn_store::proc::OWN_PROGRAM;
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// Time-out of a call that needs little work. An engine may hang.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Time-out of a call that downloads, copies, or waits for an application.
const LONG_TIMEOUT: Duration = Duration::from_hours(6);
/// The variables that both a shell and a unit have.
const UNIT_VARIABLES: [&str; 6] = ["HOME", "LANG", "LOGNAME", "PATH", "SHELL", "USER"];

/// Quotes a word for a shell.
pub(crate) fn quoted(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|it| it.is_alphanumeric() || "-_/.:@+=,".contains(it));
    if is_plain { word.into() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// A program with its first arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tool {
    pub(crate) program: PathBuf,
    args: Vec<OsString>,
    folder: Option<PathBuf>,
    timeout: Duration,
    is_as_in_unit: bool,
}

impl Tool {
    pub(crate) fn new(program: impl Into<PathBuf>) -> Self {
        Self { program: program.into(), args: Vec::new(), folder: None, timeout: TIMEOUT, is_as_in_unit: false }
    }

    /// Returns the call with further arguments.
    pub(crate) fn with(&self, args: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        let mut longer = self.clone();
        longer.args.extend(args.into_iter().map(|arg| arg.as_ref().into()));
        longer
    }

    /// Returns the program and its arguments, for a message.
    pub(crate) fn words(&self) -> impl Iterator<Item = String> {
        let words = [self.program.as_os_str()].into_iter().chain(self.args.iter().map(OsString::as_os_str));
        words.map(|word| word.to_string_lossy().into())
    }

    pub(crate) fn in_folder(self, folder: PathBuf) -> Self {
        Self { folder: Some(folder), ..self }
    }

    /// Hides the variables of the user's shell.
    pub(crate) fn like_unit(self) -> Self {
        Self { is_as_in_unit: true, ..self }
    }

    /// Gives the call the [`LONG_TIMEOUT`].
    pub(crate) fn slow(self) -> Self {
        Self { timeout: LONG_TIMEOUT, ..self }
    }

    pub(crate) async fn run(self) -> Result<(), Report> {
        self.read().await.map(drop)
    }

    /// Returns the standard output of a successful run.
    pub(crate) async fn read(self) -> Result<String, Report> {
        self.outputs().await.map(|[out, _]| out)
    }

    /// Starts a call that prints until it is dropped.
    pub(crate) fn follow(&self) -> std::io::Result<Child> {
        self.command().stdout(Stdio::piped()).stderr(Stdio::null()).spawn()
    }

    fn command(&self) -> Command {
        // The ward ends the call if this process is killed, so that it cannot disturb the next run.
        let mut command = Command::new(OWN_PROGRAM);
        command.args(["ward", "--parent", &std::process::id().to_string(), "--"]).arg(&self.program);
        if self.is_as_in_unit {
            command
                .env_clear()
                .envs(std::env::vars_os().filter(|(key, _)| UNIT_VARIABLES.iter().any(|own| key == own)));
        }
        for name in credentials::withheld() {
            command.env_remove(name);
        }
        // With this variable, Podman would leave its monitor in the agent's unit.
        command.args(&self.args).env_remove("INVOCATION_ID");
        // The guard's stop signal goes to a process group, and must not interrupt the call that stops the application.
        command.stdin(Stdio::null()).process_group(0).kill_on_drop(true);
        if let Some(folder) = &self.folder {
            command.current_dir(folder).env("PWD", folder);
        }
        command
    }

    /// Returns both outputs of a successful run.
    pub(crate) async fn outputs(self) -> Result<[String; 2], Report> {
        // Later arguments may hold passwords.
        let name =
            format!("`{} {} …`", self.program.display(), self.args.first().cloned().unwrap_or_default().display());
        let failed =
            |why: String| Report { hint: Some("correct that, and try again".into()), ..Report::internal(why) };
        let output = timeout(self.timeout, self.command().output())
            .await
            .map_err(|_| Report {
                hint: Some(format!("check the machine's load, and that {} responds", self.program.display())),
                ..Report::internal(format!("{name} has not finished within {:?}", self.timeout))
            })?
            .map_err(|error| failed(Report::io(format!("cannot run {name}"))(error).message))?;
        let [out, errors] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned());
        match output.status.success() {
            true => Ok([out, errors]),
            false => Err(failed(format!("{name} has failed: {}", errors.replace('\n', "; ")))),
        }
    }
}
