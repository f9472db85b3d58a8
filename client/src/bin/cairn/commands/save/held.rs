//! Saves a file of a running application, which may still hold it open or mapped.
//!
//! The file becomes the node's copy only if the kernel proves that no process can write to it. Otherwise it is copied.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, fchown};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use cairn_client_files::source::SourceFile;
use cairn_client_files::tree::{Accounts, describe_file_with};
use cairn_client_files::writers::{self, Writers};
use cairn_client_protocol::api::file::INLINE_BYTES_MAX;
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{InMemory, SaveOptions, SaveOutcome, Source};
use cairn_client_requests::spool::{Spool, Spooled};
use cairn_store::attributes::Attributes;
use cairn_store::segment::Kind;

use super::node::NodeCache;

/// Time for which the names of users and groups are cached.
const ACCOUNTS_AGE_MAX: Duration = Duration::from_secs(60);

thread_local! {
    /// That cache, and the time of its creation.
    static ACCOUNTS: RefCell<(Accounts, Instant)> = RefCell::new((Accounts::default(), Instant::now()));
}

/// Saves a file and leaves it in place. A *draft* is a file that its application removes after the save.
pub(super) async fn save(
    client: &Client,
    node: &NodeCache,
    mut options: SaveOptions<()>,
    path: PathBuf,
    is_draft: bool,
) -> Result<SaveOutcome, Fault> {
    // The ordinary save at the end reports every problem with the file.
    if let Ok(file) = SourceFile::open(&path) {
        let mut warnings = Vec::new();
        options.attributes = Some(describe(&file, &mut warnings)?);
        let with_warnings = |mut outcome: SaveOutcome| {
            outcome.warnings.extend(warnings);
            outcome
        };
        if let Some(memory) = read_small(&file) {
            return client.save_from_memory(options.with_source(memory).0).await.map(with_warnings);
        }
        if is_draft
            && is_unshared(&file)
            && let Some(spooled) = node.get(client).await?.spool.and_then(|spool| link(&file, &spool).ok())
        {
            return client.save_version(options.with_source(Source::Spooled(spooled)).0).await.map(with_warnings);
        }
    }
    client.save_version(options.with_source(Source::File { path, take: false }).0).await
}

/// Saves a file and removes it.
pub(super) async fn take(client: &Client, options: SaveOptions<()>, path: PathBuf) -> Result<SaveOutcome, Fault> {
    let held = SourceFile::open_no_follow(&path).ok().filter(|file| writers::of(file.file()) != Writers::Absent);
    let source = Source::File { path, take: held.is_none() };
    let mut outcome = client.save_version(options.with_source(source).0).await?;
    if let Some(file) = held
        && let Err(error) = remove_unchanged(&file)
    {
        outcome.warnings.push(format!("saved, but {}", FileFault::new("remove", file.path(), &error)));
    }
    Ok(outcome)
}

fn describe(file: &SourceFile, warnings: &mut Vec<String>) -> Result<Attributes, FileFault> {
    ACCOUNTS.with_borrow_mut(|(accounts, created)| {
        if created.elapsed() > ACCOUNTS_AGE_MAX {
            *accounts = Accounts::default();
            *created = Instant::now();
        }
        describe_file_with(accounts, file.file(), file.path(), warnings)
    })
}

/// Reads a file that can travel in its request.
fn read_small(file: &SourceFile) -> Option<InMemory> {
    let mut bytes = vec![0; usize::try_from(file.size()).ok().filter(|size| *size <= INLINE_BYTES_MAX)?];
    file.file().read_exact_at(&mut bytes, 0).ok()?;
    file.unchanged().ok()?.then(|| InMemory { kind: Kind::File, bytes: bytes.into(), spool_file: None })
}

/// Returns whether a file has no other name and no writer.
fn is_unshared(file: &SourceFile) -> bool {
    fs::symlink_metadata(file.path()).is_ok_and(|about| about.is_file() && about.nlink() == 1)
        && writers::of(file.file()) == Writers::Absent
}

/// Gives a draft the name, the permissions and the lock of a new spool file. The lock lasts as long as `draft`.
fn link(draft: &SourceFile, spool: &Spool) -> io::Result<Spooled> {
    let placeholder = spool.writer().map_err(io::Error::other)?;
    copy_permissions(placeholder.file(), draft.file())?;
    draft.file().try_lock_shared()?;
    // After a rename over the placeholder, ext4 would write the draft to disk, even if the node keeps only a patch.
    fs::remove_file(placeholder.path())?;
    fs::hard_link(draft.path(), placeholder.path())?;
    Ok(placeholder.commit().private())
}

fn copy_permissions(from: &File, to: &File) -> io::Result<()> {
    let about = from.metadata()?;
    fchown(to, None, Some(about.gid()))?;
    to.set_permissions(about.permissions())
}

fn remove_unchanged(file: &SourceFile) -> io::Result<()> {
    if !file.unchanged()? || fs::symlink_metadata(file.path())?.ino() != file.file().metadata()?.ino() {
        return Err(io::Error::other("it changed during the save"));
    }
    fs::remove_file(file.path())
}
