//! `cairnd export`: writes a copy on a stopped node, or an object from global storage, to a file without a cluster.

use std::cmp::Reverse;
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use cairn_client_files::tree::image;
use cairn_client_views as views;
use cairn_node::commit_log::offline::LoggedVersion;
use cairn_node::fsck::newest_state;
use cairn_node::storage::reading::Reading;
use cairn_node::storage::tars::{VerifiedCopy, is_image, write_tar};
use cairn_store::commit_log::LOG_PART_BYTES;
use cairn_store::digest::{BLOCK_BYTES, BlockTable, Digest, TableBuilder, block_len};
use cairn_store::disk::{
    Allocation, CopyInfo, Disk, Found, FoundLog, ReadAt, SequentialFile, SmallCopy, open_object,
};
use cairn_store::id::SegmentId;
use cairn_store::name::Name;
use cairn_store::segment::Version;
use serde_json::json;
use tempfile::NamedTempFile;

use crate::args::ExportArgs;
use crate::data_dir::Folder;
use crate::failure::{CONFLICT, CORRUPT, Failure, NOT_FOUND, USAGE};
use crate::output::{self, Format};

pub(crate) fn run(args: &ExportArgs, format: Format) -> Result<u8, Failure> {
    let out = &args.out;
    if out == Path::new("-") {
        return Err(Failure::new("an export cannot go to standard output")
            .exit(USAGE)
            .hint("name a file with --out"));
    }
    if out.symlink_metadata().is_ok() {
        return Err(Failure::new(format!("{} already exists", out.display()))
            .exit(CONFLICT)
            .hint("choose another --out"));
    }
    let (what, version, written) = if let (Some(name), Some(dir), true) = (&args.name, &args.dir, args.surplus) {
        let folder = Folder::to_read(dir)?;
        let segment = find(&folder.disk, name, None)?.0.segment;
        let opened = logs_of(&folder.disk, segment)
            .and_then(|found| LoggedVersion::open_surplus(&folder.disk, &found, segment));
        let opened = opened.transpose().ok_or_else(|| {
            Failure::new(format!("this node has no surplus records of {name}"))
                .exit(NOT_FOUND)
                .hint("run the export on the node that `cairn cluster health` names")
        })?;
        (format!("the commit log of {name}"), None, opened.and_then(|logged| write(&logged, args)))
    } else if let (Some(name), Some(dir)) = (&args.name, &args.dir) {
        let folder = Folder::to_read(dir)?;
        let (CopyInfo { segment, version, copy, .. }, journalled) =
            find(&folder.disk, name, args.version.map(Version))?;
        let logged = if args.version.is_none() { find_logged(&folder.disk, segment) } else { None };
        let (version, written) = match (logged, journalled) {
            (Some((version, logged)), _) => (version, write(&logged, args)),
            (None, Some(small)) => (version, write(&small, args)),
            (None, None) => (
                version,
                Reading::open(&folder.disk, copy).and_then(|opened| write(&VerifiedCopy::new(opened.copy), args)),
            ),
        };
        (format!("version {version} of {name}"), Some(version), written)
    } else {
        let path = args.object.clone().unwrap_or_default();
        (path.display().to_string(), None, open_checked(&path).and_then(|object| write(object.as_ref(), args)))
    };
    let table = written.map_err(|error| match error.kind() {
        ErrorKind::InvalidData => Failure::new(format!("the copy of {what} is damaged: {error}"))
            .exit(CORRUPT)
            .hint("export it from another node, or choose another version"),
        _ => Failure::io(format!("cannot export {what} to {}", out.display()))(error),
    })?;
    let (size, digest) = (table.size(), table.digest().to_string());
    if format == Format::Table {
        output::line(&format!("wrote {what} to {}: {size} bytes, digest {digest}", out.display()));
    } else {
        let out = out.to_string_lossy();
        let exported = json!({ "name": args.name, "version": version, "size": size, "digest": digest, "out": out });
        output::line(&json!(views::Document::new(&exported)).to_string());
    }
    Ok(0)
}

/// Returns this node's commit logs, and warns of the damaged ones of `segment`.
fn logs_of(disk: &Disk, segment: SegmentId) -> io::Result<Vec<FoundLog>> {
    let found = disk.find_logs(LOG_PART_BYTES)?;
    let own = found.iter().filter(|log| log.last.is_some_and(|last| last.segment == segment));
    for damage in own.filter_map(|log| log.damage) {
        output::note(&format!("warning: {damage}, so another node may have newer writes"));
    }
    Ok(found)
}

