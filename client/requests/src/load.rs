//! Loading: a node fetches a verified copy into its local storage, and the client delivers it to the caller.
//!
//! The client polls [`load`](cairn_client_protocol::api::Cairn::load) until it is done. If an output was requested,
//! [`deliver`](crate::deliver) then copies from the node's local storage if that is on this machine, and otherwise
//! fetches over the node's data plane. If the copy fails verification during delivery, the load is repeated.

mod attributes;
mod link;
mod newest;
mod stored;

use std::time::Duration;

use cairn_client_files::blocking::blocking;
use cairn_client_files::replaced::Replaced;
use cairn_client_protocol::api::file::{Load, LoadDetails};
use cairn_client_protocol::api::{Code, Error, LoadRequest, Loaded};
use cairn_client_protocol::fault::Fault;
use cairn_client_protocol::request_id;
use cairn_store::id::{Incarnation, RequestId};
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Role};
use cairn_store::segment::{Kind, Version};
use futures::future::BoxFuture;

use crate::connection::poll::follow;
use crate::connection::retry::{Attempt, AttemptEnd, Failure, Retry};
use crate::connection::{Client, shortened};
use crate::deliver::{Delivery, InPlace, Output, Permissions, Undelivered, check_range};
use crate::fetch::Range;
use crate::progress::{Observer, Phase, Step};
#[doc(hidden)]
pub use newest::NewestVersion;

/// Options of [`Client::load`].
pub struct LoadOptions {
    /// The name to load.
    pub name: Name,
    /// The version to load. `None` loads the newest.
    pub version: Option<Version>,
    /// The node to load on. `None` means the node that receives the request.
    pub on: Option<NodeName>,
    /// Also take ownership of the segment.
    pub claim: bool,
    /// Lease duration, if `claim` is set. Other nodes cannot claim the name until the lease expires.
    pub lease: Option<Duration>,
    /// Load without a quorum. The result may be out of date and never grants ownership.
    pub stale: bool,
    /// Load only from global storage.
    pub from_tier: bool,
    /// The destination. With `None`, the content stays in the node's local storage at [`Loaded::path`].
    pub output: Option<Output>,
    /// The bytes to deliver. `None` delivers all of them.
    pub range: Option<Range>,
    /// Request id. Retries must use the same id.
    pub request: RequestId,
    /// Callback for progress reports.
    pub observer: Option<Observer>,
}

impl LoadOptions {
    /// Creates options that load the newest version into the local storage of the node that replies.
    pub fn new(name: Name) -> Self {
        Self {
            name,
            version: None,
            on: None,
            claim: false,
            lease: None,
            stale: false,
            from_tier: false,
            output: None,
            range: None,
            request: request_id::new_id(),
            observer: None,
        }
    }
}

/// Maximum number of delivery attempts for one output. A copy can be corrupt, or its version can be removed before it
/// is opened.
const DELIVERIES_MAX: u32 = 4;

impl Client {
    /// Loads a version, and delivers it if an output is given.
    ///
    /// The client's time-out limits the time without progress. The future can be dropped at any point: partial output
    /// is removed, although the node may finish its part of the load. An output file appears atomically and durably.
    /// If the claim succeeded but the delivery failed, the claim remains in effect and the error's outcome is
    /// unknown.
    ///
    /// ```no_run
    /// # async fn example(client: cairn_client_requests::connection::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use cairn_client_requests::deliver::Output;
    /// use cairn_client_requests::load::LoadOptions;
    ///
    /// let output = Output::File { path: "state.db".into(), force: false, link: false };
    /// let options = LoadOptions { output: Some(output), ..LoadOptions::new("jobs/one".parse()?) };
    /// let loaded = client.load(options).await?;
    /// println!("version {}, {} verified bytes", loaded.version, loaded.size);
    /// # Ok(()) }
    /// ```
    pub async fn load(&self, options: LoadOptions) -> Result<Loaded, Fault> {
        // Callers may use `Loaded::path` beside their output.
        self.load_and_warn(options, false).await
    }

    /// Works like [`Client::load`], for a caller that has an output and does not use [`Loaded::path`].
    pub async fn load_copied(&self, options: LoadOptions) -> Result<Loaded, Fault> {
        self.load_and_warn(options, true).await
    }

    async fn load_and_warn(&self, options: LoadOptions, is_copied: bool) -> Result<Loaded, Fault> {
        let replaced = Replaced::default();
        let loaded = self.load_as(options, &replaced, is_copied, None).await;
        if let Some(stays) = replaced.take() {
            tracing::warn!(path = %stays.display(), "kept the previous content of the output");
        }
        loaded
    }

