//! Fuzz target for the records in a part of a commit log, and for the merge of their patches.

use cairn_store::commit_log::LogBase;
use cairn_store::digest::Digest;
use cairn_store::disk::{LogHeader, PATCH_FILE_KIND, decode_patch_file, encode_patch_file, log_records};
use cairn_store::id::{ClusterId, CommitLogId, SegmentId};
use cairn_store::patch::{DataPatch, Edit, PAGE_BYTES, Patch, merge};
use cairn_store::record;
use cairn_store::segment::Version;
use uuid::Uuid;

use crate::{crc, named};

const LOG: CommitLogId = CommitLogId(Uuid::nil());
/// Number of input bytes that stand for one page or one patch, so that a short input has several.
const INPUT_PAGE_BYTES: usize = 160;

/// Parses `bytes` as a part and as patches, unchanged and with corrected checksums.
pub fn run(bytes: &[u8]) {
    for correct in [<[u8]>::to_vec, crc::records] {
        let pieces: Vec<Vec<u8>> = bytes.chunks(INPUT_PAGE_BYTES).map(correct).collect();
        let part: Vec<u8> =
            pieces.iter().flat_map(|page| [page.clone(), vec![0; PAGE_BYTES - page.len()]].concat()).collect();
        for (header, patch_file) in log_records(LOG, &part) {
            assert_eq!(log_records(LOG, &header.encode(patch_file).unwrap()), [(header, patch_file)]);
        }
        let patches = pieces.iter().filter_map(|piece| {
            let (patch, data) = record::decode(PATCH_FILE_KIND, piece).ok()?;
            DataPatch::new(patch, data)
        });
        let merged = merge(&patches.collect::<Vec<_>>()).expect("valid patches merge");
        assert_eq!(decode_patch_file(&encode_patch_file(&merged).unwrap()).unwrap().data, merged.data);
    }
}

/// Returns two records, and their patches alone.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let (mut records, mut patches) = (Vec::new(), Vec::new());
    for position in [1, 2] {
        let patch = Patch::checked(9 * position, vec![Edit::data(position..position + 3), Edit::hole(6..8)]).unwrap();
        let mut file = encode_patch_file(&DataPatch::new(patch, b"new").unwrap()).unwrap();
        let base = LogBase { version: Version(1), digest: Digest::of(b""), position: 0 };
        let header = LogHeader { log: LOG, cluster: ClusterId(LOG.0), segment: SegmentId(LOG.0), position, base };
        records.extend(&header.encode(&file).unwrap()[..INPUT_PAGE_BYTES]);
        file.resize(INPUT_PAGE_BYTES, 0);
        patches.extend(file);
    }
    named([("records", records), ("patches", patches)])
}
