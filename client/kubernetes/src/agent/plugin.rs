//! The agent's connection to the node plugin: a socket at its standard input.
//!
//! The agent writes one [`Notice`] per line, and the plugin one [`Request`].

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::io;
use std::time::Duration;

use cairn_client_agent::driver::Orders;
use cairn_client_agent::host::MachineStep;
use cairn_client_agent::machine::{Event, Here, Note, Order, Topic};
use cairn_client_guard::messages::socket_at_stdin;
use cairn_client_mount::SizeLimit;
use cairn_client_protocol::status_file::Stage;
use cairn_store::node::NodeName;
use futures::future::LocalBoxFuture;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Notify, watch};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The words of `cairn run` in the agent's messages, and their counterparts for a volume.
const WORDS: [(&str, &str); 6] = [
    (", or leave it out with --exclude", ""),
    ("--pause-max", "pauseMax"),
    ("--capture mount", "capture: mount"),
    ("--replicas", "replicas"),
    ("the command", "the pod"),
    ("retrying after an error: ", ""),
];

/// A message to the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Save the volume, release it and exit.
    Leave,
    Save,
    /// The volume has this size, in bytes.
    Resize(u64),
}

/// A message to the plugin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Notice {
    /// Whether the volume may be published. Earlier trouble is over.
    Ready(bool),
    Trouble(Reason, String),
    /// Another host's lease is no longer in the way.
    WaitEnded,
    /// A version has every write before this time since the boot.
    SavedUntil(Duration),
    /// The agent does not hang.
    Heartbeat,
}

/// The reason of a Kubernetes event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reason {
    Waiting,
    SaveFailed,
    LeaseLost,
    StateSetAside,
    StateMissing,
    DiskFailed,
    AgentFailed,
}

impl Reason {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "Waiting",
            Self::SaveFailed => "SaveFailed",
            Self::LeaseLost => "LeaseLost",
            Self::StateSetAside => "StateSetAside",
            Self::StateMissing => "StateMissing",
            Self::DiskFailed => "DiskFailed",
            Self::AgentFailed => "AgentFailed",
        }
    }
}

/// The facts that decide when an agent leaves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Progress {
    is_asked_to_leave: bool,
    stage: Stage,
    /// Whether this host may have the lease, or the newest state.
    is_involved: bool,
}

impl Progress {
    /// Returns whether to end the machine now. At any other time it would abandon a rollback, or exit without a save.
    fn may_end(&self) -> bool {
        self.is_asked_to_leave && (self.stage == Stage::Running || self.stage == Stage::Standby && !self.is_involved)
    }
}

pub(super) struct Plugin {
    notices: OwnedWriteHalf,
    progress: watch::Sender<Progress>,
    /// The last other node that was seen to own the name.
    predecessor: RefCell<Option<NodeName>>,
    is_leased_elsewhere: Cell<bool>,
    started: Notify,
    save_requested: Notify,
    saved_until: Cell<Duration>,
    size: watch::Sender<u64>,
}

impl Plugin {
    /// Returns the connection, and the input for [`Plugin::until_closed`].
    pub(super) fn at_stdin(is_asked_to_leave: bool) -> io::Result<(Self, OwnedReadHalf)> {
        let (requests, notices) = socket_at_stdin()?.into_split();
        let progress = watch::Sender::new(Progress { is_asked_to_leave, ..Progress::default() });
        let plugin = Self {
            notices,
            progress,
            predecessor: RefCell::default(),
            is_leased_elsewhere: Cell::default(),
            started: Notify::new(),
            save_requested: Notify::new(),
            saved_until: Cell::default(),
            size: watch::Sender::new(u64::MAX),
        };
        Ok((plugin, requests))
    }

