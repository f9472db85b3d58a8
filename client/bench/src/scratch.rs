//! The scratch directory of a benchmark.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_terminal::report::Report;
use rustix::fs::{Advice, fadvise};
use rustix::rand::{GetRandomFlags, getrandom};
use uuid::Uuid;

/// Attempts to remove the directory. An interrupted thread may still be creating files in it.
const REMOVALS_MAX: u32 = 20;
/// Delay between those attempts.
const REMOVAL_BACKOFF: Backoff = Backoff::constant(Duration::from_millis(100));
/// Size of one write of generated data, in bytes.
const WRITE_BYTES: usize = 1 << 20;

/// A private directory that is removed with its contents on drop.
pub(super) struct Ground {
    dir: PathBuf,
    stopped: Arc<AtomicBool>,
}

impl Ground {
    /// Creates a new scratch directory in `parent`.
    pub(super) fn make(parent: &Path) -> Result<Self, Report> {
        let dir = parent.join(format!("cairn-bench-{}", Uuid::now_v7().simple()));
        // Keep other users out: a peer that runs as root could otherwise be misled into writing their files.
        DirBuilder::new().mode(0o700).create(&dir).map_err(|error| {
            let fault = FileFault::new("create", &dir, &error);
            Report::from(Fault::from(fault.hint("choose another directory with --dir")))
        })?;
        Ok(Self { dir, stopped: Arc::default() })
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Creates a subdirectory.
    pub(super) fn folder(&self, name: &str) -> Result<PathBuf, Report> {
        let path = self.dir.join(name);
        fs::create_dir_all(&path).map_err(failed("create", &path))?;
        Ok(path)
    }

    /// Runs `work` on a blocking thread. It should call [`Cancellation::check`] often, so that it ends when the benchmark
    /// does.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Cancellation) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Report> {
        let (stop, dir) = (Cancellation(Arc::clone(&self.stopped)), self.dir.clone());
        let done = tokio::task::spawn_blocking(move || work(&stop)).await.map_err(io::Error::other);
        done.flatten().map_err(failed("measure in", &dir))
    }

    /// Creates a file of `size` pseudo-random bytes, and syncs it.
    pub(super) async fn random(&self, name: &str, size: u64) -> Result<PathBuf, Report> {
        let path = self.dir.join(name);
        let made = path.clone();
        self.blocking(move |stop| {
            let mut file = File::create_new(&made)?;
            let mut bytes = blake3::Hasher::new().update(Uuid::now_v7().as_bytes()).finalize_xof();
            let (mut buffer, mut left) = (vec![0; WRITE_BYTES], size);
            while left > 0 {
                stop.check()?;
                let now = buffer.len().min(usize::try_from(left).unwrap_or(usize::MAX));
                let part = buffer.get_mut(..now).unwrap_or_default();
                bytes.fill(part);
                file.write_all(part)?;
                left -= now as u64;
            }
            file.sync_all()
        })
        .await?;
        Ok(path)
    }

    /// Copies `file` into the scratch directory, and syncs the copy.
    pub(super) async fn copy(&self, file: &Path, name: &str) -> Result<PathBuf, Report> {
        let (from, to) = (file.to_owned(), self.dir.join(name));
        let made = to.clone();
        self.blocking(move |_| {
            fs::copy(&from, &made)?;
            File::open(&made)?.sync_all()
        })
        .await?;
        Ok(to)
    }

    /// Waits until all writes to this file system have reached the disk.
    pub(super) async fn settle(&self) -> Result<(), Report> {
        let dir = self.dir.clone();
        self.blocking(move |_| Ok(rustix::fs::syncfs(File::open(dir)?)?)).await
    }

    /// Syncs the file system and evicts `files` from the page cache, so that the next read comes from the disk.
    pub(super) async fn drop_caches(&self, files: Vec<PathBuf>) -> Result<(), Report> {
        self.settle().await?;
        self.blocking(move |_| {
            // A file may have been deleted in the meantime.
            for file in files.iter().filter_map(|file| File::open(file).ok()) {
                fadvise(&file, 0, None, Advice::DontNeed)?;
            }
            Ok(())
        })
        .await
    }
}

impl Drop for Ground {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
        let mut backoff = REMOVAL_BACKOFF;
        for _ in 0..REMOVALS_MAX {
            match fs::remove_dir_all(&self.dir) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => std::thread::sleep(backoff.next_delay()),
                _ => return,
            }
        }
        tracing::error!("cannot remove {}", self.dir.display());
    }
}

/// A cancellation flag for blocking work.
#[derive(Clone)]
pub(super) struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    pub(super) fn check(&self) -> io::Result<()> {
        if self.0.load(Ordering::Relaxed) { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
    }
}

/// Generates a secret of 64 hexadecimal digits.
pub(super) fn random_secret() -> Result<String, Report> {
    let mut drawn = [0; 32];
    let failed = |error| Report::internal(format!("cannot generate a secret: {error}"));
    getrandom(&mut drawn, GetRandomFlags::empty()).map_err(failed)?;
    Ok(blake3::hash(&drawn).to_hex().to_string())
}

/// Creates a file that only this user can read.
pub(super) fn write_private(file: &Path, text: &str) -> io::Result<()> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(file)?.write_all(text.as_bytes())
}

/// Returns a function that converts an IO error on `path` into a report.
pub(super) fn failed(doing: &str, path: &Path) -> impl FnOnce(io::Error) -> Report {
    move |error| Fault::from(FileFault::new(doing, path, &error)).into()
}
