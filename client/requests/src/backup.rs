//! Backing up a cluster's metadata to a file, and restoring it into another cluster.

use std::fs::File;
use std::io::{BufReader, Write};
use std::path::Path;
use std::time::Duration;

use cairn_client_files::atomic_file::AtomicFile;
use cairn_client_files::blocking::blocking;
use cairn_client_files::taken;
use cairn_client_protocol::api::file::RestoreAttributes;
use cairn_client_protocol::api::steer::RestoreKept;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_protocol::wire::{
    self, AskBackup, AskWholeBackup, BackupAnswer, BackupOf, Kind, RefusalCode, WireError,
};
use cairn_store::meta::{Backup, BackupError, RestoreStep};
use tokio::time::timeout;

use crate::connection::Client;
use crate::connection::dial::{Stream, dial, unreached};
use crate::connection::retry::{Attempt, AttemptEnd, Failure, Retry};

/// Time that a node is given to scan global storage. It reads a few hundred manifests per second.
const SALVAGE_MAX: Duration = Duration::from_mins(30);

/// The download of a backup into a file that will replace `path`.
struct Download<'a> {
    client: &'a Client,
    of: BackupOf,
    path: &'a Path,
}

impl Attempt for Download<'_> {
    type Done = AtomicFile;
    type Error = AttemptEnd;

    async fn attempt(&mut self, retry: &mut Retry) -> Result<AtomicFile, AttemptEnd> {
        let part = AtomicFile::private(self.path)?;
        self.client.receive_backup(retry, self.of, &part).await.map(|()| part)
    }
}

impl Client {
    /// Writes a backup of the cluster's metadata to `path`, atomically and durably. An existing file is replaced only
    /// with `force`. The backup contains everything that was committed before the call, and is verified before it
    /// appears at `path`.
    ///
    /// # Errors
    /// The request failed, or the file could not be written.
    pub async fn backup(&self, path: &Path, force: bool) -> Result<Backup, Fault> {
        self.backup_of(BackupOf::Cluster, path, force).await
    }

    /// Works like [`Client::backup`], but `of` selects the source: the cluster or the contents of global storage.
    ///
    /// # Errors
    /// The request failed, or the file could not be written.
    pub async fn backup_of(&self, of: BackupOf, path: &Path, force: bool) -> Result<Backup, Fault> {
        if !force && path.symlink_metadata().is_ok() {
            return Err(taken(path));
        }
        let part = Retry::new(self.timeout(), false).run(&mut Download { client: self, of, path }).await?;
        let (read, part) = blocking(move || part.sync().map(|()| (read_backup(part.path()), part))).await??;
        let backup = read?;
        blocking(move || part.publish(force)).await??;
        Ok(backup)
    }

    /// Makes one attempt to download the backup into `part`.
    async fn receive_backup(&self, retry: &mut Retry, of: BackupOf, part: &AtomicFile) -> Result<(), AttemptEnd> {
        let session = self.session_for(retry).await?;
        let hello = self.greet(&session, retry).await?;
        let broke = |error: String| {
            Failure::unanswered(Error::unavailable(format!("cannot get a backup from {}: {error}", hello.node)))
        };
        let limit = self.share().min(retry.left());
        let mut stream = dial(self.connector(), &hello.data, limit).await.map_err(|error| match error.code() {
            Code::Denied => Failure::unreached(unreached(&[(&hello.data, error)])),
            _ => broke(error.to_string()),
        })?;
        let wait = self.wait();
        let asked = async {
            let ask = AskBackup { wait, of };
            if hello.has_json_service() {
                wire::send(&mut stream, &AskWholeBackup(ask)).await?;
            } else {
                wire::send(&mut stream, &ask).await?;
            }
            wire::receive::<BackupAnswer>(&mut stream).await
        };
        // For a backup of global storage, the node scans it before it replies.
        let first = if of == BackupOf::Cluster { retry.left() } else { self.timeout().max(SALVAGE_MAX) };
        let late = || broke("the node did not reply in time".into());
        let BackupAnswer(answer) =
            timeout(first, asked).await.map_err(|_| late())?.map_err(|e| broke(e.to_string()))?;
        answer.map_err(|refusal| match refusal.code {
            RefusalCode::Busy => broke(refusal.message),
            RefusalCode::Stranger => Failure::answered(Error::new(Code::Denied, refusal.message)),
            RefusalCode::Gone => Failure::answered(Error::new(Code::NotFound, refusal.message)),
            _ => Failure::answered(Error::new(Code::Conflict, refusal.message)),
        })?;
        loop {
            let piece = timeout(self.timeout(), next_piece(&mut stream)).await.map_err(|_| late())?;
            let piece = piece.map_err(|e| broke(e.to_string()))?;
            if piece.is_empty() {
                return Ok(());
            }
            let mut file = part.file()?;
            file.write_all(&piece).map_err(|error| part.failed(&error))?;
        }
    }

