//! The state of one save across its attempts.

mod end;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_client_files::blocking::{StopOnDrop, blocking};
use cairn_client_files::source::SourceFile;
use cairn_client_files::torn;
use cairn_client_files::tree::{describe_file, size_above};
use cairn_client_protocol::api::file::{Inline, Save, SaveDetails};
use cairn_client_protocol::api::{Code, Error, Hello, SaveRequest, Saved};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_protocol::limits::{check_save, check_size};
use cairn_client_protocol::wire::upload::Admission;
use cairn_store::attributes::Attributes;
use cairn_store::id::Incarnation;
use cairn_store::node::Role;
use cairn_store::segment::{Ack, Kind, SIZE_MAX};
use tokio::time::Instant;
use uuid::Uuid;

use super::owner::claim_for;
use super::route::{Route, Uploads, Way};
use super::stream::StreamSource;
use super::upload::{UploadSource, Uploaded, Uploading, explain};
use super::{InMemory, SaveOptions, Source};
use crate::connection::poll::follow;
use crate::connection::retry::{Attempt, AttemptEnd, Failure, Retry};
use crate::connection::{Client, Contact, Session, too_old};
use crate::progress::{Observer, Phase, Step};
use crate::spool::{Spool, Spooled};

/// A save in progress: its request and the current location of its content.
pub(super) struct SaveJob {
    request: SaveRequest,
    details: SaveDetails,
    /// A read-once source that has not been spooled yet.
    supply: Option<StreamSource>,
    file: Option<Arc<SourceFile>>,
    memory: Option<InMemory>,
    /// The same content, if the request may carry it.
    inline: Option<Inline>,
    /// The error for a missing source file, which an earlier save with the same request id may have moved.
    missing: Option<Fault>,
    repeats: bool,
    claims: bool,
    /// The conflict that has prevented the claim.
    unclaimed: Option<Error>,
    take: bool,
    /// Whether the spooled or uploaded files are copies of a source file that still exists.
    copied: bool,
    /// The file in each spool that was used. All are kept until the save ends, because an earlier node may still be
    /// working.
    spooled: Vec<Spooled>,
    /// A spool file that the application wrote itself. It is kept until the save ends, whichever node is used.
    given: Option<Spooled>,
    /// For each node, the process to which a file was last handed over.
    handed: BTreeMap<Incarnation, Uuid>,
    /// The files that were uploaded. They are kept for the same reason.
    uploaded: Vec<Uploaded>,
    route: Route,
    observer: Option<Observer>,
    /// Warnings about the content.
    warnings: Vec<String>,
}

/// A save, and the client that sends it.
struct Saving<'a> {
    job: &'a mut SaveJob,
    client: &'a Client,
}

impl Attempt for Saving<'_> {
    type Done = Saved;
    type Error = AttemptEnd;

    async fn attempt(&mut self, retry: &mut Retry) -> Result<Saved, AttemptEnd> {
        self.job.attempt(self.client, retry).await
    }
}

impl SaveJob {
    /// Creates a job that has no content yet.
    fn new(options: SaveOptions<()>) -> Self {
        let (request, details) = options.request();
        Self {
            request,
            details,
            supply: None,
            file: None,
            memory: None,
            inline: None,
            missing: None,
            repeats: options.repeats,
            claims: options.claim,
            unclaimed: None,
            take: false,
            copied: false,
            spooled: Vec::new(),
            given: None,
            handed: BTreeMap::new(),
            uploaded: Vec::new(),
            route: Route::new(if options.upload { Uploads::Always } else { Uploads::WithoutLocalNode }),
            observer: options.observer,
            warnings: Vec::new(),
        }
    }

