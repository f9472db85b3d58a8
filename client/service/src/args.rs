//! Arguments of `cairn service` and `cairn supervise`.

use std::ffi::{OsStr, OsString};
use std::net::IpAddr;
use std::path::PathBuf;

use cairn_client_guard::slice::Slice;
use cairn_client_host::args::RunArgs;
use cairn_store::name::Name;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args};

/// The default of `--state`, which holds only named volumes.
pub(crate) const VOLUMES_STATE: &str = "/var/lib/cairn-volumes/NAME/";
/// The defaults that differ from those of `cairn run`. The lease outlasts a stalled disk or a few elections, and the grace
/// period the 10 s that an engine gives each container.
const DEFAULTS: [(&str, &str); 3] = [("lease", "15s"), ("on_outage", "freeze"), ("grace", "1m")];
/// The flags that `cairn service add` writes itself, after it has completed their values.
const REWRITTEN: [&str; 7] = ["state", "to", "node_dir", "standby", "container", "compose", "unit"];

/// The subcommands of `cairn service`.
#[derive(Debug, clap::Subcommand)]
pub enum ServiceCommand {
    /// Install an application on this machine, and wait until it runs or stands by.
    ///
    /// Run the same command on each machine that may run the application. It writes a unit for `cairn run --standby`,
    /// which starts now and at every boot. Repeat it with other flags to change the unit. The command waits for at
    /// most --timeout, by default 10 minutes.
    Add(Box<AddArgs>),
    /// Stop an application on this machine, and remove its unit. Its data stays.
    Rm {
        /// Name of the application.
        name: Name,
    },
}

/// Arguments of `cairn service add`.
#[derive(Debug, Args)]
#[command(mut_args = for_service)]
pub struct AddArgs {
    /// Print the files, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Use the newest version even if the files on this machine are much larger.
    ///
    /// If they are over twice as large and at least 64 MiB larger, the command otherwise asks at a terminal, and exits
    /// with 4 without one. The unit does not get this flag.
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) run: RunArgs,
    /// The flags that the agent receives as they were typed.
    #[arg(skip)]
    pub(crate) flags: Vec<OsString>,
}

/// Adapts a flag of `cairn run`.
fn for_service(arg: clap::Arg) -> clap::Arg {
    match arg.get_id().as_str() {
        "state" => arg.required(false).default_value(VOLUMES_STATE),
        "standby" => arg.help("With --to: wait while another machine runs the application. A cluster implies this"),
        // This is implied.
        "container" => arg.hide(true),
        id => match default_of(id) {
            Some(value) => arg.default_value(value),
            None => arg,
        },
    }
}

fn default_of(id: &str) -> Option<&'static str> {
    DEFAULTS.into_iter().find_map(|(known, value)| (known == id).then_some(value))
}

/// Returns whether a flag of the agent only repeats a default of `cairn service add`.
pub(crate) fn is_default(typed: &OsStr) -> bool {
    DEFAULTS.iter().any(|(id, value)| flag(&id.replace('_', "-"), value) == typed)
}

impl AddArgs {
    /// Records the flags for the agent, in an order that does not depend on the command line.
    pub fn note_source(&mut self, found: &ArgMatches) {
        self.run.note_source(found);
        let has_own_default = |id: &str| default_of(id).is_some() && (id != "lease" || self.run.bucket.to.is_none());
        for arg in RunArgs::augment_args(clap::Command::new("run")).get_arguments() {
            let id = arg.get_id().as_str();
            let is_set = found.value_source(id) == Some(ValueSource::CommandLine) || has_own_default(id);
            let Some(long) = arg.get_long().filter(|_| is_set && !REWRITTEN.contains(&id)) else { continue };
            if arg.get_action().takes_values() {
                self.flags.extend(found.get_raw(id).into_iter().flatten().map(|value| flag(long, value)));
            } else {
                self.flags.push(format!("--{long}").into());
            }
        }
    }
}

/// Returns `--NAME=VALUE`.
pub(crate) fn flag(name: &str, value: impl AsRef<OsStr>) -> OsString {
    [format!("--{name}=").as_ref(), value.as_ref()].into_iter().collect()
}

/// Arguments of `cairn supervise`.
#[derive(Debug, Args)]
pub struct SuperviseArgs {
    /// The agent's --state.
    pub(crate) state: PathBuf,
    #[command(flatten)]
    pub(crate) slice: Slice,
    /// Directory of a Compose project.
    #[arg(long)]
    pub(crate) compose: Option<PathBuf>,
    /// A service of systemd.
    #[arg(long)]
    pub(crate) unit: Option<String>,
    /// The agent's --address.
    #[arg(long)]
    pub(crate) address: Vec<IpAddr>,
    /// The agent's --disposable.
    #[arg(long)]
    pub(crate) disposable: Vec<PathBuf>,
    /// A command that runs a container.
    #[arg(last = true)]
    pub(crate) command: Vec<OsString>,
}
