//! The manifests that Python's `cairnstore.sharded` saves. Each lists the parts of one checkpoint, which are other names.
//!
//! A job removes the parts of old checkpoints, and a history keeps their manifests for longer. A rollback to such a
//! manifest gives the job nothing to load, and retention then drops a whole checkpoint in its favour.

use cairn_store::name::Name;
use cairn_store::segment::Version;
use serde::Deserialize;

use crate::api::{Code, Error};

/// The first line of a manifest. A line of JSON follows, and then the application's metadata.
pub const MAGIC: &[u8] = b"cairnstore checkpoint 1\n";
/// Most bytes of a manifest that are read for its list of parts. A part takes about 40.
pub const LIST_BYTES_MAX: usize = 16 << 20;

/// A version that lists parts.
#[derive(Debug, PartialEq, Eq)]
pub struct Checkpoint<'a> {
    name: &'a Name,
    version: Version,
    /// The full names of the parts, by rank.
    pub parts: Vec<Name>,
}

impl<'a> Checkpoint<'a> {
    /// Parses the first bytes of a version. Returns `None` if it is no manifest.
    pub fn parse(name: &'a Name, version: Version, start: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct List {
            parts: Vec<String>,
        }
        let line = start.strip_prefix(MAGIC)?.split(|byte| *byte == b'\n').next()?;
        let List { parts } = serde_json::from_slice(line).ok()?;
        let parts = parts.iter().map(|part| format!("{name}/{part}").parse().ok()).collect::<Option<_>>()?;
        Some(Self { name, version, parts })
    }

    /// Refuses a rollback to this checkpoint if one of its parts does not exist.
    pub fn check_whole(&self, exists: impl Fn(&Name) -> bool) -> Result<(), Error> {
        let Self { name, version, parts } = self;
        let Some(part) = parts.iter().find(|part| !exists(part)) else { return Ok(()) };
        Err(Error::new(
            Code::Corrupt,
            format!("cannot roll {name} back to version {version}: it lacks its part {part}"),
        )
        .hint("choose another version; a job keeps only the parts of its newest and its pinned checkpoints"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_manifest_with_all_its_parts_is_whole() {
        let name: Name = "job".parse().unwrap();
        let check = |rest: &str| {
            let checkpoint = Checkpoint::parse(&name, Version(3), &[MAGIC, rest.as_bytes()].concat())?;
            Some(checkpoint.check_whole(|part| part.as_str() == "job/a/0").map_err(|error| error.code))
        };
        assert_eq!(check("{\"parts\": [\"a/0\"]}\nmeta\ndata"), Some(Ok(())));
        assert_eq!(check("{\"parts\": [\"a/0\", \"a/1\"]}\n"), Some(Err(Code::Corrupt)));
        assert_eq!(check("{\"parts\": []}\n"), Some(Ok(())));
        for other in ["", "{\"parts\": [", "{\"parts\": [\"a b\"]}\n"] {
            assert_eq!(check(other), None, "{other}");
        }
        assert_eq!(Checkpoint::parse(&name, Version(3), b"{\"parts\": []}\n"), None);
    }
}