    /// Works like [`Client::load`], and records in `replaced` where the previous content of the output was kept.
    /// After a copy to an output, [`Loaded::path`] need not have the content.
    #[doc(hidden)]
    pub async fn load_over(&self, options: LoadOptions, replaced: &Replaced) -> Result<Loaded, Fault> {
        let is_copied = options.output.as_ref().is_some_and(|output| !output.is_link());
        self.load_as(options, replaced, is_copied, None).await
    }

    /// Works like [`Client::load_over`], for a caller that does not use [`Loaded::path`] even without an output.
    #[doc(hidden)]
    pub async fn load_without_file(&self, options: LoadOptions, replaced: &Replaced) -> Result<Loaded, Fault> {
        let is_copied = !options.output.as_ref().is_some_and(Output::is_link);
        self.load_as(options, replaced, is_copied, None).await
    }

    /// Works like [`Client::load_over`] for a standby, at a cost that follows the changes since its last load. The
    /// output, if the options have one, is patched in place. [`Loaded::path`] need not have the content.
    #[doc(hidden)]
    pub async fn load_in_place(
        &self,
        options: LoadOptions,
        replaced: &Replaced,
        output: &InPlace,
    ) -> Result<Loaded, Fault> {
        self.load_as(options, replaced, true, Some(output)).await
    }

    fn load_as<'a>(
        &'a self,
        options: LoadOptions,
        replaced: &'a Replaced,
        is_copied: bool,
        in_place: Option<&'a InPlace>,
    ) -> BoxFuture<'a, Result<Loaded, Fault>> {
        Box::pin(async move {
            let LoadOptions { name, version, on, claim, lease, stale, from_tier, output, range, request, observer } =
                options;
            if let Some(output) = output.clone() {
                // Check the output first, so that nothing is claimed if it cannot be written.
                let (checked, ranged) = (output.clone(), range.is_some());
                let needs_kind =
                    blocking(move || checked.check(ranged).map(|()| checked.needs_kind(ranged))).await??;
                // Without a claim, these checks can wait for the result of the load.
                if claim && (needs_kind || ranged) {
                    let shown = self.show(&name).await?;
                    output.check_kind(shown.summary.kind, ranged)?;
                    let meant = version.or(shown.summary.head);
                    // If the version does not exist, leave the error to the node.
                    if let Some(meant) = shown.versions.iter().find(|one| Some(one.version) == meant) {
                        let mut size = meant.size;
                        // Only a load returns the size of an image's tar stream.
                        if ranged && shown.summary.kind == Kind::Tree {
                            let (request, wait, name, on) =
                                (self.new_request(), self.wait_in_all(), name.clone(), on.clone());
                            let asked = LoadRequest {
                                request,
                                wait,
                                name,
                                version,
                                on,
                                claim: false,
                                lease: None,
                                stale,
                                from_tier,
                            };
                            let details = LoadDetails { is_copied: true, ..LoadDetails::default() };
                            size = self.bring(&asked, details, false, observer.as_ref()).await?.size;
                        }
                        check_range(range, &name, size)?;
                    }
                    if let Output::File { path, link: true, .. } = &output {
                        link::check(self, on.as_ref(), path).await?;
                    }
                }
            }
            // A load that is copied to an output can use any node. A claim stays on the node that may have granted it.
            let anywhere = !claim && output.as_ref().is_some_and(|output| !output.is_link());
            let wait = if anywhere { self.wait() } else { self.wait_in_all() };
            let takes_images = is_copied && range.is_none() && !matches!(output, Some(Output::Stream(_)));
            let mut details = LoadDetails { is_copied, takes_images, trusts_disk: in_place.is_some() };
            let mut asked = LoadRequest { request, wait, name, version, on, claim, lease, stale, from_tier };
            let mut loaded = self.bring(&asked, details, anywhere, observer.as_ref()).await?;
            let Some(output) = output else { return Ok(loaded) };
            let mut deliveries = 1;
            loop {
                match self.deliver(&asked, &loaded, (&output, replaced, in_place), range, observer.as_ref()).await {
                    // The copy is corrupt or was removed. Load again, from another source or the newest version, without
                    // repeating the claim.
                    Err(Undelivered::BadCopy(_)) if deliveries < DELIVERIES_MAX => {
                        deliveries += 1;
                        details.trusts_disk = false;
                        let version = if loaded.claimed { Some(loaded.version) } else { asked.version };
                        asked =
                            LoadRequest { request: self.new_request(), version, claim: false, lease: None, ..asked };
                        let better =
                            self.bring(&asked, details, anywhere && !loaded.claimed, observer.as_ref()).await;
                        let better = better.map_err(|fault| if loaded.claimed { fault.unknown() } else { fault })?;
                        if loaded.claimed && !is_same_ownership(&loaded, &better) {
                            return Err(lost(&loaded));
                        }
                        loaded = Loaded { claimed: loaded.claimed, ..better };
                    }
                    delivered => return delivery_of(loaded, delivered),
                }
            }
        })
    }

    async fn deliver(
        &self,
        asked: &LoadRequest,
        loaded: &Loaded,
        (output, replaced, in_place): (&Output, &Replaced, Option<&InPlace>),
        range: Option<Range>,
        observer: Option<&Observer>,
    ) -> Result<(), Undelivered> {
        let (request, output, replaced) = (id_at(asked, loaded.incarnation), output.clone(), replaced.clone());
        let is_file = loaded.kind == Kind::File && matches!(output, Output::File { .. });
        let delivery = Delivery::new(request, loaded, output, replaced, range, observer.cloned())?;
        let file = if is_file { self.attributes_of(loaded).await? } else { None };
        delivery.run(self, Permissions { owner: self.file_owner(), file }, in_place.cloned()).await
    }

    /// Polls until the copy is in the node's local storage. With `anywhere`, any node may load it.
    async fn bring(
        &self,
        request: &LoadRequest,
        details: LoadDetails,
        anywhere: bool,
        observer: Option<&Observer>,
    ) -> Result<Loaded, Fault> {
        Retry::new(self.timeout(), request.claim)
            .run(&mut Loading { client: self, request, details, anywhere, observer })
            .await
    }
}

