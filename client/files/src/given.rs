//! Checks the files that an operator gives as the next state of an application.

use std::fs::{self, File};
use std::io::{self, Read};
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, SystemTime};

use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::segment::Kind;
use rustix::fs::FileType;

use crate::tree::{Fingerprint, Selection, walk_selected};
use crate::writers::{self, Writers};
use crate::{sqlite, torn};

/// Time without a change after which no process is taken to write the files. A writer may close them between two writes.
const QUIET: Duration = Duration::from_secs(1);
const STOP_WRITER: &str = "stop the process that writes there, or give a copy; nothing was changed";

/// A file or a directory that has data, and no writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Given {
    /// The path, without symbolic links.
    pub path: PathBuf,
    /// Whether it is a file or a directory.
    pub kind: Kind,
    stamp: Stamp,
    /// The last change of a file, in seconds since 1970.
    changed_at: i64,
}

/// A value that changes with the content.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Stamp {
    File { inode: u64, size: u64, changed: (i64, i64) },
    Tree(Fingerprint),
}

impl Given {
    /// Inspects `path`. Blocks.
    ///
    /// # Errors
    /// It is missing, unreadable, incomplete, empty, or open for writing.
    pub fn inspect(path: &Path) -> Result<Self, Fault> {
        let unreadable = |error: io::Error| FileFault::new("read", path, &error);
        let path = fs::canonicalize(path).map_err(unreadable)?;
        torn::check(&path)?;
        let there = fs::metadata(&path).map_err(unreadable)?;
        let (kind, stamp, Contents { has_data, changed_at }) = if there.is_dir() {
            (Kind::Tree, Stamp::Tree(Fingerprint::of(&path).map_err(unreadable)?), inspect_tree(&path)?)
        } else if there.is_file() {
            inspect_file(&path, &File::open(&path).map_err(unreadable)?)?;
            let changed = (there.ctime(), there.ctime_nsec());
            let contents = Contents { has_data: there.len() > 0, changed_at: there.ctime() };
            (Kind::File, Stamp::File { inode: there.ino(), size: there.len(), changed }, contents)
        } else {
            let message = format!("{} is neither a file nor a directory", path.display());
            return Err(Fault::invalid(message, "check the path"));
        };
        if !has_data {
            let message = format!("{} is empty, and would replace the state with nothing", path.display());
            return Err(Fault::invalid(message, "check the path, and that its disk is mounted"));
        }
        Ok(Self { path, kind, stamp, changed_at })
    }

    /// Checks that nothing has changed since the inspection. Blocks. First waits 1 s if a file changed in the last 2 s.
    pub fn check_unchanged(&self) -> Result<(), Fault> {
        // The time of the change was rounded down.
        let quiet_at = Duration::from_secs(u64::try_from(self.changed_at).unwrap_or(0) + 1) + QUIET;
        if SystemTime::UNIX_EPOCH.elapsed().is_ok_and(|now| now < quiet_at) {
            thread::sleep(QUIET);
        }
        match Self::inspect(&self.path)? == *self {
            true => Ok(()),
            false => {
                Err(Fault::invalid(format!("{} has changed while it was read", self.path.display()), STOP_WRITER))
            }
        }
    }
}

#[derive(Default)]
struct Contents {
    /// Whether a file has data.
    has_data: bool,
    changed_at: i64,
}

fn inspect_tree(root: &Path) -> Result<Contents, Fault> {
    let mut contents = Contents::default();
    let mut written = None;
    let walked = walk_selected(root, &Selection::default(), &mut |found| {
        if found.kind() == FileType::RegularFile {
            contents.has_data |= found.stat.st_size > 0;
            contents.changed_at = contents.changed_at.max(found.stat.st_ctime);
            // Packing reports a file that cannot be opened.
            if found.open().is_ok_and(|file| writers::of(file) == Writers::Present) {
                written = Some(root.join(found.relative()));
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    });
    walked.map_err(|unread| unread.into_fault(root))?;
    written.map_or(Ok(contents), |path| Err(being_written(&path)))
}

fn inspect_file(path: &Path, file: &File) -> Result<(), Fault> {
    if writers::of(file) == Writers::Present {
        return Err(being_written(path));
    }
    // A journal or a log that is not in use is empty, or begins with zeros.
    let is_in_use = |side: &PathBuf| {
        let mut first = [0];
        File::open(side).and_then(|mut file| file.read_exact(&mut first)).is_ok() && first != [0]
    };
    let [journal, log, _] = sqlite::sidecars(path);
    match [journal, log].into_iter().find(is_in_use).filter(|_| sqlite::has_header(file)) {
        Some(side) => Err(Fault::invalid(
            format!("{} is incomplete without {}", path.display(), side.display()),
            format!("merge them first: sqlite3 {} 'PRAGMA quick_check'", path.display()),
        )),
        None => Ok(()),
    }
}

fn being_written(path: &Path) -> Fault {
    Fault::invalid(format!("a process has {} open for writing", path.display()), STOP_WRITER)
}
