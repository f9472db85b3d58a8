//! A history that a command changes, but never begins.

use std::sync::Arc;

use cairn_client_protocol::api::{Code, Error};
use cairn_node::env::ObjectError;
use cairn_node::global::history::HistoryHost;
use cairn_node::history::explain;
use cairn_node_history::{Error as Failed, Found, History};
use cairn_store::archive::key::MARK;
use cairn_store::name::Name;

use crate::args::StoreArgs;
use crate::failure::Failure;

pub(super) struct Existing {
    pub(super) history: History,
    pub(super) name: Name,
    host: Arc<HistoryHost>,
}

impl Existing {
    pub(super) fn open(store: &StoreArgs, name: Name) -> Result<Self, Error> {
        let invalid = |Failure { message, hint, .. }| Error { hint, ..Error::new(Code::Invalid, message) };
        let (host, secrets) = store.open().map_err(invalid)?;
        Ok(Self { history: History::new(host.clone(), secrets, &name), name, host })
    }

    /// Reads the head. This precedes every write, so a mistyped URL or name leaves no object behind.
    pub(super) async fn head(&self) -> Result<Found, Error> {
        let found = match self.history.head().await {
            // A directory cannot be listed before its first use.
            Err(Failed::Store(_)) if matches!(self.host.objects.size(MARK).await, Err(ObjectError::Missing)) => None,
            found => found.map_err(|error| explain(&self.name, error))?,
        };
        found.ok_or_else(|| {
            let message = format!("{} has no version of {}", self.host.objects.address(), self.name);
            Error::new(Code::NotFound, message).hint("check the URL and the name")
        })
    }

    pub(super) fn removed(&self) -> Error {
        let name = &self.name;
        Error::new(Code::NotFound, format!("{name} was removed"))
            .hint(format!("delete its remaining versions with `cairn rm {name} --to URL --purge`"))
    }
}
