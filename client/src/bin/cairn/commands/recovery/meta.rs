//! `cairn meta`

use std::fs::File;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::wire::BackupOf;
use cairn_client_requests::backup::read_backup;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::confirm::confirm;
use cairn_client_terminal::destination;
use cairn_client_terminal::output::{Output, print_file};
use cairn_client_terminal::progress::counted;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use cairn_store::meta::Backup;
use cairn_store::segment::Epoch;

use crate::commands::recovery::args::{BackupArgs, InspectArgs, RestoreArgs, RestoreOptions};

pub(crate) async fn backup(client: &Client, args: BackupArgs, output: &Output) -> Result<u8, Report> {
    write(client, BackupOf::Cluster, &args.file, args.force, output).await
}

/// Writes a backup to `file` or standard output, and prints a summary of it.
pub(crate) async fn write(
    client: &Client,
    of: BackupOf,
    file: &Path,
    force: bool,
    output: &Output,
) -> Result<u8, Report> {
    if !destination::is_stdout(file) {
        destination::check(file)?;
        let backup = client.backup_of(of, file, force).await?;
        output.print(&views::Backup::new(file, &backup))?;
        return Ok(0);
    }
    // Download and verify the whole backup before writing any of it to standard output.
    let dir = temp_dir()?;
    let whole = dir.path().join("backup");
    let backup = client.backup_of(of, &whole, false).await?;
    blocking(move || print_file(&whole)).await??;
    output.print_to_stderr(&views::Backup::new(file, &backup))?;
    Ok(0)
}

/// Creates a temporary directory for a backup.
pub(crate) fn temp_dir() -> Result<tempfile::TempDir, Report> {
    let private = std::fs::Permissions::from_mode(0o700);
    tempfile::Builder::new().permissions(private).tempdir().map_err(Report::io("cannot create a temporary directory"))
}

pub(crate) async fn inspect(args: &InspectArgs, output: &Output) -> Result<u8, Report> {
    let file = args.file.clone();
    output.print(&views::Backup::new(&args.file, &read(file).await?))?;
    Ok(0)
}

pub(crate) async fn restore(client: &Client, args: RestoreArgs, output: &Output) -> Result<u8, Report> {
    let RestoreArgs { file, options } = args;
    // Read and verify the whole backup before changing anything.
    let backup = read(file).await?;
    begin(client, backup, options, output).await
}

/// Restores `backup` into a cluster that has no segments.
pub(crate) async fn begin(
    client: &Client,
    mut backup: Backup,
    options: RestoreOptions,
    output: &Output,
) -> Result<u8, Report> {
    let RestoreOptions { above_epoch, yes, dry_run } = options;
    backup.state.floor = backup.state.floor.max(Epoch(above_epoch.unwrap_or_default()));
    let backup = &backup;
    let hello = client.hello().await?;
    check_target(client, backup).await?;
    if above_epoch.is_some() && client.recovery().await?.is_some() {
        output.note("warning: this restore has begun earlier, and keeps the --above-epoch of its first attempt");
    }
    if backup.state.access.is_closed && !client.is_closed().await? {
        let message = "the backup is from a closed cluster, but this one would let every caller read it";
        return Err(Report::invalid(message, "run `cairn access close` first"));
    }
    if backup.key_batches().next().is_some() {
        let what = "the backup's keys and nodes regain access, even those that were removed after it was taken";
        output.note(format!("warning: {what}; review them with `cairn key ls`"));
    }
    if !dry_run {
        let total = u64::try_from(backup.state.segments.len()).unwrap_or(u64::MAX);
        if !yes {
            let segments = views::counted(total, "segment", "segments");
            let question = format!("Restore the {segments} of this backup into cluster {}?", hello.cluster);
            confirm(question, "nothing was restored".into()).await?;
        }
        client.restore(backup, counted("restoring", total)).await?;
    }
    output.print(&views::Restored::new(hello.cluster, backup, !dry_run))?;
    Ok(0)
}

async fn read(file: PathBuf) -> Result<Backup, Report> {
    if file != Path::new("-") {
        return Ok(blocking(move || read_backup(&file)).await??);
    }
    let dir = temp_dir()?;
    let whole = dir.path().join("backup");
    let read = move || {
        let copied = File::create(&whole).and_then(|mut file| io::copy(&mut io::stdin().lock(), &mut file));
        copied.map_err(Report::io("cannot read standard input"))?;
        Ok::<_, Report>(read_backup(&whole)?)
    };
    blocking(read).await?
}

/// Runs file IO on a blocking thread, so that a signal can still interrupt the command.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Report> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Report::internal(format!("cannot process the backup: {error}")))
}

/// Checks in advance, as far as possible, that the cluster will accept `backup`.
async fn check_target(client: &Client, backup: &Backup) -> Result<(), Report> {
    match client.recovery().await? {
        Some(recovery) if Some(recovery.source) == backup.source() => Ok(()),
        Some(recovery) => {
            let (revision, cluster) = (recovery.source.revision, recovery.source.cluster);
            let what =
                format!("the cluster was restored from another backup: revision {revision} of cluster {cluster}");
            Err(Error::new(Code::Conflict, what)
                .hint("continue with that backup, or restore into a new cluster with --above-epoch")
                .into())
        }
        None if client.status().await?.segments > 0 => {
            let error = Error::new(Code::Conflict, "the cluster already has segments");
            Err(error.hint("create a new cluster with `cairnd init`, and restore into that").into())
        }
        None => Ok(()),
    }
}
