//! Sources that are read only once and become a file in the spool.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use cairn_client_files::source::{BUFFER_BYTES, Report, SourceFile};
use cairn_client_files::tree::walk::followed;
use cairn_client_files::tree::{Selection, pack_with};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::segment::SIZE_MAX;

/// A source that the client writes into the spool.
pub(super) enum StreamSource {
    /// A stream, read to its end.
    Stream(Box<dyn Read + Send>),
    /// A directory, packed as a tar stream.
    Tree(PathBuf, Selection),
}

impl StreamSource {
    /// Writes the whole source to a temporary file without a name, from which every attempt can upload it.
    pub(super) fn buffer(self, report: &mut Report<'_>) -> Result<(SourceFile, Vec<String>), Fault> {
        let folder = std::env::temp_dir();
        let file = tempfile::tempfile_in(&folder).map_err(|error| {
            FileFault::new("create a file in", &folder, &error).hint("set TMPDIR to a directory with enough space")
        })?;
        let warnings = self.write_to(&file, &folder, report)?;
        Ok((SourceFile::unnamed(file, &folder)?, warnings))
    }

    /// Writes the whole source to `file`, a new file at `path`. Returns warnings for the user.
    pub(super) fn write_to(self, file: &File, path: &Path, report: &mut Report<'_>) -> Result<Vec<String>, Fault> {
        match self {
            Self::Stream(stream) => drain(stream, file, path, report).map(|()| Vec::new()),
            Self::Tree(root, selection) => {
                pack_with(&followed(&root), &selection, file, path, report, &mut |_, _| Ok(None))
            }
        }
    }
}

fn drain(mut stream: impl Read, mut file: &File, path: &Path, report: &mut Report<'_>) -> Result<(), Fault> {
    let failed = |error: &io::Error| FileFault::new("read", Path::new("the input"), error);
    let (mut buffer, mut done) = (vec![0; BUFFER_BYTES], 0_u64);
    loop {
        let length = match stream.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(length) => length,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(failed(&error).into()),
        };
        file.write_all(buffer.get(..length).unwrap_or_default())
            .map_err(|error| FileFault::new("write to", path, &error))?;
        done = done.saturating_add(length as u64);
        if done > SIZE_MAX {
            let message = format!("the input exceeds the maximum segment size of {SIZE_MAX} bytes");
            return Err(Fault::invalid(message, "save it in parts, under several names"));
        }
        report(done).map_err(|error| failed(&error))?;
    }
}