    pub(super) async fn open(options: SaveOptions) -> Result<Self, Fault> {
        let selection = options.selection.clone();
        let upload = options.upload;
        let (options, source) = options.with_source(());
        let mut job = Self::new(options);
        match source {
            Source::File { path, take } => {
                job.take = take;
                let (opened, there) = blocking(move || (open_file(&path), is_there(&path))).await?;
                match opened {
                    Ok((opened, own, lost)) => {
                        job.file = Some(Arc::new(opened));
                        job.details.attributes.get_or_insert(own);
                        job.warnings = lost;
                    }
                    Err(fault) if job.repeats && !there => job.missing = Some(fault),
                    Err(fault) => return Err(fault),
                }
            }
            Source::Spooled(spooled) => {
                let path = spooled.path().to_owned();
                job.file = Some(Arc::new(blocking(move || SourceFile::open_no_follow(&path)).await??));
                job.request.kind = spooled.kind();
                job.given = Some(spooled);
                // The agent saves through its own node, unless it has named a deputy.
                job.route = Route::new(if upload { Uploads::Always } else { Uploads::Never });
            }
            Source::Stream(stream) => job.supply = Some(StreamSource::Stream(stream)),
            Source::Tree(path) => {
                let (root, selected) = (path.clone(), selection.clone());
                let check = move || torn::check(&root).map(|()| size_above(&root, &selected, SIZE_MAX));
                if let Some(size) = blocking(check).await?? {
                    check_size(path.display(), size)?;
                }
                job.request.kind = Kind::Tree;
                job.supply = Some(StreamSource::Tree(path, selection));
            }
        }
        Ok(job)
    }

    pub(super) fn in_memory(options: SaveOptions<InMemory>) -> Self {
        let (options, memory) = options.with_source(());
        let may_carry = !options.upload && memory.spool_file.is_none();
        let mut job = Self::new(options);
        job.inline = Inline::new(Arc::clone(&memory.bytes)).filter(|_| may_carry);
        job.request.file = memory.spool_file.clone().unwrap_or_default();
        job.request.kind = memory.kind;
        job.memory = Some(memory);
        job
    }

    /// Creates a job whose content is an empty patch of whichever version is the newest.
    pub(super) fn copy_of_newest(options: SaveOptions<InMemory>) -> Self {
        let mut job = Self::in_memory(options);
        job.details.copies_newest = true;
        job
    }

    /// Makes attempts until one has a final result or the client's time-out expires.
    pub(super) async fn run(&mut self, client: &Client) -> Result<Saved, Fault> {
        // A request without content costs no work, and asks for the answer of the node itself.
        if self.missing.is_none() {
            check_save(&self.request)?;
        }
        if self.claims && self.request.epoch.is_some() {
            let message = "a save with an epoch cannot claim the name, because a claim ends that epoch";
            return Err(Fault::invalid(message, "omit --claim, or omit --epoch and unset CAIRN_EPOCH"));
        }
        Retry::new(client.timeout(), true).run(&mut Saving { job: self, client }).await
    }

    /// Returns the number of other nodes that must hold a copy before the save is acknowledged.
    pub(super) fn needed(&self) -> usize {
        self.request.ack.needed(self.request.replicas).into()
    }

    /// Returns whether the node has acknowledged a weaker save than requested.
    pub(super) fn is_weakened(&self, saved: &Saved) -> bool {
        saved.ack != self.request.ack
    }

    /// Returns the size of the content in bytes, or 0 if unknown.
    pub(super) fn size(&self) -> u64 {
        self.content().map_or(0, |content| content.size())
    }

    fn content(&self) -> Option<UploadSource> {
        let memory = self.memory.as_ref().map(|memory| UploadSource::Memory(Arc::clone(&memory.bytes)));
        memory.or_else(|| self.file.clone().map(UploadSource::File))
    }

    /// Returns whether an earlier save may have used the same request id.
    pub(super) fn repeats(&self) -> bool {
        self.repeats
    }