/// The part of a load that a node performs.
struct Loading<'a> {
    client: &'a Client,
    request: &'a LoadRequest,
    details: LoadDetails,
    anywhere: bool,
    observer: Option<&'a Observer>,
}

impl Attempt for Loading<'_> {
    type Done = Loaded;
    type Error = AttemptEnd;

    async fn attempt(&mut self, retry: &mut Retry) -> Result<Loaded, AttemptEnd> {
        let Self { client, request, details, anywhere, observer } = *self;
        let session = client.session_for(retry).await?;
        let mut request = request.clone();
        if request.claim {
            // A claim that the client has abandoned must not take ownership from another node later.
            request.wait = request.wait.min(shortened(retry.left()));
        }
        if request.on.is_none() {
            let hello = client.greet(&session, retry).await?;
            if anywhere && hello.role == Role::Storage && retry.has_reply() {
                // Storage-only nodes cannot load. Keep retrying, because another node's error may be transient.
                client.leave(&session);
                let message = format!("{} is a storage-only node and cannot load segments", hello.node);
                return Err(Failure::unreached(Error::unavailable(message)).into());
            }
            retry.at(hello.incarnation);
            request.request = id_at(&request, hello.incarnation);
        }
        let observe = |done, total| {
            if let Some(observer) = observer {
                observer(Step { phase: Phase::Sending, done, total });
            }
        };
        let brought = follow(client, &session, retry, observe, &Load { load: request, details }).await;
        if anywhere && client.endpoints().len() > 1 && brought.as_ref().is_err_and(AttemptEnd::is_retryable) {
            // Another node may be able to reach the leader.
            client.leave(&session);
        }
        brought
    }
}

/// Returns the request id to send to `node`. A load without `on` has a different effect on each node, so each gets
/// its own id.
fn id_at(request: &LoadRequest, node: Incarnation) -> RequestId {
    match request.on {
        Some(_) => request.request,
        None => request.request.step(&node.to_string()),
    }
}

/// Returns the error for a claimed segment that has since changed owner, or whose name now refers to another segment
/// with the same version numbers.
fn lost(loaded: &Loaded) -> Fault {
    let Loaded { name, epoch, .. } = loaded;
    let message =
        format!("{name} was claimed in epoch {epoch}, but was claimed again or removed before it was delivered");
    Error::new(Code::Conflict, message).hint("load it with a new request").unknown().into()
}

/// Returns whether the claimed ownership still holds and the content is unchanged. Ownership can end without a new
/// epoch.
fn is_same_ownership(loaded: &Loaded, now: &Loaded) -> bool {
    (now.epoch, &now.owner, now.digest) == (loaded.epoch, &loaded.owner, loaded.digest)
}

/// Combines a load and the result of its delivery.
fn delivery_of(loaded: Loaded, delivered: Result<(), Undelivered>) -> Result<Loaded, Fault> {
    match delivered.map_err(Undelivered::into_fault) {
        Ok(()) => Ok(loaded),
        Err(fault) if loaded.claimed => {
            let Loaded { name, epoch, node, .. } = &loaded;
            Err(fault.unknown().and(&format!("{node} owns {name} now, in epoch {epoch}")))
        }
        Err(fault) => Err(fault),
    }
}
