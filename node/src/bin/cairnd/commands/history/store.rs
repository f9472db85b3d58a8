//! The store and the key that `cairn` has passed on.

use std::path::{Path, absolute};
use std::sync::Arc;

use cairn_client_protocol::input::bucket::NO_KEY;
use cairn_client_protocol::input::credentials;
use cairn_client_protocol::key::GLOBAL_KEY_VARIABLE;
use cairn_node::config::read_secrets;
use cairn_node::env::real::{StoredObjects, SystemClock, SystemRng, TokioSpawn};
use cairn_node::global::history::HistoryHost;
use cairn_node_history::format::secrets::Secrets;
use url::Url;

use crate::args::StoreArgs;
use crate::failure::{Failure, USAGE};

impl StoreArgs {
    /// Returns the value of `global.url`.
    pub(crate) fn url(&self) -> String {
        Url::from_file_path(&self.url).map_or_else(|()| self.url.clone(), String::from)
    }

    /// Refuses a missing directory. It may be an unmounted one, so it is never created.
    pub(crate) fn check_directory(&self) -> Result<(), Failure> {
        let url = Url::parse(&self.url()).ok();
        let folder = url.filter(|url| url.scheme() == "file").and_then(|url| url.to_file_path().ok());
        match folder.filter(|folder| !folder.is_dir()) {
            Some(missing) => Err(invalid(
                format!("there is no directory {}", missing.display()),
                "create it, or mount its file system",
            )),
            None => Ok(()),
        }
    }

    /// Returns the value of `global.key`, in which a path is absolute.
    pub(crate) fn key(&self) -> Result<String, Failure> {
        match std::env::var(GLOBAL_KEY_VARIABLE).unwrap_or_default() {
            _ if self.unencrypted => Ok(NO_KEY.into()),
            key if key.is_empty() => Err(invalid(
                format!("there is no encryption key: {GLOBAL_KEY_VARIABLE} is not set"),
                "set it to your key file; `cairn global key > app.key` creates one, and --unencrypted needs none",
            )),
            key if Path::new(&key).exists() => Ok(absolute(key)?.to_string_lossy().into()),
            key => Ok(key),
        }
    }

    /// Checks the URL, its directory and the key, without a request.
    pub(crate) fn open(&self) -> Result<(Arc<HistoryHost>, Secrets), Failure> {
        self.check_directory()?;
        self.open_unmounted()
    }

    /// Works like [`Self::open`], but accepts a missing directory.
    pub(crate) fn open_unmounted(&self) -> Result<(Arc<HistoryHost>, Secrets), Failure> {
        let unusable = |why, hint| invalid(format!("cannot use the store: {why}"), hint);
        let objects = StoredObjects::open(&self.url(), credentials::current())
            .map_err(|why| unusable(why, "see docs/global-storage.md for the supported URLs and variables"))?;
        StoredObjects::check_tls(&self.url(), credentials::current())
            .map_err(|why| unusable(why, "use https://, or add that option; put a URL with & in quotes"))?;
        let secrets =
            read_secrets(&self.key()?, Path::new("")).map_err(|error| invalid(error.message, &error.hint))?;
        let host = HistoryHost {
            objects: Arc::new(objects),
            clock: Arc::new(SystemClock::default()),
            rng: Arc::new(SystemRng::default()),
            spawn: Arc::new(TokioSpawn),
        };
        Ok((Arc::new(host), secrets))
    }
}

fn invalid(message: String, hint: &str) -> Failure {
    Failure::new(message).exit(USAGE).hint(hint)
}
