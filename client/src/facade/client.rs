//! The client, with one method for each operation.

use std::io::Write;
use std::mem;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cairn_client_protocol::input::address::{self, ENDPOINT_DEFAULT};
use cairn_client_protocol::key;
use cairn_client_requests::connection;
use cairn_client_requests::connection::dial::KeyConnect;
use cairn_client_requests::deliver::Output;
use cairn_store::name::{InvalidName, Name};

use super::claim::{ClaimOptions, Claimed};
use super::error::Error;
use super::load::{LoadOptions, Loaded};
use super::save::{SaveOptions, Saved, Source};
use super::segment::{Segment, SegmentSummary};
use super::value::{Epoch, Version};
use super::watch::Watch;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// A client of a cluster. Clones are cheap and share one connection.
///
/// The client connects on its first request. It retries transient errors, on all of its endpoints, until its time-out
/// expires. Its methods must run in a tokio runtime with IO and timers enabled. Their futures can be dropped at any
/// point, although the cluster may still complete the operation.
#[derive(Clone, Debug)]
pub struct Client(connection::Client);

#[doc(hidden)]
impl From<connection::Client> for Client {
    fn from(client: connection::Client) -> Self {
        Self(client)
    }
}

impl Client {
    /// Creates a client that tries `endpoints` in order. Each is `HOST:PORT`, `HOST` for port 7420, or `unix:PATH`.
    ///
    /// Put the node on this machine first: saves need it, and a claim makes the node that replies the owner.
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let endpoints = endpoints.into_iter().map(Into::into).map(|endpoint: String| address::complete(&endpoint));
        Self(connection::Client::new(endpoints.collect(), TIMEOUT_DEFAULT))
    }

    /// Creates a client for the comma-separated endpoints in `CAIRN_ENDPOINTS`, or else for those in the key file
    /// that `CAIRN_KEY` names, or else for `127.0.0.1:7420`.
    pub fn from_env() -> Self {
        Self::new(address::from_env().or_else(key::named_endpoints).unwrap_or_else(|| vec![ENDPOINT_DEFAULT.into()]))
    }

    /// Returns a client that uses the key file at `path`, as written by `cairn key new`.
    ///
    /// By default a client uses the file that `CAIRN_KEY` names, or else the key that a node on this machine has left
    /// for this user. The file can be replaced while the program runs: the next request uses the new key.
    #[must_use]
    pub fn with_key(&self, path: impl AsRef<Path>) -> Self {
        let connect = Arc::new(KeyConnect::File(path.as_ref().to_owned()));
        Self(connection::Client::with_connect(connect, self.0.endpoints().to_vec(), self.0.timeout()))
    }

    /// Returns a client with another time-out and its own connection. The default is 30 seconds.
    ///
    /// The time-out limits an operation including its retries. For a save or a load, it limits the time without
    /// progress.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self(self.0.with_timeout(timeout))
    }

    /// Saves a file, a directory or another [`Source`] as the next version of `name`, with the default
    /// [`SaveOptions`]. Returns once the version is durable and committed.
    ///
    /// The first save registers the name and makes the node on this machine its owner.
    ///
    /// # Errors
    /// - [`Conflict`](super::ErrorKind::Conflict): the node does not own the name, or a lease requires an epoch.
    /// - [`Durability`](super::ErrorKind::Durability): too few nodes could store a copy.
    /// - [`Invalid`](super::ErrorKind::Invalid): no endpoint is on this machine.
    pub async fn save(&self, name: &str, source: impl Into<Source>) -> Result<Saved, Error> {
        self.save_with(name, source, SaveOptions::new()).await
    }

    /// Works like [`Client::save`], with options.
    pub async fn save_with(
        &self,
        name: &str,
        source: impl Into<Source>,
        options: SaveOptions,
    ) -> Result<Saved, Error> {
        let options = options.into_inner(parse(name)?, source.into()).await?;
        let done = self.0.save_payload(options).await.map_err(Error::wrap)?;
        Ok(Saved { inner: done.saved, is_degraded: done.under_replicated, warnings: done.warnings })
    }

    /// Loads the newest version of `name` to `path`. The file or directory appears atomically, after its content has
    /// been verified and synced.
    ///
    /// # Errors
    /// - [`NotFound`](super::ErrorKind::NotFound): nothing has been saved under the name.
    /// - [`Invalid`](super::ErrorKind::Invalid): `path` exists. See [`LoadOptions::overwrite`].
    /// - [`Corrupt`](super::ErrorKind::Corrupt): no copy passes verification.
    pub async fn load(&self, name: &str, path: impl AsRef<Path>) -> Result<Loaded, Error> {
        self.load_with(name, path, LoadOptions::new()).await
    }

    /// Works like [`Client::load`], with options. A claim stays in effect if writing to `path` fails afterwards.
    pub async fn load_with(&self, name: &str, path: impl AsRef<Path>, options: LoadOptions) -> Result<Loaded, Error> {
        let output = options.output_at(path.as_ref());
        self.load_to(name, output, options).await
    }

    /// Loads a version into memory. A directory arrives as a tar stream.
    pub async fn load_bytes(&self, name: &str, options: LoadOptions) -> Result<(Loaded, Vec<u8>), Error> {
        let buffer = Arc::new(Mutex::new(Vec::<u8>::new()));
        let loaded = self.load_to(name, Output::Stream(buffer.clone()), options).await?;
        let bytes = mem::take(&mut *buffer.lock().unwrap_or_else(PoisonError::into_inner));
        Ok((loaded, bytes))
    }

    /// Loads a version into `writer`, on a thread that may block. A directory arrives as a tar stream.
    ///
    /// The writer receives only verified bytes, but may have received some of them when an error occurs.
    pub async fn load_to_writer(
        &self,
        name: &str,
        writer: impl Write + Send + 'static,
        options: LoadOptions,
    ) -> Result<Loaded, Error> {
        self.load_to(name, Output::stream(writer), options).await
    }

    async fn load_to(&self, name: &str, output: Output, options: LoadOptions) -> Result<Loaded, Error> {
        let client = self.0.clone().loading_as(options.parse_file_owner()?);
        let options = options.into_inner(parse(name)?, output);
        let on = options.on.clone();
        let inner = client.load_copied(options).await.map_err(Error::wrap)?;
        Ok(Loaded { stored: client.stored_form(&inner, on).await, inner })
    }

    /// Makes the node that replies the owner of `name`, in a new epoch, without loading anything.
    ///
    /// # Errors
    /// - [`Conflict`](super::ErrorKind::Conflict): another node holds an unexpired lease.
    /// - [`NotFound`](super::ErrorKind::NotFound): the name does not exist. See [`ClaimOptions::create`].
    pub async fn claim(&self, name: &str) -> Result<Claimed, Error> {
        self.claim_with(name, ClaimOptions::new()).await
    }

    /// Works like [`Client::claim`], with options.
    pub async fn claim_with(&self, name: &str, options: ClaimOptions) -> Result<Claimed, Error> {
        self.0.claim(options.into_inner(parse(name)?)).await.map(Claimed).map_err(Error::wrap)
    }

    /// Renews the lease that is held in `epoch`, and returns its duration.
    ///
    /// Count the duration from before this call, and stop working before it ends unless another renewal succeeds.
    /// Use a time-out well below the duration.
    ///
    /// # Errors
    /// [`Conflict`](super::ErrorKind::Conflict): the lease has ended, or the name was claimed again.
    pub async fn renew(&self, name: &str, epoch: Epoch) -> Result<Duration, Error> {
        self.0.renew(self.0.new_request(), &parse(name)?, epoch.0).await.map_err(Error::wrap)
    }

    /// Ends the ownership and the lease that are held in `epoch`. The versions remain.
    pub async fn release(&self, name: &str, epoch: Epoch) -> Result<(), Error> {
        self.0.release(self.0.new_request(), &parse(name)?, epoch.0).await.map_err(Error::wrap)
    }

    /// Returns the metadata of a segment and of its versions.
    pub async fn show(&self, name: &str) -> Result<Segment, Error> {
        self.0.show(&parse(name)?).await.map(Segment::wrap).map_err(Error::wrap)
    }

    /// Returns the segments whose names start with `prefix`, ordered by name. The empty prefix matches all names.
    pub async fn list(&self, prefix: &str) -> Result<Vec<SegmentSummary>, Error> {
        check_prefix(prefix)?;
        let segments = self.0.list_all(prefix, None).await.map_err(Error::wrap)?;
        Ok(segments.into_iter().map(SegmentSummary).collect())
    }

    /// Pins a version, which exempts it from retention.
    pub async fn pin(&self, name: &str, version: Version) -> Result<(), Error> {
        self.0.pin(self.0.new_request(), &parse(name)?, version.0).await.map_err(Error::wrap)
    }

    /// Unpins a version. It is removed immediately if only the pin retained it.
    pub async fn unpin(&self, name: &str, version: Version) -> Result<(), Error> {
        self.0.unpin(self.0.new_request(), &parse(name)?, Some(version.0)).await.map_err(Error::wrap)
    }

    /// Removes a segment with all of its versions. Refused while a lease is held.
    pub async fn remove(&self, name: &str) -> Result<(), Error> {
        self.0.remove(self.0.new_request(), &parse(name)?, None).await.map_err(Error::wrap)
    }

    /// Removes one version. Refused if it is pinned, the newest or the best-replicated version.
    pub async fn remove_version(&self, name: &str, version: Version) -> Result<(), Error> {
        self.0.remove(self.0.new_request(), &parse(name)?, Some(version.0)).await.map_err(Error::wrap)
    }

    /// Watches the segments whose names start with `prefix`. The watch reports every change that is committed after
    /// this call returns, so a [`list`](Client::list) that follows it misses nothing.
    pub async fn watch(&self, prefix: &str) -> Result<Watch, Error> {
        check_prefix(prefix)?;
        let mut watch = self.0.watch(prefix, None);
        watch.poll().await.map_err(Error::wrap)?;
        Ok(Watch(watch))
    }

    /// Works like [`Client::watch`], but starts with the changes at `revision`, which comes from
    /// [`Event::revision`](super::Event::revision) or [`Segment::revision`].
    pub fn watch_from(&self, prefix: &str, revision: u64) -> Result<Watch, Error> {
        check_prefix(prefix)?;
        Ok(Watch(self.0.watch(prefix, Some(revision))))
    }
}

pub(super) fn parse(name: &str) -> Result<Name, Error> {
    name.parse().map_err(|error| invalid("name", name, &error))
}

fn check_prefix(prefix: &str) -> Result<(), Error> {
    Name::check_prefix(prefix).map_err(|error| invalid("prefix", prefix, &error))
}

fn invalid(what: &str, text: &str, error: &InvalidName) -> Error {
    Error::invalid(format!("invalid {what} {text:?}: {error}"), "use a name such as app/state")
}
