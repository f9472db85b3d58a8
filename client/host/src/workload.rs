//! The processes that use a state. They are all that differs between the hosts on Linux.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use cairn_client_agent::host::{GuardedCommand, MachineStep};
use cairn_client_agent::machine::Note;
use cairn_client_guard::address::Address;
use cairn_client_guard::child::{GuardedChild, Program};
use cairn_client_guard::pauser::CurrentPauser;
use cairn_client_mount::SizeLimit;
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_protocol::lease::Term;
use cairn_client_protocol::status_file::Setup;
use tokio::sync::watch;

use crate::program::{CHECKSUM_VARIABLE, starts_containers};

/// The inputs of one run.
pub struct Launch {
    /// The environment of a command.
    pub(super) variables: Vec<(&'static str, OsString)>,
    /// The file that a command's guard locks.
    pub(super) lock: PathBuf,
    /// The deadlines of the lease, which each renewal moves.
    pub terms: watch::Receiver<Term>,
    /// The place for the means to pause this run.
    pub pauser: CurrentPauser,
}

/// The processes that the agent's machine calls its command.
#[expect(async_fn_in_trait, reason = "the driver runs on one thread, so its futures need not be `Send`")]
pub trait Workload {
    /// One run under a guard.
    type Run: GuardedCommand;

    /// Whether the processes can outlive an agent, and write to the state before the next one has started a run.
    const OUTLIVES_AGENT: bool = false;
    /// Whether only an operator deletes a state that was moved aside.
    const KEEPS_REPLACED: bool = false;

    /// Starts a run.
    async fn start(&self, launch: Launch) -> io::Result<Self::Run>;

    /// Returns whether the agent can find the processes.
    fn is_visible(&self) -> bool;

    /// Returns the working directory of hooks.
    fn folder(&self) -> &Path;

    /// Returns its part of the settings that the agent reports.
    fn setup(&self) -> Setup {
        Setup::default()
    }

    /// Returns whether the guard controls only the command's descendants.
    fn has_only_descendants(&self) -> bool {
        false
    }

    /// Returns whether the processes are a service, a unit or containers, which are expected to keep their files open.
    fn is_server(&self) -> bool {
        false
    }

    /// Returns whether a directory is an image even if its files are closed, because each changed byte is uploaded.
    fn needs_images(&self) -> bool {
        false
    }

    /// Returns the file with the [findings](crate::findings::Findings) of its supervisor, if it has one.
    fn findings_file(&self) -> Option<PathBuf> {
        None
    }

    /// Returns the addresses that follow it.
    fn addresses(&self) -> &[Address] {
        &[]
    }

    /// Returns the size beyond which a mount refuses the processes' writes.
    fn size_limit(&self) -> Option<SizeLimit> {
        None
    }

    /// Checks that the name may be claimed now.
    async fn check_claim(&self) -> Result<(), Fault> {
        Ok(())
    }

    /// Ends the processes that have outlived a run, because the state is about to be replaced.
    fn vacate(&self) -> Result<(), FileFault> {
        Ok(())
    }

    /// Receives each message for the user, and returns the one to log.
    fn relay(&self, note: Note) -> Option<Note> {
        Some(note)
    }

    /// Receives each step of the machine.
    fn observe(&self, _step: &MachineStep<'_>) {}
}

impl Workload for Program {
    type Run = GuardedChild;

    async fn start(&self, launch: Launch) -> io::Result<GuardedChild> {
        GuardedChild::start(self, &launch.variables, &launch.lock, launch.terms, launch.pauser).await
    }

    fn is_visible(&self) -> bool {
        !self.command.is_empty()
    }

    fn needs_images(&self) -> bool {
        self.needs_images
    }

    fn is_server(&self) -> bool {
        self.slice.is_some() || std::env::var_os(CHECKSUM_VARIABLE).is_some()
    }

    fn folder(&self) -> &Path {
        &self.folder
    }

    fn setup(&self) -> Setup {
        Setup {
            addresses: self.addresses.iter().map(|address| address.ip()).collect(),
            is_unfenced: self.slice.is_none() && starts_containers(&self.command),
            checksum: std::env::var(CHECKSUM_VARIABLE).ok().and_then(|text| text.parse().ok()),
            ..Setup::default()
        }
    }

    fn has_only_descendants(&self) -> bool {
        self.slice.is_none()
    }

    fn findings_file(&self) -> Option<PathBuf> {
        Some(self.slice.as_ref()?.findings_file())
    }

    fn addresses(&self) -> &[Address] {
        &self.addresses
    }
}
