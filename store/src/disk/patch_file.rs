//! The spool file in which a client hands over a patch: one record with the [`Patch`], followed by its data.

use std::io::{self, ErrorKind};

use super::ReadAt;
use crate::patch::{DataPatch, Patch};
use crate::record;

/// The kind of the record that starts the file.
pub const PATCH_FILE_KIND: record::Kind = record::Kind { tag: *b"CPAT", version: 1 };

/// Returns the bytes that precede the data.
pub fn patch_file_header(patch: &Patch) -> io::Result<Vec<u8>> {
    record::encode(PATCH_FILE_KIND, patch).map_err(io::Error::other)
}

/// Returns the whole file of a patch that leaves a version of `size` bytes as it is.
pub fn empty_patch_file(size: u64) -> io::Result<Vec<u8>> {
    patch_file_header(&Patch::checked(size, Vec::new()).map_err(io::Error::other)?)
}

/// Returns the patch in an untrusted file, and the offset of its data. Fails with `InvalidData` or `UnexpectedEof` if the
/// file is not a patch with exactly its data.
pub fn read_patch_file(file: &dyn ReadAt) -> io::Result<(Patch, u64)> {
    let invalid = |error| io::Error::new(ErrorKind::InvalidData, error);
    let mut header = [0; record::HEADER_BYTES];
    file.read_exact_at(&mut header, 0)?;
    let length = record::HEADER_BYTES + record::body_len(PATCH_FILE_KIND, &header).map_err(invalid)?;
    let data = file.size().checked_sub(length as u64).ok_or(ErrorKind::UnexpectedEof)?;
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, 0)?;
    let (patch, _) = record::decode::<Patch>(PATCH_FILE_KIND, &bytes).map_err(invalid)?;
    if patch.data_bytes() != data {
        let text = format!("its ranges have {} bytes, but its data has {data}", patch.data_bytes());
        return Err(io::Error::new(ErrorKind::InvalidData, text));
    }
    Ok((patch, length as u64))
}

/// Works like [`read_patch_file`] for a file in memory.
pub fn decode_patch_file(file: &[u8]) -> io::Result<DataPatch<'_>> {
    let (patch, data) = record::decode::<Patch>(PATCH_FILE_KIND, file)
        .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
    let decoded = DataPatch::new(patch, data).filter(|decoded| decoded.patch.data_bytes() == data.len() as u64);
    decoded.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "the patch's data does not match its ranges"))
}

/// Returns the whole file of a patch.
pub fn encode_patch_file(DataPatch { patch, data }: &DataPatch<'_>) -> io::Result<Vec<u8>> {
    let mut file = patch_file_header(patch)?;
    file.reserve_exact(data.iter().map(|slice| slice.len()).sum());
    data.iter().for_each(|slice| file.extend_from_slice(slice));
    Ok(file)
}
