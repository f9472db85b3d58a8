//! `cairn attend`: the failover agent under a cluster manager, which places and runs the application.
//!
//! The agent follows the name, and owns it between a promotion and a demotion.
//!
//! - `control`: the socket for `cairn order`;
//! - `message`: the requests and replies on that socket, and its client;
//! - `epoch`: the file from which the application reads its epoch.

pub mod args;
mod control;
mod epoch;
mod message;

use std::path::Path;
use std::time::Duration;

use cairn_client_agent::driver::AgentConfig;
use cairn_client_agent::machine::{Capture, Settings};
use cairn_client_guard::lock::Lock;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::fault::Fault;
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::report::Report;
use futures::future::LocalBoxFuture;

use super::note::Notes;
use super::state::StatePath;
use crate::application::Application;
use crate::linux::run_agent;
use crate::managed::args::AttendArgs;
use control::Control;

pub use message::order;

/// How long the final save is retried. In practice the cluster manager times out first.
const LAST_SAVE_MAX: Duration = Duration::from_hours(24);

/// Runs `cairn attend`, and returns its exit code.
pub fn attend(globals: &Globals, args: AttendArgs) -> LocalBoxFuture<'_, Result<u8, Report>> {
    Box::pin(async move {
        let endpoints = globals.endpoints();
        let state = check(&endpoints, &args.state)?;
        if args.check {
            return Ok(0);
        }
        let AttendArgs { name, control, every, lease, copies, resume, .. } = args;
        // Take the lock first, so that the socket of a running agent is never replaced.
        let mut lock = control.clone().into_os_string();
        lock.push(".lock");
        let taken = Lock::take(lock.as_ref()).map_err(Report::io("cannot lock the socket"))?;
        let _control_lock = taken.ok_or_else(|| {
            let message = format!("another agent is listening on {}", control.display());
            Report::from(Error::new(Code::Conflict, message).hint("stop it first"))
        })?;
        let mut control = Control::listen(&control, name.clone(), endpoints.clone(), state.path(), resume)
            .map_err(Report::io("cannot listen for orders"))?;
        let notes = Notes::new(name.clone(), globals.output);
        // Use only the first endpoint: other nodes on this machine may have their own agents.
        let own: Vec<String> = endpoints.iter().take(1).cloned().collect();
        let mut home = tokio::select! {
            home = super::startup::until_served(&own, None, None, &notes) => home?,
            () = control.end() => return if resume { Err(unsaved(state.path())) } else { Ok(0) },
        };
        home.endpoints = endpoints;
        // Both locks are held until the agent exits.
        let _lock = home.lock(&name)?;
        let _state_lock = home.lock_state(&state)?;
        // The cluster manager may have reassigned the path from another name.
        state.give_to(&name).map_err(Fault::from)?;
        let settings = Settings {
            managed: true,
            resumed: resume,
            leased: lease.is_some(),
            state: state.path().into(),
            ack: copies.ack.into(),
            every: every.0,
            // The application is not this process's descendant, so it cannot be paused.
            capture: Capture::Closed,
            last_save: LAST_SAVE_MAX,
            ..Settings::default()
        };
        let config = AgentConfig { name, settings, lease, terms: super::save_terms(&copies, Default::default()) };
        run_agent(config, <Application>::default(), (&home, state, notes), &mut control).await.map(|_| 0)
    })
}

/// Returns the error for an agent that was stopped before it could save the state of a killed predecessor.
fn unsaved(state: &Path) -> Report {
    let error = Error::unavailable("the state left by a killed agent is not saved: the node does not reply");
    error.hint(format!("recover the state from {}", state.display())).into()
}

/// Validates the arguments beyond their types. Exit code 2 is reserved for errors that would occur on every machine.
fn check(endpoints: &[String], state: &Path) -> Result<StatePath, Report> {
    let has_port = |text: &str| text.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if let Some(wrong) = endpoints.iter().find(|text| !text.starts_with("unix:/") && !has_port(text)) {
        return Err(Report::invalid(format!("{wrong} is not an endpoint"), "use HOST:PORT or unix:PATH"));
    }
    if !state.is_absolute() || state.file_name().is_none() {
        let message = format!("{:?} is not an absolute path to a file or directory", state.display().to_string());
        return Err(Report::invalid(message, "use an absolute path: a cluster manager has no working directory"));
    }
    StatePath::open(state).map_err(|report| Report { exit: 1, ..report })
}
