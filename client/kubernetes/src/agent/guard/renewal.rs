//! The guard's own renewals of the lease, for the time in which it has no agent.

use std::time::Duration;

use cairn_client_agent::driver::REQUEST_MAX;
use cairn_client_host::local_node::Home;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::lease::{Moment, RENEWALS, Term};
use cairn_client_requests::connection::Client;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use crate::agent::spec::Spec;

/// Delay before a failed request is retried. The retries end with the guard.
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Renewal {
    start: Option<oneshot::Sender<()>>,
    terms: mpsc::Receiver<Term>,
}

impl Renewal {
    /// Begins to learn the endpoints of other nodes, because the local one usually stops together with the agent.
    pub(super) fn prepare(endpoints: Vec<String>, spec: Spec) -> Self {
        let (start, started) = oneshot::channel();
        let (sender, terms) = mpsc::channel(1);
        tokio::task::spawn_local(async move {
            let (client, node) = connect(&endpoints).await;
            let renewing = async {
                if started.await.is_ok() {
                    let client = client.with_timeout(spec.parameters.lease / RENEWALS);
                    keep_renewing(&client, &node, &spec.name, sender).await;
                }
            };
            tokio::select! {
                () = renewing => {}
                never = client.learn_endpoints(&node) => never,
            }
        });
        Self { start: Some(start), terms }
    }

    pub(super) fn start(&mut self) {
        // If the task has ended, `next` reports that.
        let _ = self.start.take().map(|start| start.send(()));
    }

    pub(super) fn is_started(&self) -> bool {
        self.start.is_none()
    }

    /// Waits for the next term. Returns `None` if this node no longer has the lease. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<Term> {
        self.terms.recv().await
    }
}

async fn connect(endpoints: &[String]) -> (Client, NodeName) {
    loop {
        if let Ok(home) = Home::find(endpoints, REQUEST_MAX, None).await
            && let Ok(client) = home.client(REQUEST_MAX).await
        {
            return (client, home.node);
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn keep_renewing(client: &Client, node: &NodeName, name: &Name, terms: mpsc::Sender<Term>) {
    loop {
        match renew(client, node, name).await {
            Ok(Some(term)) if terms.send(term).await.is_ok() => sleep(term.renew_at().left()).await,
            Err(error) if error.code != Code::NotFound => sleep(RETRY_DELAY).await,
            _ => return,
        }
    }
}

/// Renews the lease of `node` in whichever epoch it has: the next agent claims the name before it starts its guard.
async fn renew(client: &Client, node: &NodeName, name: &Name) -> Result<Option<Term>, Error> {
    let shown = client.show_lagging(name).await?;
    if shown.summary.owner.as_ref() != Some(node) || shown.lease.is_none() {
        return Ok(None);
    }
    // Count the term from before the request is sent (R5).
    let asked = Moment::now();
    let span = client.renew(client.new_request(), name, shown.summary.epoch).await?;
    Ok(Some(Term::new(asked, span)))
}
