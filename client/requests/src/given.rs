//! Makes given files the newest version of a name.
//!
//! ```text
//! inspect ──► save under the staging name ──► roll back to GIVEN_FILES ──► the commit removes the staging name
//! ```
//!
//! The application runs on during the upload, and the rest is an ordinary rollback, which an agent of any release executes.

use std::path::Path;

use cairn_client_files::blocking::blocking;
use cairn_client_files::given::Given;
use cairn_client_protocol::api::{Code, Error, SegmentDetail};
use cairn_client_protocol::fault::Fault;
use cairn_store::archive::Policy;
use cairn_store::level::Level;
use cairn_store::name::Name;
use cairn_store::segment::{Kind, Version};
use cairn_store::steering::{GIVEN_FILES, GIVEN_TO, staging_name};

use crate::connection::Client;
use crate::orders::Executed;
use crate::progress::Observer;
use crate::save::{SaveOptions, Source};

/// Checks the files at `path`, without a request.
pub async fn inspect(path: &Path) -> Result<Given, Fault> {
    let path = path.to_owned();
    blocking(move || Given::inspect(&path)).await?
}

impl Client {
    /// Commits the given files as the newest version, through the agent if the name has a lease. Also returns the
    /// warnings about them.
    pub async fn roll_back_to_files(
        &self,
        name: &Name,
        given: Given,
        observer: Option<Observer>,
    ) -> Result<(Executed, Vec<String>), Fault> {
        let shown = self.show(name).await?;
        if self.level_below(Level::GIVEN_FILES).await.is_some() {
            let message = format!("--files needs a finished upgrade to {}", Level::GIVEN_FILES.release());
            return Err(Error::new(Code::Conflict, message).hint("see `cairn cluster upgrade`").into());
        }
        check_kind(&shown, &given)?;
        let staging = staging_name(name).ok_or_else(|| {
            Fault::invalid(
                format!("the name {name} is too long for --files"),
                "stop its agents, and use `cairn save`",
            )
        })?;
        if self.show(&staging).await.is_ok() {
            let message = format!("{staging} exists: another rollback to files is running, or was interrupted");
            let hint = format!("wait for it, or remove its files with `cairn rm {staging}`");
            return Err(Error::new(Code::Conflict, message).hint(hint).into());
        }
        let source = match given.kind {
            Kind::File => Source::File { path: given.path.clone(), take: false },
            Kind::Tree => Source::Tree(given.path.clone()),
        };
        let options = SaveOptions::new(staging.clone(), source);
        let options = SaveOptions {
            replicas: shown.replicas_wanted.unwrap_or(options.replicas),
            may_degrade: true,
            if_version: Some(Version::NONE),
            archive: Some(Policy::Never),
            labels: [(GIVEN_TO.into(), shown.segment.to_string())].into(),
            observer,
            ..options
        };
        let warnings = self.save_version(options).await?.warnings;
        let executed = async {
            blocking(move || given.check_unchanged()).await??;
            Ok::<_, Fault>(self.roll_back(name, GIVEN_FILES).await?)
        };
        let executed = executed.await;
        if executed.is_err()
            && let Err(error) = self.remove(self.new_request(), &staging, None).await
            && error.code != Code::NotFound
        {
            tracing::warn!("cannot remove the copy of the given files: {error}; run `cairn rm {staging}`");
        }
        Ok((executed?, warnings))
    }
}

/// An agent registers a name as a file if its state does not exist yet, so only a version proves that kind.
fn check_kind(SegmentDetail { summary, .. }: &SegmentDetail, given: &Given) -> Result<(), Fault> {
    if given.kind == summary.kind || given.kind == Kind::Tree && summary.head.is_none() {
        return Ok(());
    }
    let noun = |kind| if kind == Kind::Tree { "directory" } else { "file" };
    let (path, wanted) = (given.path.display(), noun(summary.kind));
    let message = format!("{path} is a {}, but {} holds a {wanted}", noun(given.kind), summary.name);
    Err(Fault::invalid(message, format!("give a {wanted}; nothing was changed")))
}
