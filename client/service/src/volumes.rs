//! Moves named volumes into the state.
//!
//! The volume `data` becomes the directory `volumes/data` of the state, and containers mount that through a new volume. The
//! engine then gives it the image's files and owner, which it does not for a plain bind. The original volume stays as it is.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use cairn_client_files::{sibling, sync_folder_of, tree};
use cairn_client_guard::slice::Slice;
use cairn_client_protocol::fault::Fault;
use cairn_client_terminal::report::Report;
use serde::Deserialize;

use crate::engine::{Engine, Mount, read_json};
use crate::tool::Tool;

/// The state and the slice of an application.
#[derive(Clone, Debug)]
pub(crate) struct Site {
    /// An absolute path.
    pub(crate) state: PathBuf,
    pub(crate) slice: Slice,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Volume {
    driver: String,
    mountpoint: PathBuf,
    options: Option<BTreeMap<String, String>>,
}

/// Returns whether the source of a mount is the name of a volume, and not a path.
pub(crate) fn is_volume_name(source: &str) -> bool {
    source.starts_with(|first: char| first.is_ascii_alphanumeric()) && !source.contains('/')
}

/// Resolves the links in a path that may not exist yet.
pub(crate) fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
    let resolve = |base: &Path| Some(base.canonicalize().ok()?.join(path.strip_prefix(base).ok()?));
    path.ancestors().find_map(resolve).map_or_else(|| path.clone(), |real| real.components().collect())
}

impl Site {
    /// Returns whether named volumes move into the state, given the sources of all writable mounts. They do not if a
    /// container mounts the state itself, because they would appear among its files.
    pub(crate) fn takes_volumes<'a>(&self, sources: impl IntoIterator<Item = &'a str>) -> bool {
        let state = resolved(&self.state);
        !sources.into_iter().any(|source| !is_volume_name(source) && state.starts_with(resolved(source.as_ref())))
    }

    /// Returns the name of the volume that replaces the one with this key.
    pub(crate) fn volume(&self, key: &str) -> String {
        format!("{}_{key}", self.slice.id)
    }

    pub(crate) fn folder(&self, key: &str) -> PathBuf {
        self.state.join("volumes").join(key)
    }

    /// Returns the directory of the host that a container writes to through this mount.
    pub(crate) fn source_of(&self, mount: &Mount) -> PathBuf {
        resolved(
            &mount.name.strip_prefix(&self.volume("")).map_or_else(|| mount.source.clone(), |key| self.folder(key)),
        )
    }

    /// Gives the state a directory for the volume, with the files of the `original`, unless it has one.
    pub(crate) async fn take_over(&self, engine: &Engine, key: &str, original: &str) -> Result<(), Report> {
        let folder = self.folder(key);
        let failed = || Report::io(format!("cannot create {}", folder.display()));
        if folder.try_exists().map_err(failed())? {
            return Ok(());
        }
        let Some(source) = files_of(engine, original).await? else {
            return fs::create_dir_all(&folder).map_err(failed());
        };
        let users = engine.inspect(engine.ids(Some(format!("volume={original}"))).await?).await?;
        if let Some(user) = users.iter().find(|user| user.state.running) {
            let message = format!("cannot copy the volume {original}, because the container {} uses it", user.name());
            return Err(Report::invalid(message, "stop that container"));
        }
        let draft = sibling(&folder, ".", ".new");
        // An interrupted copy may have left it.
        let _ = tree::remove(&draft);
        fs::create_dir_all(&draft).map_err(failed())?;
        Tool::new("cp").with(["-aT"]).with([&source, &draft]).slow().run().await?;
        File::open(&draft).and_then(|root| tree::sync::sync_tree(&draft, &root)).map_err(failed())?;
        fs::rename(&draft, &folder).map_err(failed())?;
        Ok(sync_folder_of(&folder).map_err(Fault::from)?)
    }

    /// Creates the volume through which containers mount that directory, unless it exists.
    pub(crate) async fn create_volume(&self, engine: &Engine, key: &str) -> Result<(), Report> {
        let name = self.volume(key);
        if exists(engine, &name).await? {
            return Ok(());
        }
        let device = format!("--opt=device={}", self.folder(key).display());
        engine.0.with(["volume", "create", "--opt=type=none", "--opt=o=bind", &device, &name]).run().await
    }
}

async fn exists(engine: &Engine, volume: &str) -> Result<bool, Report> {
    Ok(engine.0.with(["volume", "ls", "--quiet"]).read().await?.lines().any(|name| name == volume))
}

/// Returns the directory of the host that has a volume's files, if that is known.
pub(crate) async fn location_of(engine: &Engine, name: &str) -> Option<PathBuf> {
    let [volume]: [Volume; 1] = read_json(engine.0.with(["volume", "inspect", name])).await.ok()?;
    let options = volume.options.unwrap_or_default();
    let is_bound = options.get("o").is_some_and(|flags| flags.contains("bind"));
    Some(resolved(options.get("device").filter(|_| is_bound).map_or(volume.mountpoint.as_path(), Path::new)))
}

/// Returns the directory of a volume, or `None` if the engine has no such volume.
pub(crate) async fn files_of(engine: &Engine, name: &str) -> Result<Option<PathBuf>, Report> {
    if !exists(engine, name).await? {
        return Ok(None);
    }
    let [volume]: [Volume; 1] = read_json(engine.0.with(["volume", "inspect", name])).await?;
    if volume.driver != "local" || volume.options.is_some_and(|options| !options.is_empty()) {
        let message = format!("the volume {name} has a driver or options of its own, and cannot move into the state");
        return Err(Report::invalid(
            message,
            "mount it read-only, or mount the directory of --state into the container",
        ));
    }
    Ok(Some(volume.mountpoint))
}

#[cfg(test)]
impl Site {
    pub(crate) fn example() -> Self {
        let tenant = cairn_client_guard::slice::Tenant::Containers;
        Self { state: "/example/db".into(), slice: Slice { id: "cairn_db".into(), tenant } }
    }
}