    /// Receives the plugin's requests until the plugin exits.
    pub(super) async fn until_closed(&self, requests: OwnedReadHalf) {
        let mut lines = BufReader::new(requests).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            match serde_json::from_str(&line) {
                Ok(Request::Leave) => self.progress.send_modify(|progress| progress.is_asked_to_leave = true),
                Ok(Request::Save) => self.save_requested.notify_one(),
                Ok(Request::Resize(bytes)) => self.size.send_modify(|size| *size = bytes),
                Err(_) => return,
            }
        }
    }

    /// Must run in the same task as the machine, so that the heartbeats stop with it.
    pub(super) async fn send_heartbeats(&self) -> ! {
        loop {
            self.send(&Notice::Heartbeat);
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    pub(super) fn set_involved(&self, is_involved: bool) {
        self.progress.send_modify(|progress| progress.is_involved = is_involved);
    }

    pub(super) fn size(&self) -> SizeLimit {
        self.size.subscribe()
    }

    pub(super) fn orders(&self) -> impl Orders {
        PluginOrders { progress: Some(self.progress.subscribe()), save_requested: &self.save_requested }
    }

    /// Waits for the start of a run, and returns the other node that owned the name before.
    pub(super) async fn next_run(&self) -> Option<NodeName> {
        self.started.notified().await;
        self.predecessor.take()
    }

    pub(super) fn observe(&self, step: &MachineStep<'_>) {
        let before = *self.progress.borrow();
        let mut now = Progress { stage: step.machine.observed().stage, ..before };
        match step.event {
            Event::Seen(Some(seen), here) => {
                now.is_involved = seen.ours || matches!(here, Here::Ours { .. });
                let is_leased_elsewhere = !seen.ours && seen.lease.is_some();
                if self.is_leased_elsewhere.replace(is_leased_elsewhere) && !is_leased_elsewhere {
                    self.send(&Notice::WaitEnded);
                }
                if !seen.ours {
                    self.predecessor.replace(seen.owner.clone());
                }
            }
            // The load has ended, so only the other host's lease is in the way.
            Event::Received { .. } if self.is_leased_elsewhere.get() => {
                if let Some(owner) = &*self.predecessor.borrow() {
                    let remedy = "stop its pod there, give a Deployment the strategy Recreate, or use two claims";
                    self.warn(Reason::Waiting, format!("the volume is in use on another host, {owner}; {remedy}"));
                }
            }
            Event::Claimed { .. } => now.is_involved = true,
            Event::Started(_) => self.started.notify_one(),
            _ => {}
        }
        if let Some(proof) = step.machine.status().proof
            && self.saved_until.replace(proof.until) != proof.until
        {
            self.send(&Notice::SavedUntil(proof.until));
        }
        self.progress.send_replace(now);
        if now.stage != before.stage {
            self.send(&Notice::Ready(now.stage == Stage::Running));
        }
    }

    /// Rewords a message of the machine for a volume, and passes trouble on to the plugin.
    pub(super) fn relay(&self, note: Note) -> Option<Note> {
        let mut text = WORDS.iter().fold(note.text, |text, (from, to)| text.replace(from, to));
        match note.topic {
            Topic::Started => text = "pods can use the volume".into(),
            Topic::Ending => text = "the volume is leaving this host".into(),
            Topic::Ended => return None,
            // No pod writes before version 1, so an earlier owner without a version has left no state behind.
            Topic::Claimed if note.version.is_none() && text.starts_with("warning") => return None,
            Topic::Waiting => self.warn(Reason::Waiting, text.clone()),
            Topic::SaveFailed => self.warn(Reason::SaveFailed, text.clone()),
            Topic::Lost => self.warn(Reason::LeaseLost, text.clone()),
            Topic::Replaced => self.warn(Reason::StateSetAside, text.clone()),
            _ => {}
        }
        Some(Note { text, ..note })
    }

    pub(super) fn warn(&self, reason: Reason, text: String) {
        let hint = match reason {
            Reason::LeaseLost => "; check this host's network, and run `cairn cluster health`",
            Reason::SaveFailed => "; the save is retried, so keep this host running until it succeeds",
            Reason::StateSetAside => "; copy what you need from there, and delete it",
            _ => "",
        };
        self.send(&Notice::Trouble(reason, text + hint));
    }

    fn send(&self, notice: &Notice) {
        let Ok(line) = serde_json::to_string(notice) else { return };
        // A plugin that does not read must not hold up the saves. It checks the guard before it publishes.
        let _ = rustix::io::write(self.notices.as_ref(), (line + "\n").as_bytes());
    }
}

struct PluginOrders<'a> {
    /// `None` once the order to end is given.
    progress: Option<watch::Receiver<Progress>>,
    save_requested: &'a Notify,
}

impl Orders for PluginOrders<'_> {
    fn next(&mut self) -> LocalBoxFuture<'_, Order> {
        Box::pin(async move {
            let Some(progress) = &mut self.progress else { return pending().await };
            tokio::select! {
                // The sender outlives the machine.
                _ = progress.wait_for(Progress::may_end) => {}
                () = self.save_requested.notified() => return Order::Save,
            }
            self.progress = None;
            Order::End(Signal::TERM.as_raw())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_leaves_only_from_a_run_or_with_nothing_to_save() {
        for (stage, is_involved, expected) in [
            (Stage::Running, true, true),
            (Stage::Standby, false, true),
            (Stage::Standby, true, false),
            (Stage::Starting, true, false),
            (Stage::Stopping, true, false),
        ] {
            let may_end = |is_asked_to_leave| Progress { is_asked_to_leave, stage, is_involved }.may_end();
            assert_eq!([false, true].map(may_end), [false, expected], "{stage:?}");
        }
    }
}
