//! The files that `cairn service add` writes.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_files::atomic_file::AtomicFile;
use cairn_client_files::folder_of;
use cairn_client_files::replaced::sync_folder_of;
use cairn_client_guard::slice::{Slice, Tenant};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::fault::Fault;
use cairn_client_terminal::report::Report;
use cairn_store::name::Name;
use rustix::fs::{Mode, OFlags};
use serde::Serialize;

use crate::unit::Unit;

const UNITS: &str = "/etc/systemd/system";
/// The start of each generated file. No other file is replaced or removed.
pub(crate) const MARKER: &str = "# Written by Cairn";
/// The keys under which an agent's unit names the other files. systemd ignores them.
pub(crate) const SLICE_KEY: &str = "X-Slice=";
pub(crate) const GATE_FILE_KEY: &str = "X-GateFile=";
/// The hint for a gate or a container of another service.
pub(crate) const OTHER_SERVICE: &str =
    "compare the name and --state with `cairn apps`; delete it only after `cairn service rm` of that service";
/// Time that systemd allows for the last save, after the grace period.
const LAST_SAVE_MAX: Duration = Duration::from_secs(300);

/// A file and its content.
#[derive(Serialize)]
pub(crate) struct Generated {
    pub(crate) path: PathBuf,
    pub(crate) text: String,
    /// Whether the text follows the user's own in that file.
    #[serde(rename = "appended")]
    pub(crate) is_appended: bool,
    /// The content of a file that only root may read. `text` then leaves out its values.
    #[serde(skip)]
    pub(crate) secret: Option<String>,
}

pub(crate) fn unit_path(unit: &str) -> PathBuf {
    Path::new(UNITS).join(unit)
}

/// Returns the file with a service's key and credentials. Every user can read the variables in a unit itself.
pub(crate) fn secrets_path(name: &Name) -> PathBuf {
    format!("/etc/cairn/secrets/{}.env", name.as_str().replace('/', "+")).into()
}

pub(crate) fn is_generated(path: &Path) -> bool {
    fs::read(path).is_ok_and(|bytes| bytes.starts_with(MARKER.as_bytes()))
}

impl Generated {
    fn new(path: PathBuf, text: String) -> Self {
        Self { path, text, is_appended: false, secret: None }
    }

    /// Returns a file that lets its manager start the application only while the slice's gate is open.
    pub(crate) fn gate(path: PathBuf, slice: &Slice, body: &str) -> Self {
        let why = "# The application can start only on the machine that owns its state; see `cairn apps`.";
        Self::new(path, format!("{MARKER} for {}.\n{why}\n\n{body}", slice.unit()))
    }

    pub(crate) fn drop_in(unit: &Unit, slice: &Slice) -> Self {
        let body = format!(include_str!("files/gate.conf"), gate = slice.gate_file().display(), slice = slice.unit());
        Self::gate(unit_path(&format!("{}.d/cairn.conf", unit.0)), slice, &body)
    }

    pub(crate) fn slice(name: &Name, slice: &Slice) -> Self {
        let text = format!(include_str!("files/application.slice"), marker = MARKER, name = name);
        Self::new(unit_path(&slice.unit()), text)
    }

    pub(crate) fn secrets(name: &Name, variables: &BTreeMap<String, String>) -> Self {
        let text = |show: fn(&str) -> String| {
            let lines = variables.iter().map(|(key, value)| format!("{key}=\"{}\"\n", show(value)));
            format!("{MARKER} for {name}.\n{}", String::from_iter(lines))
        };
        let secret = text(|value| value.replace('\\', "\\\\").replace('"', "\\\""));
        Self { secret: Some(secret), ..Self::new(secrets_path(name), text(|_| "…".into())) }
    }

    fn content(&self) -> &[u8] {
        self.secret.as_ref().unwrap_or(&self.text).as_bytes()
    }

    pub(crate) fn is_current(&self) -> bool {
        fs::read(&self.path).is_ok_and(|bytes| bytes == self.content())
    }

    /// Refuses to replace a file of the user, or the gate of another application.
    pub(crate) fn check_replaceable(&self) -> Result<(), Report> {
        let head = self.text.lines().next().unwrap_or_default().as_bytes();
        if self.is_appended || !self.path.exists() || fs::read(&self.path).is_ok_and(|bytes| bytes.starts_with(head))
        {
            return Ok(());
        }
        let (whose, hint) = match is_generated(&self.path) {
            true => ("fences a service with another name or state", OTHER_SERVICE),
            false => ("is not Cairn's", "stop what uses that file, and move it away"),
        };
        Err(Error::new(Code::Conflict, format!("{} exists, and {whose}", self.path.display())).hint(hint).into())
    }

