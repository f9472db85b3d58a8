//! The [`Enclosure`] of an application whose processes an engine or systemd starts: a gate in `/run`, and a slice.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_protocol::lease::Moment;
use cairn_store::name::Name;
use rustix::process::Pid;
use tokio::time::{Instant, sleep};

use crate::cgroup::{self, Cgroup};
use crate::enclosure::Enclosure;
use crate::gate::Gate;

const CGROUPS: &str = "/sys/fs/cgroup";
const GATES: &str = "/run/cairn-gates";
/// The cgroup below a unit's own, into which its processes are moved to be frozen.
const INNER: &str = "cairn";
/// Maximum number of characters of the application's name in an id.
const NAME_CHARS_MAX: usize = 40;
/// Interval at which a fence is repeated.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Time for which a fenced cgroup must stay empty, unless its manager removes it. systemd may still be running through the
/// commands of a start.
const QUIET: Duration = Duration::from_millis(250);

/// The processes that a [`Slice`] holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Tenant {
    /// Any that the user's command puts there.
    Custom,
    /// The containers of Docker or Podman.
    Containers,
    /// A service of systemd.
    Unit,
}

/// One application's gate and cgroup.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct Slice {
    /// Name of the slice without its suffix, and of the gate.
    #[arg(long = "slice", required = false, requires = "tenant", value_parser = parse_id)]
    pub id: String,
    /// Processes in the slice.
    #[arg(long, required = false, requires = "id")]
    pub tenant: Tenant,
}

/// Returns the processes of any unit, by its property `ControlGroup`.
pub fn processes_of_unit(cgroup: &str) -> Vec<Pid> {
    Cgroup::root_of_units(CGROUPS.as_ref()).join(cgroup.trim_start_matches('/')).processes()
}

fn parse_id(text: &str) -> Result<String, &'static str> {
    let is_own = text.starts_with("cairn_") && text.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
    is_own.then(|| text.into()).ok_or("Cairn has not created this slice")
}

impl Slice {
    /// Returns the slice for the state at this absolute path. The agents of a trial on one machine thus get different ones.
    pub fn new(name: &Name, state: &Path, tenant: Tenant) -> Self {
        let state: PathBuf = state.components().collect();
        let hash = blake3::hash(&[name.as_str().as_bytes(), state.as_os_str().as_bytes()].join(&0)).to_hex();
        // A dash would nest the slice.
        let readable = name.as_str().replace(|it: char| !it.is_ascii_alphanumeric(), "_");
        Self { id: format!("cairn_{readable:.NAME_CHARS_MAX$}_{hash:.8}"), tenant }
    }

    /// Returns the flags that pass the slice to another process.
    pub fn flags(&self) -> [String; 2] {
        [format!("--slice={}", self.id), format!("--tenant={:?}", self.tenant).to_lowercase()]
    }

    /// Returns the name of its unit and of its cgroup.
    pub fn unit(&self) -> String {
        format!("{}.slice", self.id)
    }

    /// Returns the path of its gate.
    pub fn gate_file(&self) -> PathBuf {
        Path::new(GATES).join(&self.id)
    }

    /// Returns the file in which the supervisor of this run reports to the agent.
    pub fn findings_file(&self) -> PathBuf {
        self.gate_file().with_extension("findings")
    }

    /// Returns the file that exists once the manager has completed the start of this run.
    pub fn started_file(&self) -> PathBuf {
        self.gate_file().with_extension("started")
    }

    /// Returns the file that its agent locks. It is not beside the state, because a fence must wait for no disk.
    pub fn lock_file(&self) -> PathBuf {
        self.gate_file().with_extension("lock")
    }

    /// Returns its cgroup, which may not exist yet.
    pub fn cgroup(&self) -> Cgroup {
        let root = if self.tenant == Tenant::Unit { Cgroup::root_of_units } else { Cgroup::root };
        root(CGROUPS.as_ref()).join(self.unit())
    }

    /// Returns a second cgroup for a unit in version 1, where systemd does not use the freezer.
    fn separate_freezer(&self) -> Option<Cgroup> {
        let is_needed = self.tenant == Tenant::Unit && !self.cgroup().is_unified;
        is_needed.then(|| Cgroup::root(CGROUPS.as_ref()).join(self.unit()))
    }

    /// Returns whether the command only calls a manager. The daemons that this leaves behind may serve others too, as
    /// Podman's DNS server does, so the guard must not adopt them.
    pub fn is_managed(&self) -> bool {
        self.tenant != Tenant::Custom
    }