/// Returns the version that a commit log on this node would become, if that is newer than the node's copies.
fn find_logged(disk: &Disk, segment: SegmentId) -> Option<(Version, LoggedVersion)> {
    let open = || {
        let found = logs_of(disk, segment)?;
        if found.iter().all(|log| log.last.is_some_and(|last| last.segment != segment)) {
            return Ok(None);
        }
        let (state, _) =
            newest_state(disk.dir(), &mut drop)?.ok_or_else(|| io::Error::other("the metadata is unreadable"))?;
        let version = state.segments.get(&segment).map(|segment| segment.head.next());
        Ok::<_, io::Error>(version.zip(LoggedVersion::open(disk, &found, &state, segment)?))
    };
    open()
        .inspect_err(|error| {
            output::note(&format!("warning: skipping a commit log, which may have newer writes: {error}"))
        })
        .ok()?
}

/// Opens an object, and verifies it if its name has a digest.
fn open_checked(path: &Path) -> io::Result<Box<dyn ReadAt>> {
    let (object, name) = (open_object(path)?, path.file_name().unwrap_or_default().to_string_lossy());
    match name.split('-').find_map(|part| part.parse::<Digest>().ok()) {
        Some(digest) if read_blocks(object.as_ref(), |_| Ok(()))?.digest() != digest => {
            Err(io::Error::new(ErrorKind::InvalidData, "it does not match the digest in its name"))
        }
        _ => Ok(object),
    }
}

/// Creates the output file, and returns its block table.
fn write(version: &dyn ReadAt, ExportArgs { out, as_stored, .. }: &ExportArgs) -> io::Result<BlockTable> {
    let parent = out.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let draft = NamedTempFile::new_in(parent)?;
    let table = if !as_stored && is_image(version)? {
        write_tar(version, image::tar_size(version)?, |block| draft.as_file().write_all(block))?
    } else {
        let allocation = Allocation::Known(version.holes());
        let mut file = SequentialFile::new(draft.as_file().try_clone()?, 0).with_holes(version.size(), allocation)?;
        let table = read_blocks(version, |block| file.append(block))?;
        file.finish()?;
        table
    };
    draft.as_file().sync_all()?;
    draft.persist_noclobber(out)?;
    Ok(table)
}

/// Passes each block to `take`, and returns the block table.
fn read_blocks(version: &dyn ReadAt, mut take: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<BlockTable> {
    let (size, mut block) = (version.size(), Vec::new());
    let mut table = TableBuilder::new(size);
    for at in (0..size).step_by(BLOCK_BYTES) {
        block.resize(block_len(size - at, 0), 0);
        version.read_exact_at(&mut block, at)?;
        table.push(&block);
        take(&block)?;
    }
    table.finish().ok_or_else(|| ErrorKind::UnexpectedEof.into())
}

/// Returns the copy of the requested version, or of the newest, and its bytes if they are in the journal. Of several
/// copies, it is the one that was made last.
fn find(disk: &Disk, name: &Name, version: Option<Version>) -> Result<(CopyInfo, Option<SmallCopy>), Failure> {
    let mut copies = Vec::new();
    disk.read_journal(|small| {
        copies.extend((small.toc.name == *name).then(|| (small.toc.info(), Some(small))));
    })?;
    disk.survey(&mut |found| {
        match found {
            Found::Copy(info) if info.name == *name => copies.push((info, None)),
            Found::Damaged(_, error) | Found::Unreadable(_, error) | Found::Unlisted(_, error) => {
                output::note(&format!("warning: skipping what may be a copy of {name}: {error}"));
            }
            _ => {}
        }
        Ok(())
    })?;
    // Ids start with their time, so a name that was registered again has its newest segment first.
    copies.sort_by_key(|(info, _)| Reverse((info.segment, info.version, info.copy)));
    let wanted = copies.iter().find(|(info, _)| version.is_none_or(|version| info.version == version));
    wanted.cloned().ok_or_else(|| {
        let mut versions: Vec<String> = copies.iter().map(|(info, _)| info.version.to_string()).collect();
        versions.dedup();
        let failure = match versions.is_empty() {
            true => Failure::new(format!("this node has no copy of {name}")).hint("try another node"),
            false => Failure::new(format!("this node has no copy of that version of {name}"))
                .hint(format!("choose --version from {}", versions.join(", "))),
        };
        failure.exit(NOT_FOUND)
    })
}
