//! `--notify`: passes takeovers, restarts and alarms to the user's command, one at a time.
//!
//! The agent only adds to a bounded queue, so the command can neither delay nor fail it. `alarms` decides which of several
//! agents reports an alarm, and `record` passes the reported ones to the next agent on this machine.

mod alarms;
mod record;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

use cairn_client_agent::machine::{Incident, Machine};
use cairn_client_protocol::api::Code;
use cairn_client_protocol::api::apps::Starts;
use cairn_client_protocol::backoff::Backoff;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::standalone;
use cairn_client_views as views;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::Epoch;
use serde::Serialize;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::hook::Hooks;
use crate::state::StatePath;
use alarms::{Alarms, Change, Standing};
use record::Record;

/// Maximum number of waiting notices. The oldest is dropped first.
const WAITING_MAX: usize = 64;
/// Attempts to deliver a notice, and the delays between them.
const TRIES: u32 = 6;
const RETRY_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(16));
/// Longest time for which waiting notices delay the agent's exit.
const FLUSH_MAX: Duration = Duration::from_secs(2);
/// Interval at which the alarms are fetched, and the time-out of that request.
const ALARM_POLL: Duration = Duration::from_secs(5);
/// Time for which the cluster may fail to reply without an alarm.
const UNREACHABLE_MAX: Duration = Duration::from_secs(30);

/// The JSON that the command receives.
#[derive(Serialize)]
struct Notice<'a> {
    at: String,
    event: &'static str,
    name: &'a Name,
    /// The node of the agent that sends it.
    node: &'a NodeName,
    #[serde(rename = "type")]
    kind: Option<&'a str>,
    from: Option<&'a NodeName>,
    epoch: Option<Epoch>,
    message: String,
}

/// The notices of one agent.
pub(crate) struct Notifier {
    name: Name,
    node: NodeName,
    /// Whether the user has a bucket and no cluster. Every such machine's node has the same name.
    is_standalone: bool,
    /// The starts that have a notice.
    starts: Cell<Starts>,
    /// The lines that wait behind `sending`.
    waiting: RefCell<VecDeque<String>>,
    sending: RefCell<Option<String>>,
    added: Notify,
    /// The cluster's alarms, as of the last notice about them. `None` until the record is read.
    alarms: RefCell<Option<Alarms>>,
    record: Record,
    /// Whether a notice was never delivered.
    has_dropped: Cell<bool>,
}

impl Notifier {
    pub(crate) fn new(name: Name, node: NodeName, state: &StatePath, is_standalone: bool) -> Self {
        Self {
            name,
            node,
            is_standalone,
            starts: Cell::default(),
            waiting: RefCell::default(),
            sending: RefCell::default(),
            added: Notify::new(),
            alarms: RefCell::default(),
            record: Record::new(state),
            has_dropped: Cell::default(),
        }
    }

    /// Adds a notice if the machine has had another incident.
    pub(crate) fn observe(&self, machine: &Machine) {
        let starts = machine.observed().starts;
        let Some(incident) = machine.last_incident().filter(|_| self.starts.replace(starts) != starts) else {
            return;
        };
        let Incident { is_takeover, former, epoch, cause } = incident;
        let name = &self.name;
        let node = self.place();
        let notice = if *is_takeover {
            let from = former
                .as_ref()
                .filter(|_| !self.is_standalone)
                .map(|former| format!(" from {former}"))
                .unwrap_or_default();
            self.notice("takeover", format!("{node} has taken {name} over{from}: {cause}"))
        } else {
            self.notice("restart", format!("{name} is restarted on {node}: {cause}"))
        };
        self.add(&Notice { from: former.as_ref(), epoch: Some(*epoch), ..notice });
    }

    fn place(&self) -> &str {
        if self.is_standalone { "this machine" } else { self.node.as_str() }
    }