    /// Takes the warnings about the content.
    pub(super) fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    /// Changes the request to wait for one copy on another node, under an id derived from the original.
    pub(super) fn weaken(&mut self) {
        self.request.request = self.request.request.step("degraded");
        self.request.ack = Ack::One;
    }

    /// Changes the request to only query the result of an earlier save. If there is none, the result is `fault`.
    pub(super) fn only_ask(&mut self, fault: Fault) {
        self.request.file = String::new();
        self.inline = None;
        self.missing = Some(fault);
    }

    async fn attempt(&mut self, client: &Client, retry: &mut Retry) -> Result<Saved, AttemptEnd> {
        let session = client.session_for(retry).await?;
        let series = self.inline.as_ref().filter(|_| !self.claims).and_then(|_| session.take_series());
        let mut is_carried = series.is_some();
        let hello = match series {
            Some(hello) => hello,
            None => client.greet(&session, retry).await?,
        };
        retry.at(hello.incarnation);
        if self.details.parent.is_some() && !hello.knows_patches() {
            // The code of an unfinished upgrade, after which the caller saves the whole state.
            return Err(Error { code: Code::Conflict, ..too_old(&hello) }.into());
        }
        if self.details.pin && !hello.has_json_service() {
            return Err(too_old(&hello).into());
        }
        if !is_carried && self.memory.as_ref().is_none_or(|memory| memory.spool_file.is_none()) {
            let way = self.route.choose(client, &session, &hello).await?;
            if self.claims && self.missing.is_none() && hello.role == Role::Executor {
                Box::pin(self.claim(client, &session, &hello, retry)).await?;
            }
            let may_carry = self.inline.is_some() && hello.knows_patches();
            match way {
                Way::Spool(_) if may_carry => is_carried = true,
                // Among several endpoints, only an upload finds the owner.
                Way::Upload if may_carry && client.endpoints().len() == 1 => is_carried = true,
                Way::Spool(spool) => {
                    self.spool(spool, &hello, retry).await.map_err(|fault| self.undelivered(fault.into()))?
                }
                Way::Upload => {
                    self.upload(client, &session, &hello, retry).await.map_err(|end| self.undelivered(end))?
                }
            }
        }
        self.request.wait = client.wait_in_all();
        self.details.is_private =
            self.given.as_ref().is_none_or(|given| given.is_private) && self.linked().filter(|_| self.take).is_none();
        self.spooled.iter_mut().for_each(Spooled::hand_over);
        // Do not capture `self`: its stream is not `Sync`, and callers spawn this future.
        let (observer, request) = (self.observer.clone(), self.request.clone());
        let observe = move |done, total| {
            if let Some(observer) = &observer {
                observer(Step { phase: Phase::Sending, done, total });
            }
        };
        let inline = self.inline.clone().filter(|_| is_carried);
        let save = Save { save: request, process: Some(hello.process), inline, details: self.details.clone() };
        let saved = follow(client, &session, retry, observe, &save).await;
        if saved.as_ref().is_err_and(AttemptEnd::is_retryable) && self.request.epoch.is_none() && !self.claims {
            self.route.return_to_earlier_node(client, &session);
        }
        let saved = saved?;
        if is_carried {
            session.continue_series(hello);
        }
        Ok(saved)
    }

    async fn claim(
        &mut self,
        client: &Client,
        session: &Session,
        hello: &Hello,
        retry: &Retry,
    ) -> Result<(), Failure> {
        let claimed = claim_for(client, session, &hello.node, &self.request, retry).await;
        self.unclaimed = claimed.inspect_err(|_| client.leave(session))?;
        if let Some(conflict) = self.unclaimed.clone() {
            // An earlier attempt may have committed the save.
            self.only_ask(conflict.into());
        }
        Ok(())
    }

