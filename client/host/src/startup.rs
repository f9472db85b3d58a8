//! The wait at an agent's start: for the local node, and for a cluster that supports the agent's options.

use std::pin::pin;
use std::sync::Arc;

use cairn_client_agent::driver::{AgentConfig, REQUEST_MAX};
use cairn_client_agent::machine::Topic;
use cairn_client_protocol::api::Error;
use cairn_client_protocol::backoff::Backoff;
use cairn_client_requests::connection::{Contact, OnContact, TIMEOUT_MAX};
use cairn_client_terminal::report::Report;
use cairn_store::level::Level;
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant, sleep};

use super::local_node::Home;
use super::note::Notes;

/// Delays before retrying a node that does not reply.
const RETRY: Backoff = Backoff::constant(Duration::from_secs(1));
/// Time that a node gets to catch up with the leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits until the local node can serve the agent, for at most `timeout`. `options` are those of `cairn run`.
pub(super) async fn until_served(
    endpoints: &[String],
    timeout: Option<Duration>,
    options: Option<&AgentConfig>,
    notes: &Notes,
) -> Result<Home, Report> {
    let start = Instant::now();
    let limit = timeout.unwrap_or(TIMEOUT_MAX);
    let mut backoff = RETRY;
    loop {
        let attempt = async {
            let home = find(endpoints, REQUEST_MAX.min(limit), notes).await?;
            if let Some(options) = options {
                check_upgrade(&home, options, notes).await?;
            }
            Ok::<_, Report>(home)
        };
        match attempt.await {
            Err(report) if report.retryable && start.elapsed() < limit => explain(&report, notes),
            ended => return ended,
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Works like [`Home::find`], and reports each failed attempt at once, except with JSON output.
async fn find(endpoints: &[String], limit: Duration, notes: &Notes) -> Result<Home, Report> {
    let (sender, mut failures) = mpsc::channel(1);
    let on_contact: OnContact = Arc::new(move |contact| {
        if let Contact::Failed(error) = contact
            && error.retryable
        {
            // A lasting failure is sent again.
            let _ = sender.try_send(error.clone());
        }
    });
    let mut finding = pin!(Home::find(endpoints, limit, Some(on_contact)));
    loop {
        tokio::select! {
            biased;
            Some(error) = failures.recv(), if notes.is_for_people() => explain(&error.into(), notes),
            found = &mut finding => return found,
        }
    }
}

/// Warns of the options that an unfinished upgrade disables. An agent with a mount could not save at all, so it must not
/// claim the name.
async fn check_upgrade(home: &Home, options: &AgentConfig, notes: &Notes) -> Result<(), Error> {
    let is_mounted = options.settings.capture.is_mounted();
    let client = home.local.with_timeout(CATCH_UP_TIMEOUT);
    if !(is_mounted || notes.is_for_people()) || client.level_below(Level::APPLICATIONS).await.is_none() {
        return Ok(());
    }
    // A node that has just started may not have applied the upgrade. A look-up makes it catch up.
    if let Some(error) = client.show_lagging(&options.name).await.err().filter(|error| error.retryable) {
        return if is_mounted { Err(error) } else { Ok(()) };
    }
    let Some(level) = client.level_below(Level::APPLICATIONS).await else { return Ok(()) };
    let until = format!("until the upgrade from {} is finished", level.release());
    let hint = "see `cairn cluster upgrade`";
    if is_mounted {
        return Err(Error::unavailable(format!("--sync and --capture mount cannot save {until}")).hint(hint));
    }
    let warning = format!("warning: --hand-over-after and --fall-back have no effect {until}; {hint}");
    notes.say(Topic::Waiting, None, None, &warning);
    Ok(())
}

fn explain(error: &Report, notes: &Notes) {
    let step = error.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
    notes.say_once(Topic::Waiting, None, None, &format!("waiting for the node: {}{step}", error.message));
}
