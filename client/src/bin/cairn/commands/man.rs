//! `cairn man`

use std::path::Path;

use cairn_client_terminal::report::Report;

/// Writes a manual page for each command that `--help` lists.
pub(crate) fn run(all: clap::Command, dir: &Path) -> Result<u8, Report> {
    clap_mangen::generate_to(all, dir).map_err(|error| Report {
        code: "io".into(),
        hint: Some("specify an existing directory".into()),
        ..Report::io(format!("cannot write the manual pages to {}", dir.display()))(error)
    })?;
    Ok(0)
}
