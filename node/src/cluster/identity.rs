//! A node's identity: `node.toml` in its data directory, written when the node creates or joins a cluster.

use cairn_store::id::{ClusterId, Incarnation, NodeId};
use cairn_store::level::Level;
use serde::{Deserialize, Serialize};

/// Newest version of the file that this build reads. All versions have the same fields. Each level has its own
/// version, which keeps older releases from opening a data directory whose log or snapshot they cannot read.
const VERSION: u32 = 5;
/// The version that every release reads.
const FIRST_VERSION: u32 = 1;

/// The identity of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Id of the node's cluster.
    pub cluster: ClusterId,
    /// Id of the node in that cluster.
    pub node: NodeId,
    /// Incarnation of the node's data directory.
    pub incarnation: Incarnation,
    /// Whether this node created the cluster.
    pub founder: bool,
}

/// An unusable `node.toml`.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file is not valid TOML or has the wrong keys.
    #[error("node.toml cannot be read: {0}")]
    Damaged(String),
    /// A newer release wrote the file.
    #[error("node.toml has version {0}, this build reads up to {VERSION}: a newer cairnd wrote it")]
    Version(u32),
    /// The contents do not match the checksum.
    #[error("node.toml does not match its checksum: it was edited or damaged")]
    Checksum,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    version: u32,
    cluster: ClusterId,
    node: u64,
    incarnation: Incarnation,
    founder: bool,
    crc: String,
}

impl Identity {
    /// Returns the text of `node.toml` in the version that every release reads.
    pub fn to_toml(&self) -> Result<String, IdentityError> {
        self.to_toml_at(Level::FIRST)
    }

    /// Returns the text of `node.toml` for a member of a cluster at `level`.
    pub fn to_toml_at(&self, level: Level) -> Result<String, IdentityError> {
        let Self { cluster, node, incarnation, founder } = self.clone();
        let file = File { version: version_at(level), cluster, node: node.0, incarnation, founder, crc: self.crc() };
        let text = toml::to_string(&file).map_err(|e| IdentityError::Damaged(e.to_string()))?;
        Ok(format!("# Who this node is. Written once; never edit or copy it.\n{text}"))
    }

    /// Parses the text of `node.toml`.
    pub fn from_toml(text: &str) -> Result<Self, IdentityError> {
        let File { version, cluster, node, incarnation, founder, crc } =
            toml::from_str(text).map_err(|e| IdentityError::Damaged(e.to_string()))?;
        if !(FIRST_VERSION..=VERSION).contains(&version) {
            let damaged = || IdentityError::Damaged(format!("version {version} does not exist"));
            return Err(if version > VERSION { IdentityError::Version(version) } else { damaged() });
        }
        let identity = Self { cluster, node: NodeId(node), incarnation, founder };
        if identity.crc() == crc { Ok(identity) } else { Err(IdentityError::Checksum) }
    }

    fn crc(&self) -> String {
        let Self { cluster, node, incarnation, founder } = self;
        format!("{:08x}", crc32c::crc32c(format!("{cluster} {} {incarnation} {founder}", node.0).as_bytes()))
    }
}

/// Returns the version of `node.toml` in a cluster at `level`.
fn version_at(level: Level) -> u32 {
    match level {
        Level(..=2) => FIRST_VERSION,
        Level(3) => 2,
        Level(4) => 3,
        Level(5) => 4,
        _ => VERSION,
    }
}

/// Returns whether the text of a `node.toml` has the version of `level`, or a later one.
pub fn has_version_of(text: &str, level: Level) -> bool {
    toml::from_str::<File>(text).is_ok_and(|file| file.version >= version_at(level))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use uuid::Uuid;

    use super::*;

    fn identity() -> Identity {
        let cluster = ClusterId(Uuid::from_u128(1));
        Identity { cluster, node: NodeId(3), incarnation: Incarnation(Uuid::from_u128(2)), founder: false }
    }

    #[test]
    fn node_toml_matches_its_fixture() {
        let text = identity().to_toml().unwrap();
        assert_eq!(text, include_str!("../../fixtures/node-v1.toml"), "a change needs a new version");
        assert_eq!(Identity::from_toml(&text).unwrap(), identity());
        for (level, version) in [(3, "version = 2"), (4, "version = 3"), (5, "version = 4"), (6, "version = 5")] {
            let raised = identity().to_toml_at(Level(level)).unwrap();
            assert_eq!(raised, text.replace("version = 1", version));
            assert_eq!(Identity::from_toml(&raised).unwrap(), identity());
        }
    }

    #[test]
    fn file_has_the_version_of_its_level_and_of_lower_ones() {
        for written in 2..=6 {
            let text = identity().to_toml_at(Level(written)).unwrap();
            for level in 2..=6 {
                assert_eq!(has_version_of(&text, Level(level)), level <= written, "{text} at level {level}");
            }
        }
    }

    #[test]
    fn edited_newer_and_invalid_files_are_refused() {
        let text = identity().to_toml().unwrap();
        let edited = text.replace("node = 3", "node = 4");
        assert_matches!(Identity::from_toml(&edited), Err(IdentityError::Checksum));
        let newer = text.replace("version = 1", "version = 6");
        assert_matches!(Identity::from_toml(&newer), Err(IdentityError::Version(6)));
        assert_matches!(Identity::from_toml("version = "), Err(IdentityError::Damaged(_)));
    }
}
