//! A volume's pods as the agent's workload.

use std::cell::Cell;
use std::io;
use std::path::Path;
use std::process::Stdio;

use cairn_client_agent::host::{GuardMessage, GuardedCommand, MachineStep};
use cairn_client_agent::machine::Note;
use cairn_client_guard::link::GuardLink;
use cairn_client_guard::messages::AgentMessage;
use cairn_client_host::workload::{Launch, Workload};
use cairn_client_mount::SizeLimit;
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::proc::OWN_PROGRAM;
use tokio::process::Command;

use super::guard::KILLED;
use super::head_start::HeadStart;
use super::plugin::Plugin;
use super::pods::Pods;

/// Number of times that a failed guard is replaced in one run. After that, the agent fences the pods itself.
const REPLACEMENTS_MAX: u32 = 8;

#[derive(Clone)]
pub(super) struct PodWorkload<'a> {
    pub(super) pods: Pods,
    /// Whether the pods are killed when the lease ends.
    pub(super) fences: bool,
    pub(super) size_limit: Option<SizeLimit>,
    pub(super) endpoints: &'a [String],
    pub(super) plugin: &'a Plugin,
    pub(super) head_start: &'a HeadStart<'a>,
}

impl PodWorkload<'_> {
    async fn start_guard(&self, launch: &Launch) -> io::Result<GuardLink> {
        let mut guard = Command::new(OWN_PROGRAM);
        guard.arg0("cairn").args(["kubernetes", "guard"]).arg(self.pods.dir.path());
        guard.args(["--endpoint", &self.endpoints.join(",")]).args(self.fences.then_some("--fence"));
        // The runtime waits until the container's output is closed, so the guard records its errors in a file.
        guard.stdout(Stdio::null()).stderr(Stdio::null());
        GuardLink::start(guard, self.pods.clone(), launch.terms.clone(), launch.pauser.clone(), false).await
    }
}

impl<'a> Workload for PodWorkload<'a> {
    type Run = PodRun<'a>;

    const OUTLIVES_AGENT: bool = true;
    const KEEPS_REPLACED: bool = true;

    /// Waits for the guard's first message. After a later failure to start, the machine would release the name, although
    /// the pods of an earlier agent may be running.
    async fn start(&self, launch: Launch) -> io::Result<PodRun<'a>> {
        let mut link = self.start_guard(&launch).await?;
        match link.next().await.map_err(io::Error::other)? {
            GuardMessage::Failed(why) => Err(io::Error::other(why)),
            first => Ok(PodRun {
                workload: self.clone(),
                launch,
                link: Some(link),
                first: Some(first),
                order: Cell::default(),
                replacements: 0,
                guard_failure: None,
            }),
        }
    }

    fn is_visible(&self) -> bool {
        true
    }

    fn folder(&self) -> &Path {
        self.pods.dir.path()
    }

    fn size_limit(&self) -> Option<SizeLimit> {
        self.size_limit.clone()
    }

    async fn check_claim(&self) -> Result<(), Fault> {
        Ok(self.head_start.check().await?)
    }

    fn vacate(&self) -> Result<(), FileFault> {
        self.pods.fence_and_wait().map_err(|error| FileFault::new("stop the pods of", self.pods.dir.path(), &error))
    }

    fn relay(&self, note: Note) -> Option<Note> {
        self.plugin.relay(note)
    }

    fn observe(&self, step: &MachineStep<'_>) {
        self.plugin.observe(step);
    }
}

/// The time in which pods may use the volume. Dropping it leaves them to their guard.
pub(super) struct PodRun<'a> {
    workload: PodWorkload<'a>,
    launch: Launch,
    /// `None` after a failure of the guard.
    link: Option<GuardLink>,
    first: Option<GuardMessage>,
    /// The last order to end the run, which a new guard must also get.
    order: Cell<Option<AgentMessage>>,
    replacements: u32,
    guard_failure: Option<&'static str>,
}

impl PodRun<'_> {
    async fn send(&self, order: AgentMessage) {
        self.order.set(Some(order));
        if let Some(link) = &self.link {
            link.send(order).await;
        }
    }

    /// Ends the run in place of the guard.
    async fn abort(&mut self) -> GuardMessage {
        self.guard_failure = Some("the guard process has failed");
        let PodWorkload { pods, fences, .. } = &self.workload;
        let must_fence = *fences || matches!(self.order.get(), Some(AgentMessage::Signal(_)));
        if let Err(error) = if must_fence { pods.until_fenced().await } else { pods.dir.gate().close() } {
            tracing::warn!(%error, "cannot fence the pods");
        }
        GuardMessage::Ended(KILLED)
    }
}

impl GuardedCommand for PodRun<'_> {
    async fn next(&mut self) -> GuardMessage {
        if let Some(first) = self.first.take() {
            return first;
        }
        loop {
            let Some(link) = &mut self.link else {
                let is_late = self.launch.terms.borrow().kill_at().left().is_zero();
                if is_late || self.replacements >= REPLACEMENTS_MAX || self.guard_failure.is_some() {
                    return self.abort().await;
                }
                self.replacements += 1;
                self.link = self.workload.start_guard(&self.launch).await.ok();
                continue;
            };
            match link.next().await {
                Ok(GuardMessage::Started { .. }) => {
                    if let Some(order) = self.order.get() {
                        link.send(order).await;
                    }
                }
                Ok(GuardMessage::Failed(_)) | Err(_) => {
                    tracing::warn!(volume = %self.workload.folder().display(), "the guard process has failed");
                    link.kill_guard().await;
                    self.link = None;
                }
                Ok(message) => return message,
            }
        }
    }

    async fn signal(&self, number: i32) {
        self.send(AgentMessage::Signal(number)).await;
    }

    async fn kill(&self) {
        self.send(AgentMessage::Kill).await;
    }

    fn guard_failure(&self) -> Option<&'static str> {
        self.guard_failure
    }
}
