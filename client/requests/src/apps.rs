//! Lists the applications, and waits until one is healthy.

use std::time::Duration;

use cairn_client_protocol::api::apps::{App, AppState, Apps, ListApps, Standby};
use cairn_client_protocol::api::upgrade::ShowLevel;
use cairn_client_protocol::api::{Code, Error, PAGE_MAX, POLL};
use cairn_store::level::Level;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use tokio::time::{Instant, sleep};

use crate::connection::Client;

impl Client {
    /// Returns all applications whose names start with `prefix`, ordered by name. Fetches them page by page.
    pub async fn apps(&self, prefix: &str) -> Result<Apps, Error> {
        let mut apps: Vec<App> = Vec::new();
        loop {
            let after = apps.last().map(|app| app.name.clone());
            let request =
                ListApps { prefix: prefix.into(), after, limit: PAGE_MAX, wait: self.wait(), may_be_stale: false };
            let page = self.send(&request).await?;
            let is_last = page.apps.len() < PAGE_MAX as usize;
            apps.extend(page.apps);
            // Avoid an endless loop if a node keeps returning the same page.
            if is_last || apps.last().map(|app| &app.name) <= request.after.as_ref() {
                return Ok(Apps { apps, ..page });
            }
        }
    }

    /// Checks that the cluster can report the health of `name` on any node.
    ///
    /// # Errors
    /// An upgrade has not finished, or the name is not an application.
    pub async fn check_observable(&self, name: &Name) -> Result<(), Error> {
        if self.send(&ShowLevel {}).await? < Level::APPLICATIONS {
            let release = Level::APPLICATIONS.release();
            let message = format!("the health of {name} is unknown until the upgrade to {release} has finished");
            return Err(Error::new(Code::Conflict, message).hint("see `cairn cluster upgrade`"));
        }
        self.app(name).await.map(drop)
    }

    /// Waits until the application [is healthy](App::is_healthy) on `node`, which owns it.
    ///
    /// # Errors
    /// The application has left the node, its agent does not report health, or `limit` has passed.
    pub async fn await_healthy(&self, name: &Name, node: &NodeName, limit: Duration) -> Result<(), Error> {
        let begun = Instant::now();
        let failed = |code, why: &str| {
            Error::new(code, format!("{name} was moved to {node}, but {why}"))
                .hint(format!("see `cairn apps {name}`, and the output of the agent on {node}"))
        };
        loop {
            let app = self.app(name).await?;
            if app.node.as_ref() != Some(node) {
                return Err(failed(Code::Conflict, "left that node before it was healthy"));
            }
            if app.is_healthy() && app.disruption.is_none() {
                return Ok(());
            }
            if app.state == AppState::Running && app.since.is_none() {
                return Err(failed(Code::Conflict, "its agent there is too old to report health"));
            }
            if begun.elapsed() >= limit {
                let check = app.health.map_or("", |_| ", and its health check does not pass");
                let check = app.disruption.map_or_else(|| check.into(), |it| format!(", and {}", it.reason));
                let limit = humantime::format_duration(limit);
                let why = format!("is not healthy after {limit}: it is {}{check}", app.state.as_str());
                return Err(failed(Code::Unavailable, &why));
            }
            sleep(POLL).await;
        }
    }

    /// Returns the standby of an application on `node`, if the cluster knows of one.
    #[doc(hidden)]
    pub async fn standby_on(&self, name: &Name, node: &NodeName) -> Result<Option<Standby>, Error> {
        Ok(self.app(name).await?.standbys.into_iter().find(|standby| standby.node == *node))
    }

    /// Returns one application.
    #[doc(hidden)]
    pub async fn app(&self, name: &Name) -> Result<App, Error> {
        self.find_app(name, false).await
    }

    /// Returns an application as the node has last seen it. That needs neither a quorum nor a reply of other nodes.
    #[doc(hidden)]
    pub async fn recent_app(&self, name: &Name) -> Result<App, Error> {
        self.find_app(name, true).await
    }

    async fn find_app(&self, name: &Name, may_be_stale: bool) -> Result<App, Error> {
        let request = ListApps { prefix: name.to_string(), after: None, limit: 1, wait: self.wait(), may_be_stale };
        let page = self.send(&request).await?;
        let missing = || Error::new(Code::NotFound, format!("no agent runs {name}")).hint("see `cairn apps`");
        page.apps.into_iter().find(|app| app.name == *name).ok_or_else(missing)
    }
}
