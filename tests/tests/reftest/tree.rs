//! The contents of a directory, as far as a version must keep them. Times and the places of holes are left out.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The extended attribute that `actor.py` sets.
const ATTRIBUTE: &str = "user.tag";
/// The start of the names of the agent's own files beside a single-file state.
const MARKERS: &str = ".a.";

/// The entries below a directory, by their relative paths.
pub(super) type Listing = BTreeMap<PathBuf, Metadata>;

/// Bytes of a file that may differ, because they were stored in a map that has not been synced.
#[derive(serde::Deserialize)]
pub(super) struct Unsynced {
    /// The device and inode numbers in the reference.
    file: (u64, u64),
    bytes: Range<usize>,
}

/// Everything about an entry but its bytes.
#[derive(Debug, PartialEq, Eq)]
struct Properties<'a> {
    /// The type and the permissions, in octal.
    mode: String,
    size: Option<u64>,
    /// All hard links of a file within the directory.
    names: Vec<&'a PathBuf>,
    target: Option<PathBuf>,
    attribute: Option<Vec<u8>>,
}

pub(super) fn list(root: &Path) -> Listing {
    let mut listing = Listing::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(root.join(&dir)).unwrap().map(Result::unwrap) {
            let path = dir.join(entry.file_name());
            if path.to_string_lossy().starts_with(MARKERS) {
                continue;
            }
            let metadata = entry.metadata().unwrap();
            if metadata.is_dir() {
                pending.push(path.clone());
            }
            listing.insert(path, metadata);
        }
    }
    listing
}

/// Returns one line for each entry in which `root` differs from `reference`.
pub(super) fn differences(root: &Path, reference: &Path, unsynced: &[Unsynced]) -> Vec<String> {
    let [found, expected] = [root, reference].map(list);
    let compare = |path: &PathBuf| {
        let has = properties(root, &found, path);
        let needs = properties(reference, &expected, path);
        if has != needs {
            return Some(format!("{path:?} is {has:?}, but should be {needs:?}"));
        }
        let file = expected.get(path).filter(|entry| entry.is_file()).map(identity)?;
        let [has, needs] = [root, reference].map(|dir| {
            let mut bytes = fs::read(dir.join(path)).unwrap();
            for store in unsynced.iter().filter(|store| store.file == file) {
                bytes.iter_mut().take(store.bytes.end).skip(store.bytes.start).for_each(|byte| *byte = 0);
            }
            bytes
        });
        (has != needs).then(|| {
            let wrong: Vec<_> = (0..has.len().max(needs.len())).filter(|at| has.get(*at) != needs.get(*at)).collect();
            format!("{path:?} has {} wrong bytes in {}..={}", wrong.len(), wrong[0], wrong[wrong.len() - 1])
        })
    };
    found.keys().chain(expected.keys()).collect::<BTreeSet<_>>().into_iter().filter_map(compare).collect()
}

fn properties<'a>(root: &Path, listing: &'a Listing, path: &Path) -> Option<Properties<'a>> {
    let entry = listing.get(path)?;
    let links = listing.iter().filter(|(_, other)| other.is_file() && identity(other) == identity(entry));
    let mut value = [0; 64];
    let length = rustix::fs::lgetxattr(root.join(path), ATTRIBUTE, &mut value[..]).ok();
    Some(Properties {
        mode: format!("{:o}", entry.mode()),
        size: entry.is_file().then_some(entry.len()),
        names: links.map(|(name, _)| name).collect(),
        target: fs::read_link(root.join(path)).ok(),
        attribute: length.map(|length| value[..length].to_vec()),
    })
}

fn identity(entry: &Metadata) -> (u64, u64) {
    (entry.dev(), entry.ino())
}
