//! A memory map of the first byte of a file, to find out how a file system treats stores.
//!
//! Only the kernel accesses the byte, so a full or failing disk causes an error instead of SIGBUS.

#![expect(unsafe_code, reason = "no safe crate offers mmap")]

use std::ffi::c_void;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;

/// A shared, writable map. It outlives the descriptor of its file.
pub struct SharedMap(*mut c_void);

impl SharedMap {
    /// Maps the start of `file` for writing.
    pub fn new(file: &File) -> io::Result<Self> {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the kernel chooses an unused address, and no reference to that memory is ever made.
        let address = unsafe { libc::mmap(std::ptr::null_mut(), 1, access, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        if address == libc::MAP_FAILED { Err(io::Error::last_os_error()) } else { Ok(Self(address)) }
    }

    /// Reads the byte and then overwrites it, as an increment does.
    pub fn replace(&self, byte: u8) -> io::Result<()> {
        let (reader, mut writer) = io::pipe()?;
        writer.write_all(&[byte])?;
        // SAFETY: the byte is mapped until `self` is dropped, and both descriptors are open.
        let is_done = unsafe {
            libc::write(writer.as_raw_fd(), self.0, 1) == 1 && libc::read(reader.as_raw_fd(), self.0, 1) == 1
        };
        if is_done { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}

impl Drop for SharedMap {
    fn drop(&mut self) {
        // SAFETY: this value owns the map.
        unsafe { libc::munmap(self.0, 1) };
    }
}