    fn notice(&self, event: &'static str, message: String) -> Notice<'_> {
        Notice {
            at: views::now(),
            event,
            name: &self.name,
            node: &self.node,
            kind: None,
            from: None,
            epoch: None,
            message: if self.is_standalone { standalone::reword(&message) } else { message },
        }
    }

    fn add(&self, notice: &Notice<'_>) {
        let mut waiting = self.waiting.borrow_mut();
        if waiting.len() >= WAITING_MAX {
            tracing::warn!("the --notify command is {WAITING_MAX} notices behind: dropping the oldest");
            waiting.pop_front();
            self.has_dropped.set(true);
        }
        waiting.extend(serde_json::to_string(notice).map(|line| line + "\n"));
        self.added.notify_one();
    }

    /// Watches the alarms, and delivers all notices.
    pub(crate) async fn run(&self, hooks: &Hooks, client: &Client) -> ! {
        let deliver = async {
            loop {
                self.deliver_all(hooks).await;
                self.added.notified().await;
            }
        };
        tokio::select! {
            never = deliver => never,
            never = self.watch_alarms(hooks, client) => never,
        }
    }

    /// Delivers notices for at most [`FLUSH_MAX`].
    pub(crate) async fn flush(&self, hooks: &Hooks) {
        if timeout(FLUSH_MAX, self.deliver_all(hooks)).await.is_err() {
            tracing::warn!("the agent exits before the --notify command has received all notices");
        }
    }

    /// Cancel-safe: an interrupted notice is sent again.
    async fn deliver_all(&self, hooks: &Hooks) {
        while let Some(line) = self.current() {
            let mut backoff = RETRY_BACKOFF;
            for attempt in 1..=TRIES {
                match hooks.notify(&line).await {
                    Ok(()) => break,
                    Err(why) if attempt == TRIES => {
                        self.has_dropped.set(true);
                        tracing::warn!(
                            "the --notify command failed {TRIES} times: {why}; dropping {}",
                            line.trim_end()
                        )
                    }
                    Err(_) => sleep(backoff.next_delay()).await,
                }
            }
            self.sending.take();
        }
        // An alarm counts as reported only after its delivery, so the next agent repeats those in doubt.
        let reported = self.alarms.borrow().as_ref().map(Alarms::reported);
        if let Some(reported) = reported {
            self.record.write(if self.has_dropped.get() { Alarms::default() } else { reported }).await;
        }
    }

    fn current(&self) -> Option<String> {
        let mut sending = self.sending.borrow_mut();
        *sending = sending.take().or_else(|| self.waiting.borrow_mut().pop_front());
        sending.clone()
    }

    async fn watch_alarms(&self, hooks: &Hooks, client: &Client) -> ! {
        let (name, client) = (&self.name, client.with_timeout(ALARM_POLL));
        let mut of_cluster = self.record.read().await;
        let mut own = Alarms::default();
        let mut replied_at = Instant::now();
        loop {
            let mut local = Standing::new();
            let changes = match client.app(name).await {
                Ok(app) => Ok(of_cluster.update(alarms::of(&app), app.notifier.is_none_or(|node| node == self.node))),
                Err(error) if error.code == Code::NotFound => Ok(of_cluster.update(Standing::new(), true)),
                Err(error) => Err(error),
            };
            match &changes {
                Ok(_) => replied_at = Instant::now(),
                Err(error) if replied_at.elapsed() >= UNREACHABLE_MAX => {
                    local.insert(
                        "unknown",
                        format!("the agent of {name} on {} cannot check it: {error}", self.place()),
                    );
                }
                Err(_) => {}
            }
            if hooks.is_behind() {
                local.insert(
                    "not_uploaded",
                    format!("the bucket lacks new versions of {name}: their upload fails or is slow"),
                );
            }
            for Change { kind, has_ended, message } in
                changes.unwrap_or_default().into_iter().chain(own.update(local, true))
            {
                let notice = match has_ended {
                    true => self.notice("alarm_ended", format!("ended: {message}")),
                    false => self.notice("alarm", message),
                };
                self.add(&Notice { kind: Some(&kind), ..notice });
            }
            self.alarms.replace(Some(of_cluster.clone()));
            sleep(ALARM_POLL).await;
        }
    }
}