    /// Writes the file durably: after a power failure, an empty gate would let a second copy start.
    pub(crate) fn write(&self) -> Result<(), Report> {
        if self.is_current() {
            return Ok(());
        }
        self.check_replaceable()?;
        let failed = || Report::io(format!("cannot write {}", self.path.display()));
        if self.is_appended {
            self.append().map_err(failed())?;
            return Ok(sync_folder_of(&self.path).map_err(Fault::from)?);
        }
        fs::create_dir_all(folder_of(&self.path)).map_err(failed())?;
        if self.secret.is_some() {
            // Another user could open the draft before its mode is set.
            fs::set_permissions(folder_of(&self.path), fs::Permissions::from_mode(0o700)).map_err(failed())?;
        }
        let draft = AtomicFile::create(&self.path).map_err(Fault::from)?;
        let mut file = draft.file().map_err(Fault::from)?;
        file.set_permissions(fs::Permissions::from_mode(if self.secret.is_some() { 0o600 } else { 0o644 }))
            .map_err(failed())?;
        file.write_all(self.content()).and_then(|()| file.sync_all()).map_err(failed())?;
        Ok(draft.publish(true)?)
    }

    /// Appends the text. A new file belongs to the directory's owner, who may add lines of their own.
    fn append(&self) -> io::Result<()> {
        let is_new = !self.path.exists();
        let flags = OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file = fs::File::from(rustix::fs::open(&self.path, flags, Mode::from_raw_mode(0o644))?);
        if is_new {
            let folder = folder_of(&self.path).metadata()?;
            fchown(&file, Some(folder.uid()), Some(folder.gid()))?;
        }
        file.write_all(self.text.as_bytes())?;
        file.sync_all()
    }
}

/// The values in an agent's unit.
pub(crate) struct AgentUnit<'a> {
    pub(crate) name: &'a Name,
    /// The path of `cairn`.
    pub(crate) program: &'a Path,
    pub(crate) state: &'a Path,
    pub(crate) flags: &'a [OsString],
    pub(crate) command: &'a [OsString],
    /// The working directory, which systemd reads without quotes.
    pub(crate) folder: &'a str,
    /// Assignments such as `KEY=VALUE`.
    pub(crate) variables: &'a [String],
    pub(crate) has_secrets: bool,
    pub(crate) grace: Duration,
    pub(crate) slice: Option<&'a Slice>,
    pub(crate) gate_file: Option<&'a Path>,
}

impl AgentUnit<'_> {
    pub(crate) fn file(&self) -> Generated {
        let program = quote(self.program);
        let mut start = vec![format!("{program} run {}", self.name)];
        start.extend(self.flags.iter().map(|flag| arguments([flag])));
        start.extend((!self.command.is_empty()).then(|| format!("-- {}", arguments(self.command))));
        let cleanup =
            [self.state.into()].into_iter().chain(self.slice.into_iter().flat_map(Slice::flags).map(OsString::from));
        let mut workload = String::new();
        if self.slice.is_some_and(|slice| slice.tenant == Tenant::Containers) {
            workload.push_str("After=docker.service containerd.service\n");
        }
        workload.extend(self.slice.map(|slice| format!("{SLICE_KEY}{}\n", slice.unit())));
        workload.extend(self.gate_file.map(|path| format!("{GATE_FILE_KEY}{}\n", quote(path))));
        let secrets = self.has_secrets.then(|| format!("\nEnvironmentFile={}", secrets_path(self.name).display()));
        let text = format!(
            include_str!("files/agent.service"),
            marker = MARKER,
            name = self.name,
            parent = quote(folder_of(self.state)),
            workload = workload,
            folder = self.folder.replace('%', "%%"),
            variables = self.variables.iter().map(quote).collect::<Vec<_>>().join(" "),
            secrets = secrets.unwrap_or_default(),
            start = start.join(" \\\n    "),
            program = program,
            cleanup = arguments(cleanup),
            stop_seconds = (self.grace + LAST_SAVE_MAX).as_secs(),
        );
        Generated::new(unit_path(&Unit::of_agent(self.name).0), text)
    }
}

/// Quotes the arguments of a command, in which systemd would also expand variables.
fn arguments(words: impl IntoIterator<Item: AsRef<OsStr>>) -> String {
    words.into_iter().map(|word| quote(word).replace('$', "$$")).collect::<Vec<_>>().join(" ")
}

/// Quotes one word as systemd.syntax(7) describes, and escapes its specifiers.
fn quote(word: impl AsRef<OsStr>) -> String {
    let bytes = word.as_ref().as_bytes();
    // systemd knows these escapes of Rust: \t, \r, \n, \', \", \\ and \xHH.
    let escaped = bytes.escape_ascii().to_string().replace('%', "%%");
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_=/.,:@+".contains(byte);
    if !bytes.is_empty() && bytes.iter().all(is_plain) { escaped } else { format!("\"{escaped}\"") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_that_systemd_would_interpret_are_quoted() {
        let words: [&[u8]; 7] = [b"--dir=/a", b"", b";", b"a b\n#", b"%n $HOME", b"\"\\", b"\xff"];
        assert_eq!(
            arguments(words.map(OsStr::from_bytes)),
            r##"--dir=/a "" ";" "a b\n#" "%%n $$HOME" "\"\\" "\xff""##
        );
    }
}
