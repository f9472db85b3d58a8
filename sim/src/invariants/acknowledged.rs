//! A: an acknowledged version loads bit for bit, as long as one holder or its object in global storage survives.

use cairn_client_protocol::api::Code;
use cairn_store::digest::Digest;
use cairn_store::name::Name;
use cairn_store::segment::Version;

/// An acknowledged version that has not been removed, and the result of loading it.
#[derive(Clone, Debug)]
pub struct Kept {
    /// The segment's name.
    pub name: Name,
    /// The version number.
    pub version: Version,
    /// The acknowledged digest.
    pub digest: Digest,
    /// Whether a running node has an intact referenced copy.
    pub intact: bool,
    /// Digest of the loaded bytes, or the error code.
    pub loaded: Result<Digest, Code>,
}

/// Returns the violations among the loads that were made after all faults had ended.
pub fn violations(kept: &[Kept]) -> Vec<String> {
    let mut wrong = Vec::new();
    for Kept { name, version, digest, intact, loaded } in kept {
        match loaded {
            Ok(read) if read == digest => {}
            Ok(read) => {
                wrong.push(format!("A: version {version} of {name} loads with digest {read} instead of {digest}"))
            }
            // Without an intact copy the load may fail, but only with one of these codes.
            Err(Code::Corrupt | Code::Unavailable | Code::NotFound) if !intact => {}
            Err(code) => {
                wrong.push(format!("A: version {version} of {name} was acknowledged but does not load: {code}"))
            }
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(intact: bool, loaded: Result<&[u8], Code>) -> Vec<String> {
        let (name, digest) = ("job/a".parse().unwrap(), Digest::of(b"right"));
        violations(&[Kept { name, version: Version(1), digest, intact, loaded: loaded.map(Digest::of) }])
    }

    #[test]
    fn acknowledged_version_must_load_while_a_copy_is_intact() {
        assert!(kept(true, Ok(b"right")).is_empty());
        assert!(kept(false, Err(Code::Corrupt)).is_empty());
        for wrong in [kept(true, Ok(b"wrong")), kept(true, Err(Code::Corrupt)), kept(true, Err(Code::NotFound))] {
            assert_eq!(wrong.len(), 1, "{wrong:?}");
        }
        assert_eq!(kept(false, Ok(b"wrong")).len(), 1);
        assert_eq!(kept(false, Err(Code::Internal)).len(), 1);
    }
}
