//! Adds a node to the cluster.

use std::time::Duration;

use cairn_client_protocol::api::upgrade::{Admitted, CallBack, Join};
use cairn_client_protocol::api::{Code, Error, Joined};
use cairn_client_protocol::fault::Cause;
use cairn_store::access::Right;
use cairn_store::meta::{Command, Outcome, Rejection};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::service::Service;
use crate::service::errors::unexpected;
use crate::service::guard::Asked;

/// Time-out of a [`CallBack`].
const CALL_BACK_TIMEOUT: Duration = Duration::from_secs(5);

impl Service {
    /// Returns the reason why this node cannot reach a node that is about to join.
    pub(crate) async fn call_back(&self, request: CallBack) -> Result<Option<String>, Error> {
        if request.address.starts_with("unix:") {
            return Err(Error::new(Code::Invalid, "a node cannot advertise a Unix socket").hint("use HOST:PORT"));
        }
        let env = &self.core.env;
        let called = async {
            let mut stream = match env.net.dial(&request.address).await {
                Ok(stream) => stream,
                Err(error) => return Some(Cause(&error).to_string()),
            };
            let line = request.line();
            let mut reply = vec![0; line.len()];
            let has_replied = stream.write_all(&line).await.is_ok() && stream.read_exact(&mut reply).await.is_ok();
            (!has_replied || reply != line).then(|| "another program answers at that address".to_owned())
        };
        let timed_out = || Some(format!("no reply within {} s", CALL_BACK_TIMEOUT.as_secs()));
        Ok(env.timeout(CALL_BACK_TIMEOUT, called).await.unwrap_or_else(timed_out))
    }

    pub(crate) async fn join_guarded(&self, request: Join) -> Result<Admitted, Error> {
        // A used invitation has no rights, but may repeat its own join.
        if self.caller.has_invited(request.incarnation) {
            let _share = self.caller.request_share()?;
            let name = request.profile.name.clone();
            let joined = self.join_node(request).await;
            self.caller.audit("join again", name.as_str(), None, joined.as_ref().err());
            return joined;
        }
        let asked = Asked::operate("join", &request.profile.name).needing(&[Right::Join]).changing(None);
        self.guard(asked, self.join_node(request)).await
    }

    async fn join_node(&self, request: Join) -> Result<Admitted, Error> {
        let Join { incarnation, profile, supports, keys, wait, .. } = request;
        // A new node knows nothing of the lost cluster, so it would accept new names before the restore.
        self.core.storage.check_restored().await?;
        let (deadline, who) = (self.deadline(wait), self.caller.who());
        let admit = Command::Admit { incarnation, profile: profile.clone(), supports, keys };
        let level = self.core.cluster.read(deadline).await?.state.level;
        let command = if admit.level() <= level { admit.clone() } else { Command::Join { incarnation, profile } };
        let reply = match self.core.cluster.propose_and_see(command.by(who), deadline).await? {
            // The level was raised in between.
            Err(Rejection::TooOld(needed)) if supports >= needed => {
                self.core.cluster.read(deadline).await?;
                self.core.cluster.propose(admit.by(who), deadline).await?
            }
            reply => reply,
        };
        match reply {
            Ok(Outcome::Joined { node, cluster }) => {
                Ok(Admitted::new(Joined { id: node, cluster }, &self.core.now().state))
            }
            Ok(other) => Err(unexpected(&other)),
            // The first node is still creating the cluster.
            Err(Rejection::NotFounded) => Err(Error::unavailable(Rejection::NotFounded.to_string())),
            Err(rejection @ Rejection::TooOld(_)) => {
                Err(Error::new(Code::Conflict, rejection.to_string()).hint("install that release on the node and join again"))
            }
            Err(rejection) => Err(Error::new(Code::Conflict, rejection.to_string()).hint(
                "if the existing node's disk is lost, run `cairn node remove` first; otherwise choose a different node.name",
            )),
        }
    }
}