    async fn spool(&mut self, spool: Spool, hello: &Hello, retry: &mut Retry) -> Result<(), Fault> {
        let (begun, first) = (Instant::now(), self.spooled.is_empty());
        self.put(spool, hello).await?;
        if first && !self.spooled.is_empty() {
            // Spooling a large file takes time and counts as progress.
            retry.progress();
        } else {
            // Spooling or syncing it again is not progress, but does not count against the time-out either.
            retry.extend(begun.elapsed());
        }
        Ok(())
    }

    /// Ensures that the session's node has the content, unless it could not commit it.
    async fn upload(
        &mut self,
        client: &Client,
        session: &Session,
        hello: &Hello,
        retry: &mut Retry,
    ) -> Result<(), AttemptEnd> {
        if self.missing.is_some() {
            return Ok(());
        }
        self.details.is_uploaded = true;
        if let Some(uploaded) = self.uploaded.iter().find(|uploaded| uploaded.is_at(hello.process)) {
            self.request.file = uploaded.ticket.clone();
            return Ok(());
        }
        if let Some(supply) = self.supply.take() {
            let stopped = StopOnDrop::default();
            let mut report = self.spooling(&stopped, 0);
            let (file, warnings) = blocking(move || supply.buffer(&mut report)).await??;
            (self.file, self.warnings) = (Some(Arc::new(file)), warnings);
            retry.progress();
        }
        let source = self.content().ok_or_else(|| FileFault::other("there is no file to save"))?;
        if let Some(file) = self.file.as_ref().filter(|_| self.take) {
            file.check_movable()?;
        }
        self.copied = true;
        let (endpoint, observer) = (&*session.endpoint, self.observer.clone());
        let uploading = Uploading { client, endpoint, process: hello.process, source, observer };
        let uploaded = uploading.run(&self.request, retry).await;
        if uploaded.as_ref().is_err_and(AttemptEnd::is_retryable) {
            client.leave(session);
        }
        let declined = match uploaded? {
            Ok(uploaded) => {
                self.request.file = uploaded.ticket.clone();
                self.uploaded.push(uploaded);
                return Ok(());
            }
            Err(declined) => declined,
        };
        let error = explain(declined, hello, &self.request);
        // With an epoch, the first round through the endpoints is the usual search for the owner.
        let is_waiting = self.request.epoch.is_none() || self.route.has_declined(session);
        if declined == Admission::Elsewhere
            && self.route.move_on(client, session, hello.role, self.request.epoch.is_some())
        {
            let error = Error { retryable: true, ..error };
            if is_waiting && hello.role == Role::Executor {
                client.notify(Contact::Failed(&error));
            }
            return Err(Failure::unreached(error).into());
        }
        // The node refuses the save in its usual words, unless an earlier attempt has committed it.
        self.only_ask(error.into());
        Ok(())
    }

    /// Ensures that the content is in this node's spool.
    async fn put(&mut self, spool: Spool, hello: &Hello) -> Result<(), Fault> {
        if self.missing.is_some() {
            // Without a file, the node can only return an earlier result.
            return Ok(());
        }
        if let Some(memory) = self.memory.as_ref().filter(|_| self.file.is_none()) {
            self.supply = Some(StreamSource::Stream(Box::new(io::Cursor::new(Arc::clone(&memory.bytes)))));
        }
        let again = !self.handed.is_empty();
        // A restarted node reads the file again, and the disk may have lost unsynced data in the meantime.
        let stale =
            self.handed.insert(spool.incarnation(), hello.process).is_some_and(|known| known != hello.process);
        if let Some(supply) = self.supply.take() {
            return self.fill(spool, hello, supply).await;
        }
        if let Some(file) = self.linked().filter(|_| again) {
            // If the disk lost data during one node's sync, the next node would see no error. Sync here to detect the
            // loss.
            blocking(move || file.sync()).await??;
        }
        let mut known = self.spooled.iter().rev().chain(&self.given).filter(|_| !stale || !self.copied);
        if let Some(here) = known.find(|spooled| spooled.incarnation() == spool.incarnation()) {
            self.request.file = here.reference_for(hello);
            return Ok(());
        }
        let file = self.file.clone().ok_or_else(|| FileFault::other("there is no file to save"))?;
        // A file that was moved into another spool stays there and is copied from there.
        let take = self.take && self.spooled.is_empty();
        let stopped = StopOnDrop::default();
        let mut report = self.spooling(&stopped, file.size());
        let (spooled, copied) = blocking(move || {
            if take && let Some(taken) = spool.take(&file)? {
                return Ok::<_, Fault>((taken, false));
            }
            Ok((spool.copy(&file, &mut report)?, true))
        })
        .await??;
        self.copied = copied;
        self.request.file = spooled.reference_for(hello);
        self.spooled.push(spooled);
        Ok(())
    }

