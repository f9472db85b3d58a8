//! Fetches the standbys' readiness, for a takeover and for an application that serves no clients (R29).

use std::time::Duration;

use cairn_client_protocol::lease::Moment;
use tokio::time::{sleep, timeout};

use super::agent::Agent;
use crate::host::{Clock, Host};
use crate::machine::{self, Relocation, Task, Topic};

/// Longest delay of a takeover. Only a node before release 0.5.0 asks the other nodes first.
const RANK_TIMEOUT: Duration = Duration::from_millis(200);
/// Interval at which a disrupted owner checks its standbys.
const STANDBY_POLL: Duration = Duration::from_secs(5);

/// Returns whether a fitter standby is known.
pub(super) async fn is_outranked<H: Host>(agent: &Agent<'_, H>) -> bool {
    let app = timeout(RANK_TIMEOUT, agent.client.recent_app(agent.name())).await;
    matches!(app, Ok(Ok(app)) if machine::is_outranked(&app, agent.host.node()))
}

/// Waits until the relocation is due, and a standby is better off.
pub(super) async fn until_better_standby<H: Host>(agent: &Agent<'_, H>, relocation: Relocation) -> Task {
    agent.host.clock().sleep_until(Moment::at(relocation.at)).await;
    let mut has_said = false;
    loop {
        match agent.client.app(agent.name()).await {
            Ok(app) if machine::better_standby(&app, &relocation).is_some() => {
                return Task::Relocate { is_application_at_fault: relocation.is_application_at_fault };
            }
            Ok(_) if !std::mem::replace(&mut has_said, true) => {
                agent.say(Topic::Waiting, None, None, "it stays here, because no standby is better off".into());
            }
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "cannot list the standbys"),
        }
        sleep(STANDBY_POLL).await;
    }
}
