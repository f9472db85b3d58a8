//! Reads the bytes and extended attributes of a file below.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use cairn_store::proc::descriptor_path;
use rustix::fs::{getxattr, getxattr_query, listxattr, listxattr_query};
use rustix::io::Errno;

use super::passthrough::ACCESS_ACL;

/// Reads `size` bytes, or up to the end of the file. The kernel takes a short reply for the end.
pub(super) fn bytes(file: &File, offset: u64, size: u32) -> io::Result<Vec<u8>> {
    let mut data = vec![0; size as usize];
    let mut length = 0;
    while let Some(rest @ [_, ..]) = data.get_mut(length..) {
        match file.read_at(rest, offset + length as u64)? {
            0 => data.truncate(length),
            count => length += count,
        }
    }
    Ok(data)
}

/// Reads an extended attribute and returns its length. An empty buffer requests only the length.
pub(super) fn xattr(file: &File, name: &OsStr, buffer: &mut [u8]) -> io::Result<usize> {
    let path = descriptor_path(file);
    let length = if buffer.is_empty() { getxattr_query(path, name) } else { getxattr(path, name, buffer) };
    match length {
        // Over a file system without ACLs, this error would fail the kernel's permission checks.
        Err(Errno::OPNOTSUPP) if name == ACCESS_ACL => Err(Errno::NODATA.into()),
        length => Ok(length?),
    }
}

/// Reads the list of extended attributes and returns its length. An empty buffer requests only the length.
pub(super) fn xattr_names(file: &File, buffer: &mut [u8]) -> io::Result<usize> {
    let path = descriptor_path(file);
    Ok(if buffer.is_empty() { listxattr_query(path)? } else { listxattr(path, buffer)? })
}

#[cfg(test)]
mod tests {
    use rustix::fs::{XattrFlags, fsetxattr};

    use super::*;

    #[test]
    fn an_empty_buffer_yields_the_length_of_extended_attributes() {
        let file = tempfile::tempfile().unwrap();
        // Not every temporary directory supports them.
        let length = fsetxattr(&file, "user.a", b"abc", XattrFlags::empty()).ok().map(|()| 3);
        assert_eq!(xattr(&file, "user.a".as_ref(), &mut []).ok(), length);
        assert_eq!(xattr_names(&file, &mut []).ok(), xattr_names(&file, &mut [0; 1024]).ok());
    }
}
