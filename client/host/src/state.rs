//! The state path and the mark next to it.

mod fingerprint;
mod place;
pub(crate) mod rewrite;
mod selected;

use std::fs::{self, Metadata, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::ops::ControlFlow;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use cairn_client_agent::machine::{Mark, Print};
use cairn_client_cut::Source;
use cairn_client_files::replaced::{Replaced, sync_folder_of};
use cairn_client_files::source::SourceFile;
use cairn_client_files::sqlite::{self, is_database};
use cairn_client_files::synced::MARK_SUFFIX;
use cairn_client_files::tree::sync::sync_tree;
use cairn_client_files::tree::{self, Selection, pack_with, walk_selected};
use cairn_client_files::{annex, sibling};
use cairn_client_mount as mount;
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_terminal::destination::around_working_dir;
use cairn_client_terminal::report::Report;
use cairn_store::digest::Digest;
use cairn_store::disk::{open_regular, read_text};
use cairn_store::name::Name;
use cairn_store::segment::Kind;

use super::anchor::Anchor;
pub(crate) use place::LOCK_SUFFIX;

/// The fingerprint of a state that cannot be read. Its save will report the error.
pub(crate) const UNREADABLE: Print = Print { file: 0, content: 0, sure: false };

/// The state path.
#[derive(Clone, Debug)]
pub struct StatePath {
    path: PathBuf,
    /// Whether the path was given with a trailing slash.
    is_folder: bool,
    /// The entries of a directory that belong to the state.
    selection: Selection,
    anchor: Anchor,
}

impl StatePath {
    /// Returns the absolute path that [`StatePath::open`] uses.
    pub fn absolute(given: &Path) -> io::Result<PathBuf> {
        std::path::absolute(around_working_dir(given).as_deref().unwrap_or(given))
    }

    /// Checks that the parent directory exists and that the path can be saved and replaced. A path with a trailing
    /// slash is a directory, and is created if it is missing.
    pub fn open(given: &Path) -> Result<Self, Report> {
        let failed = |doing: &str, path: &Path, error: &io::Error, hint: &str| {
            Report::from(Fault::from(FileFault::new(doing, path, error).hint(hint)))
        };
        let path = Self::absolute(given)
            .map_err(|error| failed("use", given, &error, "specify the path of a file or directory"))?;
        // Strip a trailing slash: it would make lookups follow a symlink, and sibling names are derived from the
        // path.
        let path: PathBuf = path.components().collect();
        if path.file_name().is_none() {
            return Err(Report::invalid(format!("{} cannot be replaced", path.display()), "choose a path inside it"));
        }
        let folder = path.parent().unwrap_or(Path::new("/"));
        match fs::metadata(folder) {
            Ok(there) if there.is_dir() => {}
            Ok(_) => {
                return Err(Report::invalid(
                    format!("{} is not a directory", folder.display()),
                    "choose another path",
                ));
            }
            Err(error) => {
                return Err(failed("use", folder, &error, "create the directory first, or choose another path"));
            }
        }
        if mount::clear_stale(&path).map_err(Fault::from)? {
            tracing::warn!("removed the stale mount that a killed agent left at {}", path.display());
        }
        // A directory with an annex cannot be missing, so being empty stands for that.
        let is_folder = place::prepare(&path)? || given.as_os_str().as_bytes().ends_with(b"/");
        match fs::symlink_metadata(&path) {
            Ok(there) if there.is_file() && is_folder => {
                let message = format!("{} is a file, but the trailing slash means a directory", path.display());
                return Err(Report::invalid(message, "omit the trailing slash, or choose another path"));
            }
            Ok(there) if there.is_file() || there.is_dir() => tree::check_unmounted(&path).map_err(|error| {
                let hint = "choose a path inside it or next to it, so that a newer version can replace the state";
                failed("use", &path, &error, hint)
            })?,
            Ok(_) => {
                let message = format!("{} is neither a file nor a directory", path.display());
                return Err(Report::invalid(message, "choose another path: symlinks and devices are never replaced"));
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                if is_folder {
                    fs::create_dir(&path)
                        .map_err(|error| failed("create", &path, &error, "create it, or choose another path"))?;
                }
            }
            Err(error) => return Err(failed("use", &path, &error, "choose another path")),
        }
        Ok(Self::new(path, is_folder))
    }

    fn new(path: PathBuf, is_folder: bool) -> Self {
        Self { path, is_folder, selection: Selection::default(), anchor: Anchor::default() }
    }

    /// Creates the missing directory, if the path was given with a trailing slash.
    pub(crate) fn create_folder(&self) -> Result<(), FileFault> {
        let created = if self.is_folder && self.kind().is_none() { fs::create_dir(&self.path) } else { Ok(()) };
        created.map_err(|error| FileFault::new("create", &self.path, &error))
    }

    /// Limits the state to the selected entries, if it is a directory.
    pub fn selecting(self, selection: Selection) -> Self {
        Self { selection, ..self }
    }

    pub(crate) fn selection(&self) -> &Selection {
        &self.selection
    }

    /// Returns whether there is no state yet: the path does not exist, or is an empty directory given with a trailing
    /// slash.
    pub(crate) fn is_blank(&self) -> bool {
        self.kind().is_none() || self.is_folder && annex::is_empty(&self.path)
    }

    /// Returns the absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Records the directory in which the path must stay.
    pub(crate) fn set_anchor(&self) {
        self.anchor.set(&self.path);
    }

    /// Checks that the hidden siblings are still in that directory.
    pub(crate) fn check_folder(&self) -> Result<(), FileFault> {
        self.anchor.check_folder(&self.path)
    }

    /// Also checks that no mount but the agent's own is on the path itself.
    pub(crate) fn check_beside_mount(&self) -> Result<(), FileFault> {
        self.anchor.check_beside_mount(&self.path)
    }

    /// Also checks that nothing is mounted on the path itself.
    pub(crate) fn check_uncovered(&self) -> Result<(), FileFault> {
        self.anchor.check(&self.path)
    }

    /// Returns a number that changes when the directory is replaced, or `None` if the state is no directory.
    pub(crate) fn directory_id(&self) -> Option<u64> {
        fingerprint::directory_id(&self.path)
    }

    /// Checks that the state can be saved. The command may have replaced it with a symlink.
    pub(crate) fn check(&self) -> Result<(), FileFault> {
        self.check_uncovered()?;
        match fs::symlink_metadata(&self.path) {
            Ok(there) if !there.is_file() && !there.is_dir() => {
                let message = format!("{} is neither a file nor a directory", self.path.display());
                Err(FileFault::other(message).hint("rename the state into place: symlinks are not followed"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the kind of the state, or `None` if it does not exist.
    pub fn kind(&self) -> Option<Kind> {
        let there = fs::symlink_metadata(&self.path).ok()?;
        Some(if there.is_dir() { Kind::Tree } else { Kind::File })
    }

    /// Returns the files of the state, or `None` if it does not exist.
    pub(crate) fn source(&self) -> Option<Source> {
        Some(Source { path: self.path.clone(), kind: self.kind()?, selection: self.selection.clone() })
    }

    /// Returns whether the directory has entries that are left out of its versions.
    fn has_excluded(&self) -> bool {
        let count = |selection: &Selection| {
            let mut entries = 0_usize;
            let walked = walk_selected(&self.path, selection, &mut |_| {
                entries += 1;
                ControlFlow::Continue(())
            });
            walked.ok().map(|()| entries)
        };
        let excluding = self.selection.without_links();
        !excluding.is_default() && count(&excluding).is_none_or(|saved| Some(saved) != count(&Selection::default()))
    }

    /// Returns the size in bytes if the state is a file. Returns `None` if it does not exist, or is a directory,
    /// whose tar stream has a different size.
    pub(crate) fn size(&self) -> Option<u64> {
        fs::symlink_metadata(&self.path).ok().filter(Metadata::is_file).map(|there| there.len())
    }

    /// Returns whether the state is a database with changes beside its file, which the file's digest does not cover.
    pub(crate) fn has_log(&self) -> bool {
        sidecars(&self.path).iter().any(|log| fs::metadata(log).is_ok_and(|there| there.len() > 0))
    }

    /// Lets a version replace the saved last state of a command without leaving a copy of it. A directory with excluded
    /// entries is still kept, because no version has them.
    pub(crate) fn give_up_saved(&self, replaced: &Replaced) -> Result<(), FileFault> {
        if self.kind() == Some(Kind::Tree) {
            if !self.has_excluded() {
                replaced.set_saved(&self.path);
            }
        } else if !sidecars(&self.path).is_empty() {
            // A load would move the side files of a database aside. The database goes first: it is useless without them.
            let files = sqlite::sidecars(&self.path).into_iter().filter(|file| file.exists()).collect::<Vec<_>>();
            for file in files.first().map(|_| &self.path).into_iter().chain(&files) {
                fs::remove_file(file).map_err(|error| FileFault::new("remove", file, &error))?;
            }
        }
        Ok(())
    }

    /// Returns whether the state is a loaded directory that has not changed since.
    pub async fn is_as_loaded(&self) -> bool {
        let Self { path, selection, .. } = self.clone();
        tokio::task::spawn_blocking(move || tree::is_as_loaded(&path, &selection)).await.unwrap_or(false)
    }

    /// Computes the state's fingerprint on a blocking thread. Returns `None` if the state does not exist.
    pub async fn look(&self) -> Option<Print> {
        let state = self.clone();
        tokio::task::spawn_blocking(move || state.print(&mut |_, _| {})).await.unwrap_or(Some(UNREADABLE))
    }

    /// Works like [`StatePath::look`], and blocks. Unless the state has a selection, passes each regular file inside it to
    /// `on_file`, with its relative path.
    pub(crate) fn print(&self, on_file: &mut dyn FnMut(&[u8], &Metadata)) -> Option<Print> {
        match fingerprint::print(&self.path, &self.selection, on_file) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            found => Some(found.unwrap_or(UNREADABLE)),
        }
    }

    /// Makes the state durable at the path. `failed` receives an error of its files, even if the future was dropped.
    pub(crate) async fn sync(
        &self,
        failed: impl FnOnce(io::Error) -> FileFault + Send + 'static,
    ) -> Result<(), FileFault> {
        let (path, selection) = (self.path.clone(), self.selection.clone());
        let content = move || {
            let followed = if path.is_dir() { selected::followed(&path, &selection)? } else { Vec::new() };
            followed.iter().chain([&path]).try_for_each(|path| sync_content(path))
        };
        let path = self.path.clone();
        let synced = tokio::task::spawn_blocking(move || {
            content().map_err(failed)?;
            // Sync the directory entry too, in case the state was renamed into place.
            sync_folder_of(&path)
        });
        synced.await.unwrap_or_else(|error| Err(FileFault::other(error.to_string())))
    }

    /// Returns the digest of the file, or of the directory's tar stream. Reads the whole state on blocking threads.
    pub(crate) async fn digest(&self) -> Option<Digest> {
        let here = self.clone();
        tokio::task::spawn_blocking(move || here.read_digest()).await.ok()?
    }

    fn read_digest(&self) -> Option<Digest> {
        self.source()?.check_size().ok()?;
        let mut hasher = blake3::Hasher::new();
        match self.kind()? {
            Kind::File => drop(hasher.update_reader(open_regular(&self.path).ok()?).ok()?),
            Kind::Tree => {
                let (stream, target) = io::pipe().ok()?;
                let target = fs::File::from(OwnedFd::from(target));
                let whole = std::thread::scope(|scope| {
                    let packer = scope.spawn(|| {
                        let target = target;
                        let Self { path, selection, .. } = self;
                        pack_with(path, selection, &target, path, &mut |_| Ok(()), &mut |_, _| Ok(None)).is_ok()
                    });
                    let read = hasher.update_reader(stream).is_ok();
                    packer.join().unwrap_or(false) && read
                });
                whole.then_some(())?;
            }
        }
        Some(Digest(hasher.finalize().into()))
    }

    /// Returns the path of a hidden sibling: a dot, the state's file name, and `end`.
    pub fn hidden(&self, end: &str) -> PathBuf {
        sibling(&self.path, ".", end)
    }

    fn mark_path(&self) -> PathBuf {
        self.hidden(MARK_SUFFIX)
    }

    /// Reads the marker. Returns `None` if it is missing or damaged.
    pub fn read_mark(&self) -> Option<Mark> {
        read_mark_of(&self.path)
    }

    /// Returns whether there is a mark that cannot be read.
    pub(crate) fn has_unreadable_mark(&self) -> bool {
        self.mark_path().symlink_metadata().is_ok() && self.read_mark().is_none()
    }

    /// Returns the name that the state belongs to, if it is not `name`.
    pub(crate) fn other_name(&self, name: &Name) -> Option<Name> {
        self.read_mark().map(|mark| mark.name).filter(|other| other != name)
    }

    /// Assigns the path to `name` by removing another name's marker. The caller must hold the path's lock, because
    /// the marker could otherwise belong to a running agent.
    pub(crate) fn give_to(&self, name: &Name) -> Result<(), FileFault> {
        let path = self.mark_path();
        match self.other_name(name) {
            Some(_) => fs::remove_file(&path).map_err(|error| FileFault::new("remove", &path, &error)),
            None => Ok(()),
        }
    }

    /// Writes the marker durably.
    pub(crate) fn write_mark(&self, mark: &Mark) -> Result<(), FileFault> {
        self.write_beside(MARK_SUFFIX, mark)
    }

    /// Durably replaces a hidden sibling with a line of JSON.
    pub(crate) fn write_beside(&self, end: &str, value: &impl serde::Serialize) -> Result<(), FileFault> {
        self.check_folder()?;
        let (path, draft) = (self.hidden(end), self.hidden(&format!("{end}-new")));
        let failed = |error: &io::Error| FileFault::new("write", &path, error);
        let text = serde_json::to_string(value).map_err(|error| failed(&error.into()))?;
        // Remove and recreate the file, so that a symlink placed there by another process is not followed.
        let _ = fs::remove_file(&draft);
        let mut file =
            OpenOptions::new().write(true).create_new(true).open(&draft).map_err(|error| failed(&error))?;
        let written =
            writeln!(file, "{text}").and_then(|()| file.sync_all()).and_then(|()| fs::rename(&draft, &path));
        written.map_err(|error| {
            let _ = fs::remove_file(&draft);
            failed(&error)
        })?;
        sync_folder_of(&path)
    }
}

/// Reads the marker of the state at `path`, without accessing that path.
pub fn read_mark_of(path: &Path) -> Option<Mark> {
    serde_json::from_str(&read_text(&sibling(path, ".", MARK_SUFFIX)).ok()?).ok()
}

/// Lets the next agent make the files at `path` the first version, wherever they are left from. No agent may be running.
/// Returns whether they have had a version.
pub fn accept_as_first(path: &Path) -> Result<bool, FileFault> {
    let Some(mut mark) = read_mark_of(path) else { return Ok(false) };
    let has_had_version = mark.ancestry.as_mut().is_some_and(|ancestry| ancestry.forget_base());
    if has_had_version {
        StatePath::new(path.into(), false).write_mark(&mark)?;
    }
    Ok(has_had_version)
}

/// Makes a file or a directory tree durable.
fn sync_content(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;
    if file.metadata()?.is_dir() {
        return sync_tree(path, &file);
    }
    file.sync_all()?;
    // A log that no longer exists has been merged into the database.
    sidecars(path).iter().filter_map(|path| open_regular(path).ok()).try_for_each(|file| file.sync_all())
}

/// Returns the paths of the rollback journal and the write-ahead log if `path` is an SQLite database, and nothing
/// otherwise. A change to the database may affect only these files.
pub(crate) fn sidecars(path: &Path) -> Vec<PathBuf> {
    let source = SourceFile::open_no_follow(path).ok().filter(|source| is_database(path, source.file()));
    let [journal, log, _index] = sqlite::sidecars(path);
    source.map(|_| vec![journal, log]).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use cairn_client_agent::machine::Held;
    use cairn_store::segment::Epoch;

    use super::*;

    #[tokio::test]
    async fn every_change_to_a_file_changes_the_fingerprint() {
        let dir = tempfile::tempdir().unwrap();
        let state = StatePath::open(&dir.path().join("state")).unwrap();
        assert_eq!((state.kind(), state.look().await), (None, None));
        fs::write(state.path(), "one").unwrap();
        let one = state.look().await.unwrap();
        assert_eq!(state.digest().await, Some(Digest(blake3::hash(b"one").into())));
        let young = Print { sure: false, ..one };
        assert!(!young.is_still(&young), "the file may have been rewritten within the same tick");
        let old = loop {
            // Wait until the last change is older than a tick.
            match state.look().await.unwrap() {
                print if print.sure => break print,
                _ => tokio::time::sleep(fingerprint::TICK).await,
            }
        };
        assert!(state.look().await.unwrap().is_still(&old));
        fs::write(state.path(), "two").unwrap();
        let two = state.look().await.unwrap();
        assert!(two.content != old.content && two.file == old.file);
        assert_eq!(state.digest().await, Some(Digest(blake3::hash(b"two").into())));
        fs::write(dir.path().join("new"), "three").unwrap();
        fs::rename(dir.path().join("new"), state.path()).unwrap();
        assert_ne!(state.look().await.unwrap().file, old.file, "the file was replaced");
    }

    #[tokio::test]
    async fn change_inside_a_directory_changes_the_fingerprint() {
        let dir = tempfile::tempdir().unwrap();
        let mut given = dir.path().join("tree").into_os_string();
        given.push("/");
        let state = StatePath::open(Path::new(&given)).unwrap();
        assert!(state.kind() == Some(Kind::Tree) && state.is_blank());
        fs::create_dir(state.path().join("a")).unwrap();
        fs::write(state.path().join("a/b"), "b").unwrap();
        let before = state.look().await.unwrap();
        assert!(!state.is_blank());
        fs::write(state.path().join("a/b"), "bc").unwrap();
        assert_ne!(state.look().await.unwrap().content, before.content);
    }

    #[test]
    fn marker_round_trips_and_a_damaged_one_reads_as_none() {
        let dir = tempfile::tempdir().unwrap();
        let state = StatePath::open(&dir.path().join("state")).unwrap();
        assert_eq!(state.read_mark(), None);
        let mark = Mark { claiming: true, ..Mark::new("app/state".parse().unwrap(), Epoch(7), Held::Running) };
        state.write_mark(&mark).unwrap();
        assert_eq!(state.read_mark(), Some(mark));
        fs::write(state.mark_path(), "{").unwrap();
        assert_eq!(state.read_mark(), None);
    }

    #[test]
    fn unusable_state_paths_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink("/dev/null", &link).unwrap();
        let (folder, to_folder) = (dir.path().join("folder"), dir.path().join("to-folder/"));
        fs::create_dir(&folder).unwrap();
        std::os::unix::fs::symlink(&folder, dir.path().join("to-folder")).unwrap();
        for (path, exit) in [
            (Path::new("/"), 2),
            (&link, 2),
            (&to_folder, 2),
            (Path::new("/dev/null"), 2),
            (&dir.path().join("no/x"), 1),
        ] {
            let refused = StatePath::open(path).unwrap_err();
            assert!(refused.exit == exit && refused.hint.is_some(), "{path:?}: {refused:?}");
        }
        fs::write(dir.path().join("file"), "a file").unwrap();
        let as_folder = dir.path().join("file/");
        assert!(StatePath::open(&as_folder).err().unwrap().message.contains("is a file"));
    }
}