    /// Returns the source file if a node may have hard-linked it.
    fn linked(&self) -> Option<Arc<SourceFile>> {
        let mut spooled = self.spooled.iter().chain(&self.given);
        self.file.clone().filter(|file| spooled.any(|spooled| file.is_named(spooled.path())))
    }

    /// Writes a read-once source into a spool. Other spools get a copy of that file.
    async fn fill(&mut self, spool: Spool, hello: &Hello, supply: StreamSource) -> Result<(), Fault> {
        // Keep the handle in this future, so that dropping it removes the file even while a read is blocked.
        let (file, spooled) = blocking(move || spool.writer()).await??.into_parts();
        let path = spooled.path().to_owned();
        let stopped = StopOnDrop::default();
        let mut report = self.spooling(&stopped, 0);
        let filled = blocking(move || {
            let warnings = supply.write_to(&file, &path, &mut report)?;
            SourceFile::open_no_follow(&path).map(|file| (Some(Arc::new(file)), warnings))
        });
        (self.file, self.warnings) = filled.await??;
        self.request.file = spooled.reference_for(hello);
        self.spooled.push(spooled);
        Ok(())
    }

    /// Returns the progress callback for spooling. It notifies the observer, and aborts the work once the save is
    /// cancelled.
    fn spooling(&self, stopped: &StopOnDrop, total: u64) -> impl FnMut(u64) -> io::Result<()> + Send + 'static {
        let (observer, stop) = (self.observer.clone(), Arc::clone(&stopped.0));
        move |done| {
            if let Some(observer) = &observer {
                observer(Step { phase: Phase::Spooling, done, total });
            }
            if stop.load(Ordering::Relaxed) { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
        }
    }
}

/// Opens a file to save. Also returns its attributes, and a warning about those that are left out.
fn open_file(path: &Path) -> Result<(SourceFile, Attributes, Vec<String>), Fault> {
    let file = SourceFile::open(path)?;
    torn::check(path)?;
    check_size(path.display(), file.size())?;
    let mut warnings = Vec::new();
    let attributes = describe_file(file.file(), path, &mut warnings)?;
    Ok((file, attributes, warnings))
}

/// Returns whether `path` exists, even if it cannot be opened.
fn is_there(path: &Path) -> bool {
    !std::fs::symlink_metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use cairn_store::disk::SPOOL_MARK;

    use super::*;

    #[tokio::test]
    async fn a_spooled_tar_stream_is_saved_as_a_tree() {
        let (dir, incarnation) = (tempfile::tempdir().unwrap(), Incarnation(Uuid::now_v7()));
        fs::write(dir.path().join(SPOOL_MARK), incarnation.to_string()).unwrap();
        let spool = Spool::recognise(dir.path(), incarnation).unwrap().unwrap();
        for (spooled, kind) in
            [(spool.writer().unwrap().commit(), Kind::File), (spool.writer().unwrap().commit_tree(), Kind::Tree)]
        {
            let options = SaveOptions::new("jobs/one".parse().unwrap(), Source::Spooled(spooled));
            assert_eq!(SaveJob::open(options).await.unwrap().request.kind, kind);
        }
    }
}