    /// Restores a backup into a cluster that has no segments. Can be repeated safely after an interruption.
    /// `on_progress` receives the number of segments restored so far.
    ///
    /// # Errors
    /// [`Code::Conflict`] if the cluster has segments of its own or was restored from a different backup.
    pub async fn restore(&self, backup: &Backup, on_progress: impl Fn(u64)) -> Result<(), Error> {
        let steps = backup.steps().ok_or_else(|| Error::new(Code::Corrupt, BackupError::NotFounded.to_string()))?;
        let (mut done, mut begun) = (0, false);
        for step in steps {
            let segments = if let RestoreStep::Segments { segments, .. } = &step { segments.len() } else { 0 };
            if matches!(step, RestoreStep::End { .. }) {
                self.restore_keys(backup).await.map_err(Error::unknown)?;
                self.restore_details(backup).await.map_err(Error::unknown)?;
            }
            self.restore_step(step).await.map_err(|error| if begun { error.unknown() } else { error })?;
            begun = true;
            done += u64::try_from(segments).unwrap_or(u64::MAX);
            on_progress(done);
        }
        Ok(())
    }

    /// Restores what is stored beside the segments: attributes, rules and the labels of versions.
    async fn restore_details(&self, backup: &Backup) -> Result<(), Error> {
        let Some(source) = backup.source() else { return Ok(()) };
        for versions in backup.attribute_batches() {
            self.send(&RestoreAttributes { source, versions, wait: self.wait_in_all() }).await?;
        }
        for kept in backup.kept_batches() {
            self.send(&RestoreKept { source, kept, wait: self.wait_in_all() }).await?;
        }
        Ok(())
    }
}

/// Reads a backup file.
///
/// # Errors
/// [`Code::Corrupt`] if the file is damaged or is not a backup.
pub fn read_backup(path: &Path) -> Result<Backup, Fault> {
    let file = File::open(path).map_err(|error| FileFault::new("read", path, &error))?;
    Backup::read(&mut BufReader::new(file)).map_err(|error| unusable(path, error))
}

fn unusable(path: &Path, error: BackupError) -> Fault {
    let hint = match &error {
        BackupError::Io(error) => return FileFault::new("read", path, error).into(),
        BackupError::Stranger | BackupError::NotFounded => "use a file written by `cairn meta backup`",
        BackupError::Newer(_) => "use the version of cairn that wrote the backup, or a newer one",
        BackupError::Damaged(_) => "use another backup; nothing was changed",
    };
    let code = if matches!(error, BackupError::Newer(_)) { Code::Invalid } else { Code::Corrupt };
    Error::new(code, format!("{}: {error}", path.display())).hint(hint).into()
}

async fn next_piece(stream: &mut Box<dyn Stream>) -> Result<Vec<u8>, WireError> {
    let (kind, piece) = wire::receive_bytes(stream).await?;
    if kind == Kind::BackupPiece as u16 {
        return Ok(piece);
    }
    Err(WireError::Kind { found: kind, wanted: Kind::BackupPiece as u16 })
}
