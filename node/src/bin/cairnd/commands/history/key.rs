//! Creates the keys that encrypt histories.

use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use cairn_client_files::folder_of;
use cairn_node::config::read_text;
use cairn_node_history::format::secrets::{Secret, Secrets};
use ring::rand::{SystemRandom, generate};
use tempfile::NamedTempFile;

use crate::data_dir::durable::sync_parent;
use crate::failure::{Failure, USAGE};
use crate::output;

/// Prints a key. A file that the shell has opened for it becomes private and durable.
pub(super) fn print() -> Result<(), Failure> {
    let mut out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let is_new_file = out.metadata().is_ok_and(|found| found.is_file() && found.len() == 0);
    if is_new_file && let Err(error) = out.set_permissions(Permissions::from_mode(0o600)) {
        output::note(&format!("warning: other users may be able to read the key: {error}"));
    }
    writeln!(out, "{}", new_secret()?.line())?;
    if is_new_file {
        out.sync_all()?;
    }
    output::note("keep a copy of this key on another machine: nothing can be restored without it");
    Ok(())
}

/// Puts a new key before those of a file, atomically.
pub(super) fn rotate(file: &Path) -> Result<(), Failure> {
    let failed = || Failure::io(format!("cannot change {}", file.display()));
    let before = read_text(file).map_err(failed())?;
    let secret = new_secret()?;
    let after = format!("{}\n{}", secret.line(), before.trim_start_matches('\u{feff}'));
    if let Err(error) = before.parse::<Secrets>().and(after.parse::<Secrets>()) {
        return Err(Failure::new(format!("cannot add a key to {}: {error}", file.display())).exit(USAGE));
    }
    replace(file, &after).map_err(failed())?;
    output::note(&format!(
        "added the key {}; update your copies of the file, and then restart its users",
        secret.id()
    ));
    Ok(())
}

fn replace(file: &Path, text: &str) -> io::Result<()> {
    let file = file.canonicalize()?;
    let before = file.metadata()?;
    let mut draft = NamedTempFile::new_in(folder_of(&file))?;
    draft.write_all(text.as_bytes())?;
    fchown(&draft, Some(before.uid()), Some(before.gid()))?;
    draft.as_file().set_permissions(before.permissions())?;
    draft.as_file().sync_all()?;
    draft.persist(&file)?;
    sync_parent(&file)
}

fn new_secret() -> Result<Secret, Failure> {
    let random = generate(&SystemRandom::new()).map_err(|_| Failure::new("the kernel provides no random bytes"))?;
    Ok(Secret(random.expose()))
}