    /// Creates the cgroup and the directory of the gate, if they are missing.
    pub fn create(&self) -> io::Result<()> {
        for Cgroup { path, .. } in self.separate_freezer().into_iter().chain([self.cgroup()]) {
            if !path.with_file_name("cgroup.procs").exists() {
                return Err(io::Error::other(format!("{CGROUPS} has no hierarchy with a freezer")));
            }
            fs::create_dir_all(path)?;
        }
        fs::create_dir_all(GATES)
    }

    /// Lets the application start.
    pub(crate) fn open(&self, deadline: Moment) -> io::Result<()> {
        self.create()?;
        self.cgroup().lift_fence();
        self.gate().open(deadline).map(drop)
    }

    /// Fences the application, and waits until its processes have exited.
    pub async fn until_fenced(&self) {
        // The cgroup's limits hold even if the gate cannot be closed.
        let _ = self.fence();
        let mut quiet_at = Instant::now() + QUIET;
        loop {
            if self.kill().unwrap_or(true) {
                quiet_at = Instant::now() + QUIET;
            } else if quiet_at <= Instant::now() || cgroup::children(&self.cgroup().path).is_empty() {
                // systemd removes only its own cgroup.
                let _ = self.separate_freezer().map(|freezer| fs::remove_dir(freezer.path));
                // The supervisor may have recorded its start while it was killed.
                return drop(self.end_run());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns its processes.
    pub fn processes(&self) -> Vec<Pid> {
        self.cgroup().processes()
    }
}

impl Enclosure for Slice {
    const IS_SHARED: bool = false;

    fn gate(&self) -> Gate {
        Gate(self.gate_file())
    }

    fn cgroups(&self) -> io::Result<BTreeSet<Cgroup>> {
        Ok(self.separate_freezer().into_iter().chain([self.cgroup()]).collect())
    }

    fn end_run(&self) -> io::Result<()> {
        // Either file may be missing.
        let _ = [self.started_file(), self.findings_file()].map(fs::remove_file);
        Ok(())
    }

    /// A unit's own cgroup must not be frozen: at a stop or a reload, systemd 252 thaws it, and systemd 257 hangs.
    fn freezers(&self) -> io::Result<BTreeSet<Cgroup>> {
        let slice = self.cgroup();
        if self.tenant != Tenant::Unit {
            return Ok([slice].into());
        }
        if let Some(freezer) = self.separate_freezer() {
            return Ok([freezer].into());
        }
        let inner = cgroup::children(&slice.path).into_iter().flat_map(|unit| cgroup::children(&unit));
        // systemd starts the stop and reload commands of a unit with `Delegate=` in `.control`.
        let inner = inner.filter(|dir| !dir.ends_with(".control"));
        Ok(inner.filter_map(|dir| Some(slice.join(dir.strip_prefix(&slice.path).ok()?))).collect())
    }

    fn gather(&self) -> io::Result<bool> {
        let mut is_complete = true;
        let mut enter = |freezer: &Path, pid: Pid| {
            is_complete = false;
            // The process may have exited. Otherwise the next call finds it again.
            let _ = cgroup::write(&freezer.join("cgroup.procs"), &pid.as_raw_nonzero().to_string());
        };
        if let Some(freezer) = self.separate_freezer() {
            let inside: HashSet<Pid> = freezer.processes().into_iter().collect();
            self.processes()
                .into_iter()
                .filter(|pid| !inside.contains(pid))
                .for_each(|pid| enter(&freezer.path, pid));
            return Ok(is_complete);
        }
        for unit in cgroup::children(&self.cgroup().path).iter().filter(|_| self.tenant == Tenant::Unit) {
            let inner = unit.join(INNER);
            for pid in cgroup::members(unit) {
                fs::create_dir(&inner).or_else(|error| if inner.exists() { Ok(()) } else { Err(error) })?;
                enter(&inner, pid);
            }
        }
        Ok(is_complete)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_names_and_other_states_get_other_slices() {
        let id = |name: &str, state: &str| Slice::new(&name.parse().unwrap(), state.as_ref(), Tenant::Unit).id;
        assert_eq!(id("db/main", "/srv/db/"), id("db/main", "/srv//db"));
        assert!(![id("db-main", "/srv/db"), id("db/main", "/srv/2")].contains(&id("db/main", "/srv/db")));
        assert!(parse_id(&id(&"a.-".repeat(85), "/a")).is_ok_and(|id| id.len() < 64));
        assert!(parse_id("system").is_err() && parse_id("cairn_/../system").is_err());
    }
}
