//! Corrects the checksums in fuzzed input. A fuzzer cannot guess them, but an attacker can compute them.

use cairn_client_protocol::wire;
use cairn_store::record;
use codeq::config::{CodeqConfig, Crc32fast};

/// Corrects the checksum of each durable record in `bytes`. A length that exceeds the input is clamped.
pub(crate) fn records(bytes: &[u8]) -> Vec<u8> {
    let mut corrected = bytes.to_vec();
    let mut rest = corrected.as_mut_slice();
    while let Some((header, after)) = rest.split_first_chunk_mut::<{ record::HEADER_BYTES }>() {
        let length = u32::from_le_bytes([header[6], header[7], header[8], header[9]]) as usize;
        let length = length.min(after.len());
        header[6..10].copy_from_slice(&(length as u32).to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&header[..10]), &after[..length]);
        header[10..].copy_from_slice(&crc.to_le_bytes());
        rest = &mut after[length..];
    }
    corrected
}

/// Corrects the checksum of each data plane frame in `bytes`. A length that exceeds the input is clamped.
pub(crate) fn frames(bytes: &[u8]) -> Vec<u8> {
    let mut corrected = bytes.to_vec();
    let mut rest = corrected.as_mut_slice();
    while let Some((header, after)) = rest.split_first_chunk_mut::<{ wire::HEADER_BYTES }>() {
        let length = u32::from_le_bytes([header[8], header[9], header[10], header[11]]) as usize;
        let length = length.min(after.len());
        header[8..12].copy_from_slice(&(length as u32).to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&header[..12]), &after[..length]);
        header[12..].copy_from_slice(&crc.to_le_bytes());
        rest = &mut after[length..];
    }
    corrected
}

/// Corrects a Raft log file: the checksums of raft-log's records (`kind u32 | content | crc32 as u64`, big-endian)
/// and Cairn's checksum of each entry's length. Stops at the first unknown or truncated record.
pub(crate) fn log(bytes: &[u8]) -> Vec<u8> {
    let mut corrected = bytes.to_vec();
    let mut at = 0;
    while let Some(content) = log_content(&mut corrected, at + KIND_BYTES, at) {
        let end = at + KIND_BYTES + content;
        let Some((record, rest)) = corrected.split_at_mut_checked(end) else { break };
        let Some(place) = rest.first_chunk_mut::<CRC_BYTES>() else { break };
        *place = Crc32fast::hash(&record[at..]).to_be_bytes();
        at = end + CRC_BYTES;
    }
    corrected
}

const KIND_BYTES: usize = 4;
const CRC_BYTES: usize = 8;
const ID_BYTES: usize = 18;
const VOTE_BYTES: usize = 26;

/// Returns the content length of the record at offset `at`, whose content begins at `start`.
fn log_content(bytes: &mut [u8], start: usize, at: usize) -> Option<usize> {
    let [0, 0, 0, kind] = *bytes.get(at..start)? else { return None };
    Some(match kind {
        0 => VOTE_BYTES,
        1 => ID_BYTES + payload(bytes, start + ID_BYTES)?,
        2 | 4 => ID_BYTES,
        3 => optional(bytes, start, ID_BYTES)?,
        // A checkpoint: its version, then the optional fields of the log's state.
        5 => {
            let mut end = start + 1;
            for part in [VOTE_BYTES, ID_BYTES, ID_BYTES, ID_BYTES, 0] {
                end += optional(bytes, end, part)?;
            }
            end - start
        }
        _ => return None,
    })
}

fn optional(bytes: &[u8], at: usize, length: usize) -> Option<usize> {
    Some(if *bytes.get(at)? == 0 { 1 } else { 1 + length })
}

/// Corrects an entry's payload (`length u32 | crc32c of the length | body`, little-endian) and returns its size.
fn payload(bytes: &mut [u8], at: usize) -> Option<usize> {
    let rest = bytes.get_mut(at..)?;
    let (head, body) = rest.split_first_chunk_mut::<8>()?;
    let length = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
    let length = length.min(body.len().saturating_sub(CRC_BYTES));
    head[..4].copy_from_slice(&(length as u32).to_le_bytes());
    let crc = crc32c::crc32c(&head[..4]);
    head[4..].copy_from_slice(&crc.to_le_bytes());
    Some(8 + length)
}

/// Corrects the checksum of each header in a tar stream. A size that is not octal counts as 0.
pub(crate) fn tar(bytes: &[u8]) -> Vec<u8> {
    let mut corrected = bytes.to_vec();
    let mut rest = corrected.as_mut_slice();
    while let Some((header, after)) = rest.split_first_chunk_mut::<TAR_BLOCK>() {
        if header.iter().all(|byte| *byte == 0) {
            // The extended attributes after the end marker have no checksums.
            break;
        }
        header[148..156].copy_from_slice(b"        ");
        let sum: u32 = header.iter().copied().map(u32::from).sum();
        header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
        let size = std::str::from_utf8(&header[124..135]).ok().and_then(|text| usize::from_str_radix(text, 8).ok());
        let blocks = size.unwrap_or(0).div_ceil(TAR_BLOCK);
        let skipped = blocks.saturating_mul(TAR_BLOCK).min(after.len());
        rest = &mut after[skipped..];
    }
    corrected
}

const TAR_BLOCK: usize = 512;
