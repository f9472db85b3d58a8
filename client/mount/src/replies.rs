//! Encodes the results of requests for the kernel.

use std::fs::Metadata;
use std::io;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Errno, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo, ReplyAttr, ReplyCreate, ReplyData,
    ReplyEmpty, ReplyEntry, ReplyStatfs, ReplyStatx, ReplyXattr, StatxAttr,
};
use rustix::fs::StatVfs;

use super::nodes::{Id, ROOT};

/// Time for which the kernel caches names and attributes. It sees all changes, so it need not ask again.
const CACHE_TIME: Duration = Duration::from_hours(24);
/// Time for which it caches a missing name, which a process below the mount may create.
const MISSING_CACHE_TIME: Duration = Duration::from_secs(1);
/// An id is never reused while the kernel knows it, so one generation suffices.
const GENERATION: Generation = Generation(0);

type Result<T> = std::result::Result<T, Errno>;

fn encode((id, metadata): (Id, Metadata)) -> Result<FileAttr> {
    let attributes = FileAttr::try_from(&metadata)?;
    Ok(if id == ROOT { attributes } else { FileAttr { ino: INodeNo(id), ..attributes } })
}

pub(super) fn empty(reply: ReplyEmpty, result: Result<()>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}

pub(super) fn data(reply: ReplyData, result: Result<Vec<u8>>) {
    match result {
        Ok(data) => reply.data(&data),
        Err(error) => reply.error(error),
    }
}

pub(super) fn entry(reply: ReplyEntry, result: Result<(Id, Metadata)>) {
    match result.and_then(encode) {
        Ok(attributes) => reply.entry(&CACHE_TIME, &attributes, GENERATION),
        Err(error) => reply.error(error),
    }
}

/// Replies with id 0, which the kernel caches as a missing name. It does not cache ENOENT.
pub(super) fn missing(reply: ReplyEntry) {
    let attributes = FileAttr {
        ino: INodeNo(0),
        size: 0,
        blocks: 0,
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind: FileType::RegularFile,
        perm: 0,
        nlink: 0,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 0,
        flags: 0,
    };
    reply.entry(&MISSING_CACHE_TIME, &attributes, GENERATION);
}

pub(super) fn created(reply: ReplyCreate, flags: FopenFlags, result: Result<(Id, Metadata)>) {
    match result.and_then(encode) {
        Ok(attributes) => reply.created(&CACHE_TIME, &attributes, GENERATION, FileHandle(0), flags),
        Err(error) => reply.error(error),
    }
}

pub(super) fn attributes(reply: ReplyAttr, id: Id, result: Result<Metadata>) {
    match result.and_then(|metadata| encode((id, metadata))) {
        Ok(attributes) => reply.attr(&CACHE_TIME, &attributes),
        Err(error) => reply.error(error),
    }
}

pub(super) fn statx(reply: ReplyStatx, id: Id, result: Result<Metadata>) {
    let btime = result.as_ref().ok().map(Metadata::created).and_then(io::Result::ok);
    match result.and_then(|metadata| encode((id, metadata))) {
        Ok(attributes) => reply.statx(&CACHE_TIME, &StatxAttr { btime, ..attributes.into() }),
        Err(error) => reply.error(error),
    }
}

pub(super) fn statfs(reply: ReplyStatfs, result: Result<StatVfs>) {
    match result {
        Ok(StatVfs { f_blocks, f_bfree, f_bavail, f_files, f_ffree, f_bsize, f_namemax, f_frsize, .. }) => {
            let [block, name_max, fragment] = [f_bsize, f_namemax, f_frsize].map(|bytes| bytes as u32);
            reply.statfs(f_blocks, f_bfree, f_bavail, f_files, f_ffree, block, name_max, fragment);
        }
        Err(error) => reply.error(error),
    }
}

/// Replies with the bytes that `read` puts into a buffer of `size` bytes. Size 0 requests only their number.
pub(super) fn xattr(reply: ReplyXattr, size: u32, read: impl FnOnce(&mut [u8]) -> Result<usize>) {
    let mut buffer = vec![0; size as usize];
    match read(&mut buffer) {
        Ok(length) if size == 0 => reply.size(length as u32),
        Ok(length) => reply.data(buffer.get(..length).unwrap_or_default()),
        Err(error) => reply.error(error),
    }
}
